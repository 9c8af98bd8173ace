//! Recovers the metadata and the records from the disk.

use std::sync::{Arc, Mutex};

use anyhow::Result;
use chronik_base_protocol::ids::DiskUuid;
use chronik_base_threads::lock;
use chronik_cluster_quorum::{DiskWal, MetadataStore, QuorumError, QuorumOptions, Replayed};
use chronik_logic_data::log::ProducerBudget;
use chronik_logic_data::metadata::tier::Restore;
use chronik_logic_data::metadata::{Changes, MetadataImage};
use chronik_logic_data::wal::format::VERSION_WITH_BYPASS;
use chronik_node_config::Config;
use chronik_store_disk::clock::SystemClock;
use chronik_store_disk::directory::identity::DirIdentity;
use chronik_store_disk::flow::admission::Admission;
use chronik_store_disk::logs::{self, LogManager, ReplayMemory};
use chronik_store_disk::partition::disk::Disk;
use chronik_store_disk::partition::disk::direct_writes::DirectWrites;
use chronik_store_disk::partition::disk::observer::DataObserver;
use chronik_store_disk::wal::{WalOptions, Workers};
use tokio::sync::watch;

use super::Startup;
use crate::restored;
use crate::wal_setup::WalSetup;

/// Records that may wait for the write-ahead log, over all WAL profiles.
const QUEUE_RECORDS: u64 = 1_000_000;
/// The fewest files that the data WAL works with.
const WAL_FILES_MIN: usize = 2;

impl Startup<'_> {
    /// Recovers the metadata log, and catches up with the quorum, whose members may have other addresses by now.
    pub(super) async fn open_metadata(
        &self,
        data_id: &mut DirIdentity,
        expected_brokers: u16,
        restore: Option<Restore>,
    ) -> Result<(Arc<MetadataStore>, Arc<DiskWal>)> {
        tokio::select! {
            opened = self.join_quorum(data_id, expected_brokers, restore) => opened,
            never = super::joining::greet_placed_peers(self.config, self.peers) => match never {},
        }
    }

    /// A disk that turns out to be a backup joins as a new member.
    async fn join_quorum(
        &self,
        data_id: &mut DirIdentity,
        expected_brokers: u16,
        restore: Option<Restore>,
    ) -> Result<(Arc<MetadataStore>, Arc<DiskWal>)> {
        let &Startup { config, health, peers, seeds, .. } = self;
        loop {
            let (metadata_wal, replayed) = self.open_metadata_wal(data_id.disk_uuid).await?;
            let options = QuorumOptions {
                cluster_id: data_id.cluster_id.clone(),
                disk_uuid: data_id.disk_uuid,
                generation: data_id.generation,
                local: Arc::new(config.local()),
                snapshot_dir: config.metadata_dir.clone(),
                bootstrap: !data_id.bootstrapped,
                expected_brokers,
                restore: restore.clone(),
                snapshot_every: config.metadata_limits.snapshot_every,
                peers: peers.cloned(),
                seeds: seeds.to_vec(),
            };

            match (MetadataStore::open(options, metadata_wal.clone(), &replayed).await, peers) {
                (Err(QuorumError::Excluded(why)), Some(peers)) if peers.is_restored() => {
                    tracing::warn!("joining the metadata quorum as a new member: {why}");
                    metadata_wal.stop();
                    restored::rejoin(config, health, peers, seeds, data_id).await?;
                }
                (opened, _) => return Ok((opened?, metadata_wal)),
            }
        }
    }

    /// Opens the metadata log on a thread that may block. Returns its entries, too.
    async fn open_metadata_wal(&self, disk_uuid: DiskUuid) -> Result<(Arc<DiskWal>, Vec<Replayed>)> {
        let dir = self.config.metadata_dir.clone();
        let metrics = self.metrics.storage.wal("metadata");
        let file_bytes = self.config.metadata_limits.file_bytes;
        let &WalSetup { engine, metadata_flush, .. } = self.wal_setup;

        let open = move || DiskWal::open(&dir, disk_uuid, file_bytes, engine, metadata_flush, metrics);
        Ok(tokio::task::spawn_blocking(open).await??)
    }

    /// Replays the data WAL and opens the partitions, which then follow the metadata. Returns the number of replayed bytes, too.
    /// `failure` gets the reason if the WAL fails later.
    pub(super) async fn recover_logs(
        &self,
        metadata: &Arc<MetadataStore>,
        wal_id: &DirIdentity,
        workers: Arc<Workers>,
        clock: Arc<SystemClock>,
        failure: watch::Sender<Option<String>>,
    ) -> Result<(Arc<LogManager>, u64)> {
        let &Startup { config, metrics, wal_setup, .. } = self;
        // Records that wait for the WAL keep the memory of their requests, so they may take only half of that memory. The
        // other half is for the requests that arrive meanwhile.
        let queue = Admission::new(QUEUE_RECORDS, config.request_memory_bytes as u64 / 2);
        let observer = Arc::new(DataObserver::new(queue, metrics.storage.clone(), failure));
        // A WAL profile is a topic's rule for when its records are written, and when they are acknowledged.
        for (name, definition) in metadata.image().wal_profiles() {
            observer.flow.profiles.define(name, definition);
        }

        let files =
            usize::try_from(config.wal_size_bytes / config.wal_file_bytes.max(1)).unwrap_or(WAL_FILES_MIN);
        let options = WalOptions {
            name: "data",
            dir: config.wal_dir.clone(),
            id: wal_id.disk_uuid,
            file_bytes: config.wal_file_bytes,
            max_files: files.max(WAL_FILES_MIN),
            file_version: VERSION_WITH_BYPASS,
            engine: wal_setup.engine,
            mode: wal_setup.mode.clone(),
            other_modes: wal_setup.other_modes.clone(),
            profiles: observer.flow.profiles.definitions(),
            workers: Some(workers),
        };

        let opening = tokio::task::spawn_blocking({
            let config = config.clone();
            let metadata = metadata.clone();
            move || open_logs(&config, &metadata, options, &observer, clock)
        });
        let RecoveredLogs { logs, replayed_bytes, image } = opening.await??;
        follow_metadata(metadata, &logs, &image);
        Ok((logs, replayed_bytes))
    }
}

