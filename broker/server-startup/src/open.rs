//! Startup: from the configuration to a broker that is ready to serve.
//!
//! *Seeds* are the addresses at which a broker looks for its cluster. Its *placement* is the advertised listeners and the rack,
//! if they come from files instead of the configuration. An *incarnation* is a random id for one start of the broker.

mod joining;
mod recovery;
mod registration;

use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use chronik_base_protocol::ids::Uuid;
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_cluster_peer::{Part, Peers};
use chronik_cluster_quorum::controller::Controller;
use chronik_cluster_quorum::{DiskWal, MetadataStore};
use chronik_cluster_replication::Replication;
use chronik_logic_controller::BrokerRequest;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::ignored_min_in_sync;
use chronik_logic_data::metadata::tier::Restore;
use chronik_node_audit::AuditLog;
use chronik_node_config::Config;
use chronik_server_kafka::broker::{Broker, Identity};
use chronik_server_kafka::net::socket::bind;
use chronik_store_disk::clock::SystemClock;
use chronik_store_disk::directory::identity::DirIdentity;
use chronik_store_disk::directory::{filesystem, identity};
use chronik_store_disk::logs::LogManager;
use chronik_store_disk::wal::Workers;
use chronik_store_tier::Store;
use chronik_task_link::LinkService;
use chronik_task_tier::{self as tier, Tier};
use registration::Addresses;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::wal_setup::WalSetup;
use crate::placement::PlacementWatcher;
use crate::{new_users, permissions};

/// The process in which a broker is opened.
pub(super) struct Process {
    pub started_at: SystemTime,
    pub workers: Arc<Workers>,
    /// How many connections from other brokers the limit of open files allows.
    pub peer_connections: usize,
}

/// A broker that has recovered its logs and registered, but does not serve clients yet.
///
/// The fields are dropped from the top, so the broker goes last.
pub(super) struct Open {
    pub incarnation: Uuid,
    pub recovered_bytes: u64,
    /// The placement files to watch, if the broker has any.
    pub placement_watcher: Option<PlacementWatcher>,
    pub listeners: Vec<(String, TcpListener)>,
    pub wal_setup: WalSetup,
    pub metadata_wal: Arc<DiskWal>,
    pub logs: Arc<LogManager>,
    pub replication: Option<Arc<Replication>>,
    pub controller: Arc<Controller>,
    pub broker: Arc<Broker>,
}

/// The identities that are stored in the data directory and in the WAL directory.
struct Identities {
    data: DirIdentity,
    wal: DirIdentity,
}

/// Opens the directories, recovers the logs, joins the quorum and registers the broker, once its placement is known.
/// No client is served before all of this is done.
///
/// Each stage that is completed is reported to `health`. `failure` gets the reason if the WAL fails at any later time.
pub(super) async fn open(
    config: Config,
    Process { started_at, workers, peer_connections }: Process,
    health: &Health,
    metrics: &Arc<Metrics>,
    audit: AuditLog,
    failure: watch::Sender<Option<String>>,
) -> Result<Open> {
    // The directories are locked and the ports bound early, so that a conflict is reported before the recovery.
    identity::check_not_kafka_directory(&config.data_dir)?;
    let (mut seeds, expected_brokers) = joining::find_seeds(&config, health).await?;
    let mut ids = open_directories(&config)?;
    let clock = Arc::new(SystemClock::open(&config.data_dir));
    let listeners = bind_all(&config).await?;
    let peering = joining::listen_to_peers(&config, peer_connections, &ids.data, metrics).await?;
    // Both are `None` for a broker without a peer listener, which runs alone.
    let (peers, peer_listener) = peering.unzip();

    // An empty disk joins a cluster, or else founds one, which may be restored from the tier.
    if let Some(peers) = &peers {
        joining::join_if_new(&config, health, peers, &mut seeds, &mut ids).await?;
    }
    let seeds = seeds.addresses;
    let store = Arc::new(Store::open(config.tier.clone(), metrics.tier.store.clone()));
    let restore = restore_source(&config, &store, &ids.data).await?;

    let wal_setup = choose_wal_setup(&config, metrics).await?;
    let startup = Startup {
        config: &config,
        health,
        metrics,
        peers: peers.as_ref(),
        seeds: &seeds,
        wal_setup: &wal_setup,
    };

    // The metadata goes before the records: it says which partitions exist, and how their records are written.
    let (metadata, metadata_wal) = startup.open_metadata(&mut ids.data, expected_brokers, restore).await?;
    // After a recovery of the quorum, the backup in the tier may be newer than the recovered metadata.
    tier::finish_recovery(&store, &metadata).await;
    let controller = Controller::start(config.broker_id, metadata.clone(), config.session_timeout_ms);
    joining::record_membership(&config, peers.as_ref(), &mut ids)?;
    apply_settings(&config, &metadata, &seeds).await?;
    health.met("metadata-caught-up");

    let (logs, recovered_bytes) = startup.recover_logs(&metadata, &ids.wal, workers, clock, failure).await?;
    let replication = start_replication(&config, &logs, &metadata);
    let tier = Tier::start(store, metadata.clone(), logs.clone(), metrics.tier.clone());
    let tier = tier.context("cannot start the threads `tier`")?;
    health.met("log-recovered");

    // Only a broker that has recovered everything registers, since it may be made a leader from then on.
    let addresses = Addresses::wait(&config, health, &listeners, peer_listener).await?;
    let (broker_epoch, incarnation) = startup.register(&metadata, &logs, &ids, &addresses).await?;
    health.met("registered");

    registration::start_heartbeats(&controller, &logs, broker_epoch);
    registration::until_unfenced(&controller, &metadata).await?;
    health.met("unfenced");

    new_users::apply(&config.data_dir, &metadata, &seeds).await?;

    let identity = broker_identity(&ids, &wal_setup, started_at);
    let placement_watcher = addresses.into_watcher(&config, &metadata, broker_epoch);
    let mut broker = Broker::new(config, identity, metadata, logs.clone(), metrics.clone());
    broker.audit = audit;
    broker.tier = Some(tier);
    let broker = complete_broker(broker, &logs, &controller, peers.as_ref());
    Ok(Open {
        broker,
        controller,
        replication,
        logs,
        metadata_wal,
        wal_setup,
        listeners,
        placement_watcher,
        recovered_bytes,
        incarnation,
    })
}

