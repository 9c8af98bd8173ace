//! The steps of a start that find out whether the disk is a restored backup, and deal with it, and whether the last
//! stop was clean.

use std::sync::Arc;

use anyhow::Result;
use chronik_base_protocol::ids::Uuid;
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_peer::Peers;
use chronik_cluster_quorum::{Seeds, join_cluster};
use chronik_logic_controller::{DiskClaim, Join};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::metadata::DiskStart;
use chronik_logic_data::simulated_bug;
use chronik_node_config::Config;
use chronik_store_disk::directory::identity;
use chronik_store_disk::directory::identity::DirIdentity;
use chronik_store_disk::directory::starts::Starts;

/// The generation and the number of starts, by which other brokers check whether this disk is a backup.
pub(super) fn claim(config: &Config, data: &DirIdentity) -> Result<DiskClaim> {
    let starts = Starts::load(&config.metadata_dir)?.map(|starts| starts.count);
    Ok(DiskClaim { generation: data.generation, starts })
}

/// Makes a disk that the others have found to be old a new member of the quorum. It keeps its files.
pub(super) async fn rejoin(
    config: &Config,
    health: &Health,
    peers: &Arc<Peers>,
    seeds: &[String],
    data: &mut DirIdentity,
) -> Result<()> {
    health.unmet("joined", "this disk is a backup, and joins the metadata quorum as a new member");
    peers.introduce(|me| me.disk = None);

    let join = Join {
        cluster_id: Some(data.cluster_id.clone()),
        broker_id: config.broker_id,
        disk_uuid: data.disk_uuid,
        address: peers.me().address.clone(),
        feature_level: FEATURE_LEVEL,
        is_restored: true,
    };
    let addresses = peers.addresses_with(seeds).into_iter().collect();
    let mut seeds = Seeds { addresses, current: None };
    (_, data.generation) = join_cluster(peers, &mut seeds, &join, |why| health.unmet("joined", why)).await?;

    // The new generation is on the disk before other brokers hear of it.
    identity::store(&config.data_dir, data)?;
    let disk = claim(config, data)?;
    peers.introduce(|me| me.disk = Some(disk));
    health.met("joined");
    Ok(())
}

/// Raises the counter of starts in all directories. `last` must be from current metadata, or an old disk could come to
/// look current. Returns what to register with: the start, unless a disk is too full to record it, and whether the
/// records are old.
pub(super) fn count_start(
    config: &Config,
    last: Option<&DiskStart>,
    generation: u32,
    process: Uuid,
) -> Result<(Option<DiskStart>, bool)> {
    let last = last.map_or(0, |last| last.count);
    let dirs = [&config.data_dir, &config.wal_dir, &config.metadata_dir];
    let records = Starts::of_records(&config.data_dir, &config.wal_dir)?;
    let metadata = Starts::load(&config.metadata_dir)?;

    let mut is_restored = records.iter().any(|starts| starts.is_older(last));
    simulated_bug!(RestoredDiskLeads => is_restored = false);
    let highest = records.iter().chain(&metadata).fold(last, |highest, starts| highest.max(starts.count));
    let count = highest.saturating_add(1);
    if is_restored {
        tracing::warn!(
            "the records on this disk are from before its last start, as in a backup. Until it has caught \
             up, this broker leads only partitions without other replicas"
        );
    }

    let mut is_stored = true;
    for dir in dirs {
        is_stored &= Starts { count, is_restored, clean_stop: None }.store(dir)?;
    }
    Ok((is_stored.then_some(DiskStart { generation, count, process }), is_restored))
}

/// To be called once the controller has taken this broker out of every ISR: it is an ordinary follower from then on.
pub(super) fn clear_restored_mark(config: &Config) -> Result<()> {
    for dir in [&config.data_dir, &config.wal_dir, &config.metadata_dir] {
        if let Some(starts) = Starts::load(dir)? {
            Starts { is_restored: false, ..starts }.store(dir)?;
        }
    }
    Ok(())
}

/// The incarnation that has stopped cleanly, if that was the last thing to happen here. [`count_start`] removes it.
pub(super) fn clean_stop(config: &Config) -> Result<Option<Uuid>> {
    Ok(Starts::load(&config.data_dir)?.and_then(|starts| starts.clean_stop))
}

/// Records a clean shutdown. Without it, the next start counts as one after a crash, which is safe.
pub(super) fn record_clean_stop(config: &Config, incarnation: Uuid) {
    if let Ok(Some(starts)) = Starts::load(&config.data_dir)
        && let Err(e) = (Starts { clean_stop: Some(incarnation), ..starts }).store(&config.data_dir)
    {
        tracing::warn!(
            "cannot record the clean shutdown, so the next start counts as one after a crash: {e}"
        );
    }
}