/// The partitions after the replay of the data WAL.
struct RecoveredLogs {
    logs: Arc<LogManager>,
    replayed_bytes: u64,
    /// The metadata that they were opened with.
    image: Arc<MetadataImage>,
}

/// Replays the data WAL, starts its thread, and opens the partitions. Blocks on I/O.
fn open_logs(
    config: &Config,
    metadata: &MetadataStore,
    options: WalOptions,
    observer: &Arc<DataObserver>,
    clock: Arc<SystemClock>,
) -> Result<RecoveredLogs> {
    let producers = ProducerBudget::of_bytes(config.producer_memory_bytes);
    let memory = ReplayMemory { producers, cache_bytes: config.tail_cache_bytes };
    let (wal, partitions) = logs::open(&config.data_dir, options, memory)?.split();
    let replayed_bytes = wal.recovered.replayed_bytes;
    let wal = wal.start(observer.clone())?;

    let mut disk = Disk::new(
        wal,
        observer,
        config.data_dir.clone(),
        config.wal_dir.clone(),
        config.tail_cache_bytes,
        config.disk_reserve_bytes,
        clock,
    );
    disk.producers.budget = producers;
    disk.direct_writes = DirectWrites::new(config.direct_writes);
    let image = metadata.image();
    let logs = LogManager::start(config.broker_id, Arc::new(disk), partitions, &image)?;
    Ok(RecoveredLogs { logs, replayed_bytes, image })
}

/// Applies all changes of the metadata to the partitions, also those made since they were opened.
fn follow_metadata(metadata: &MetadataStore, logs: &Arc<LogManager>, opened_with: &MetadataImage) {
    let catching_up = Arc::new(Mutex::new(()));
    // Later changes wait until the earlier ones are applied.
    let _first = lock(&catching_up);
    let image = metadata.subscribe(Box::new({
        let logs = logs.clone();
        let catching_up = catching_up.clone();
        move |image, changes| {
            let _next = lock(&catching_up);
            logs.apply(image, changes);
        }
    }));

    if image.offset() != opened_with.offset() {
        logs.apply(&image, &Changes::between(opened_with, &image));
    }
}