/// Locks the directories, and returns the identities of the data directory and the WAL directory.
fn open_directories(config: &Config) -> Result<Identities> {
    // The locks are held until the process ends.
    let apart = Some(&config.metadata_dir).filter(|dir| !dir.starts_with(&config.data_dir));
    for dir in [&config.data_dir, &config.wal_dir].into_iter().chain(apart) {
        std::mem::forget(identity::lock(dir)?);
        filesystem::check_sectors(dir)?;
    }

    let (data, wal) =
        identity::open(&config.data_dir, &config.wal_dir, config.cluster_id.as_deref(), config.broker_id)?;
    permissions::restrict_existing_files(config, &data.cluster_id);
    chronik_store_disk::partition::disk::trash::clear(&config.data_dir);
    Ok(Identities { data, wal })
}

/// What a new cluster is restored from, if this broker founds one.
async fn restore_source(config: &Config, store: &Store, data: &DirIdentity) -> Result<Option<Restore>> {
    let founds = !data.bootstrapped && data.generation == 0;
    if !founds {
        return Ok(None);
    }
    tier::choose_source(store, &config.restore, &data.cluster_id).await
}

async fn choose_wal_setup(config: &Config, metrics: &Metrics) -> Result<WalSetup> {
    let config = config.clone();
    let wal_setup = tokio::task::spawn_blocking(move || WalSetup::choose(&config)).await??;
    metrics.wal_engine(&wal_setup.engine.to_string(), &wal_setup.engine_reason, wal_setup.mode.clone());
    Ok(wal_setup)
}

/// What the steps from the recovery of the metadata to the registration have in common.
struct Startup<'a> {
    config: &'a Config,
    health: &'a Health,
    metrics: &'a Metrics,
    peers: Option<&'a Arc<Peers>>,
    seeds: &'a [String],
    wal_setup: &'a WalSetup,
}

fn start_replication(
    config: &Config,
    logs: &Arc<LogManager>,
    metadata: &Arc<MetadataStore>,
) -> Option<Arc<Replication>> {
    let memory_bytes = config.request_memory_bytes / 2;
    Replication::start(
        logs.clone(),
        metadata.clone(),
        config.replica_lag_max_ms,
        config.replica_fetchers,
        memory_bytes,
    )
}

fn broker_identity(ids: &Identities, wal_setup: &WalSetup, started_at: SystemTime) -> Identity {
    Identity {
        disk_uuid: ids.data.disk_uuid,
        wal_disk_uuid: ids.wal.disk_uuid,
        wal_engine: wal_setup.engine.to_string(),
        wal_engine_reason: wal_setup.engine_reason.clone(),
        wal_mode: wal_setup.mode.clone(),
        started_at,
    }
}

/// Starts the broker's links, and lets other brokers send it requests.
fn complete_broker(
    mut broker: Broker,
    logs: &Arc<LogManager>,
    controller: &Arc<Controller>,
    peers: Option<&Arc<Peers>>,
) -> Arc<Broker> {
    broker.links = Some(LinkService::start(
        &broker.config,
        broker.metadata.clone(),
        logs.clone(),
        broker.groups.clone(),
        broker.shares.store.clone(),
        &broker.metrics,
    ));
    broker.controller = peers.is_some().then(|| controller.clone());

    let broker = Arc::new(broker);
    if let Some(peers) = peers {
        peers.services().register(Part::Broker, &broker);
    }
    broker
}

/// Fails if the cluster's metadata keeps a setting that protects records from having its effect.
fn check_settings_apply(config: &Config, image: &MetadataImage) -> Result<()> {
    if let Some(why) = ignored_min_in_sync(image) {
        bail!("{why} while the cluster runs, and remove the setting from the configuration until then");
    }
    match config.restore.ignored(image.tier().restore.as_ref()) {
        // A scheduler gives all brokers the same settings whether or not they have data, and reports this itself.
        Some(why) if config.placement_dir.is_some() => tracing::warn!("{why}"),
        Some(why) => {
            bail!("{why}. To restore, start with empty directories. To keep the data, remove the setting")
        }
        None => {}
    }
    Ok(())
}

/// Checks the static configuration against the metadata, and writes its WAL profiles there, where topics look them up.
async fn apply_settings(config: &Config, metadata: &MetadataStore, seeds: &[String]) -> Result<()> {
    check_settings_apply(config, &metadata.image())?;
    let fields = config.wal_profile_fields();
    if !fields.is_empty() {
        let defined = metadata.request_with_retries(&BrokerRequest::SetWalProfiles { fields }, seeds).await;
        defined.context("the WAL profiles of the configuration are invalid")?;
    }
    Ok(())
}

async fn bind_all(config: &Config) -> Result<Vec<(String, TcpListener)>> {
    let mut bound = Vec::new();
    for listener in &config.listeners {
        let name = listener.name.clone();
        let listener = bind(&name, &listener.bind, config.listen_backlog).await?;
        bound.push((name, listener));
    }
    Ok(bound)
}
