//! Startup: from the configuration to a broker that is ready to serve.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use chronik_background::link::LinkService;
use chronik_background::placement::{self, Placement, PlacementWatcher};
use chronik_background::tier::{self, Tier};
use chronik_common::audit::AuditLog;
use chronik_common::control;
use chronik_common::health::Health;
use chronik_common::metrics::Metrics;
use chronik_config::Config;
use chronik_config::sasl::new_users;
use chronik_controller::{BrokerAnswer, BrokerRequest, Join, Registration};
use chronik_core::feature_level::{BALANCE_LEVEL, FEATURE_LEVEL};
use chronik_core::log::ProducerBudget;
use chronik_core::metadata::config::CORDONED;
use chronik_core::metadata::tier::Restore;
use chronik_core::metadata::{
    Changes, Listener as AdvertisedListener, LogDir, MetadataImage, SecurityProtocol,
};
use chronik_peer::{Introduction, PEER_LISTENER, Part, Peers};
use chronik_protocol::ids::{BrokerEpoch, Uuid};
use chronik_quorum::controller::Controller;
use chronik_quorum::{DiskWal, MetadataStore, QuorumError, QuorumOptions, Seeds, is_founder, join_cluster};
use chronik_replication::Replication;
use chronik_server::broker::{Broker, Identity};
use chronik_server::net::socket::{bind, listen};
use chronik_storage::clock::SystemClock;
use chronik_storage::directory::identity;
use chronik_storage::directory::identity::DirIdentity;
use chronik_storage::handle::Logs;
use chronik_storage::logs::{self, LogManager};
use chronik_storage::partition::disk::Disk;
use chronik_storage::partition::disk::admission::Admission;
use chronik_storage::partition::disk::observer::DataObserver;
use chronik_storage::partition::disk::profiles::ProfileTable;
use chronik_storage::wal::{WalOptions, Workers};
use chronik_tier::Store;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::restored;
use super::wal_setup::WalSetup;

/// Records that may wait for the write-ahead log, over all WAL profiles.
const QUEUE_RECORDS: u64 = 1_000_000;

/// The process in which a broker is opened.
pub(super) struct Process {
    pub started_at: SystemTime,
    pub workers: Arc<Workers>,
    /// How many connections from other brokers the limit of open files allows.
    pub peer_connections: usize,
}

/// A broker that has recovered its logs and registered, but does not serve clients yet.
pub(super) struct Open {
    pub broker: Arc<Broker>,
    pub controller: Arc<Controller>,
    pub replication: Option<Arc<Replication>>,
    pub logs: Arc<LogManager>,
    pub metadata_wal: Arc<DiskWal>,
    pub wal_setup: WalSetup,
    pub listeners: Vec<(String, TcpListener)>,
    /// The placement files to watch, if the broker has any.
    pub placement_watcher: Option<PlacementWatcher>,
    pub recovered_bytes: u64,
    pub incarnation: Uuid,
}

/// Opens the directories, recovers the logs, joins the quorum and registers the broker, once its placement is known.
/// Nothing is served before all of this is done.
pub(super) async fn open(
    config: Config,
    Process { started_at, workers, peer_connections }: Process,
    health: &Health,
    metrics: &Arc<Metrics>,
    audit: AuditLog,
    failure: watch::Sender<Option<String>>,
) -> Result<Open> {
    identity::check_not_kafka_directory(&config.data_dir)?;
    let (mut seeds, expected_brokers) = find_seeds(&config, health).await?;
    let (mut data_id, mut wal_id) = open_directories(&config)?;
    let clock = Arc::new(SystemClock::open(&config.data_dir));
    let listeners = bind_all(&config).await?;
    let (peers, peer_listener) = listen_to_peers(&config, peer_connections, &data_id, metrics).await?.unzip();
    if let Some(peers) = &peers
        && !data_id.bootstrapped
        && !seeds.addresses.is_empty()
        && !founds_for_voters(&config, health, peers, &seeds, &data_id).await
    {
        join_seeds(&config, health, peers, &mut seeds, &mut data_id, &mut wal_id).await?;
    }
    let seeds = seeds.addresses;
    let store = Arc::new(Store::open(config.tier.clone(), metrics.tier.store.clone()));
    let founds = !data_id.bootstrapped && data_id.generation == 0;
    let restore =
        if founds { tier::choose_source(&store, &config.restore, &data_id.cluster_id).await? } else { None };
    let wal_setup = choose_wal_setup(&config, metrics).await?;
    let startup = Startup {
        config: &config,
        health,
        metrics,
        peers: peers.as_ref(),
        seeds: &seeds,
        wal_setup: &wal_setup,
    };

    let (metadata, metadata_wal) = startup.open_metadata(&mut data_id, expected_brokers, restore).await?;
    tier::finish_recovery(&store, &metadata).await;
    let controller = Controller::start(config.broker_id, metadata.clone(), config.session_timeout_ms);
    if !data_id.bootstrapped {
        store_bootstrapped(&config, &mut data_id, &mut wal_id)?;
    }
    if let Some(peers) = &peers {
        peers.introduce(|me| me.cluster_id = Some(data_id.cluster_id.clone()));
    }
    define_wal_profiles(&config, &metadata, &seeds).await?;
    health.met("metadata-caught-up");

    let (logs, recovered_bytes) = startup.recover_logs(&metadata, &wal_id, workers, clock, failure).await?;
    let replication = Replication::start(
        logs.clone(),
        metadata.clone(),
        config.replica_lag_max_ms,
        config.replica_fetchers,
        config.request_memory_bytes / 2,
    );
    let tier = Tier::start(store, metadata.clone(), logs.clone(), metrics.tier.clone());
    let tier = tier.context("cannot start the threads `tier`")?;
    health.met("log-recovered");

    let placed = match &config.placement_dir {
        Some(dir) => Some(placement::wait(dir, &config, health).await?),
        None => None,
    };
    let bound = listeners.iter().map(|(_, listener)| Ok(listener.local_addr()?.port()));
    let bound = bound.collect::<Result<Vec<u16>>>()?;
    let (configured, rack) = match &placed {
        Some((Placement { listeners, rack }, _)) => (listeners, rack),
        None => (&config.listeners, &config.rack),
    };
    let mut advertised = placement::advertised(configured, &bound);
    advertised.extend(peer_listener.clone());
    config.set_protocols(&mut advertised, metadata.image().feature_level());
    let (broker_epoch, incarnation) =
        startup.register(&metadata, &logs, &data_id, &wal_id, advertised, rack.clone()).await?;
    health.met("registered");
    let space = logs.clone();
    controller.watch_space(move || space.refuses_produce().is_some());
    controller.registered(broker_epoch);
    until_unfenced(&controller, &metadata).await?;
    health.met("unfenced");
    if config.authentication.has_stored_users() || metadata.image().users().iter().next().is_some() {
        hide_from_others(&config.metadata_dir);
    }
    new_users::apply(&config.data_dir, &metadata, &seeds).await?;

    let identity = Identity {
        disk_uuid: data_id.disk_uuid,
        wal_disk_uuid: wal_id.disk_uuid,
        wal_engine: wal_setup.engine.to_string(),
        wal_engine_reason: wal_setup.engine_reason.clone(),
        wal_mode: wal_setup.mode.clone(),
        started_at,
    };
    let placement_watcher = config.placement_dir.clone().zip(placed).map(|(dir, (_, files))| {
        let (config, metadata) = (config.clone(), metadata.clone());
        PlacementWatcher { dir, config, bound, peer_listener, broker_epoch, metadata, files }
    });
    let mut broker = Broker::new(config, identity, metadata, logs.clone(), metrics.clone());
    (broker.audit, broker.tier) = (audit, Some(tier));
    broker.links = Some(LinkService::start(
        &broker.config,
        broker.metadata.clone(),
        logs.clone(),
        broker.groups.clone(),
        &broker.metrics,
    ));
    broker.controller = peers.is_some().then(|| controller.clone());
    let broker = Arc::new(broker);
    if let Some(peers) = &peers {
        peers.services().register(Part::Broker, &broker);
    }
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

/// The seeds, and how many brokers a new cluster is meant to have. For an unused disk, the placement files may override both.
async fn find_seeds(config: &Config, health: &Health) -> Result<(Seeds, u16)> {
    let mut seeds = Seeds {
        addresses: config.seeds.iter().map(ToString::to_string).collect(),
        current: config.placement_dir.clone().map(placement::seeds_in),
    };
    let mut expected_brokers = config.expected_brokers;
    if let Some(dir) = &config.placement_dir
        && !identity::is_used(&config.data_dir)?
    {
        // Whether the disk may be empty has to be known before anything is written.
        let (_, files) = placement::wait(dir, config, health).await?;
        if let Ok(addresses) = files.seeds() {
            seeds.addresses = addresses;
        }
        expected_brokers = placement::read_expected_brokers(dir)?.unwrap_or(expected_brokers);
    }
    Ok((seeds, expected_brokers))
}

/// Locks the directories, and returns the identities of the data directory and the WAL directory.
fn open_directories(config: &Config) -> Result<(DirIdentity, DirIdentity)> {
    // The locks are held until the process ends.
    let apart = Some(&config.metadata_dir).filter(|dir| !dir.starts_with(&config.data_dir));
    for dir in [&config.data_dir, &config.wal_dir].into_iter().chain(apart) {
        std::mem::forget(identity::lock(dir)?);
    }
    let identities =
        identity::open(&config.data_dir, &config.wal_dir, config.cluster_id.as_deref(), config.broker_id)?;
    chronik_storage::partition::disk::trash::clear(&config.data_dir);
    Ok(identities)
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

impl Startup<'_> {
    /// Recovers the metadata log, and catches up with the quorum. A disk that turns out to be a backup joins as a new member.
    async fn open_metadata(
        &self,
        data_id: &mut DirIdentity,
        expected_brokers: u16,
        restore: Option<Restore>,
    ) -> Result<(Arc<MetadataStore>, Arc<DiskWal>)> {
        let &Startup { config, health, metrics, peers, seeds, wal_setup } = self;
        let metadata_dir = config.metadata_dir.clone();
        let (engine, flush, disk_uuid) = (wal_setup.engine, wal_setup.metadata_flush, data_id.disk_uuid);
        loop {
            let opening = {
                let (dir, metrics) = (metadata_dir.clone(), metrics.storage.wal("metadata"));
                let file_bytes = config.metadata_limits.file_bytes;
                tokio::task::spawn_blocking(move || {
                    DiskWal::open(&dir, disk_uuid, file_bytes, engine, flush, metrics)
                })
            };
            let (metadata_wal, replayed) = opening.await??;
            let options = QuorumOptions {
                cluster_id: data_id.cluster_id.clone(),
                disk_uuid,
                generation: data_id.generation,
                local: Arc::new(config.local()),
                snapshot_dir: metadata_dir.clone(),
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

    /// Replays the data WAL and opens the partitions, which then follow the metadata. Returns the number of replayed bytes, too.
    async fn recover_logs(
        &self,
        metadata: &Arc<MetadataStore>,
        wal_id: &DirIdentity,
        workers: Arc<Workers>,
        clock: Arc<SystemClock>,
        failure: watch::Sender<Option<String>>,
    ) -> Result<(Arc<LogManager>, u64)> {
        let &Startup { config, metrics, wal_setup, .. } = self;
        let profiles = Arc::new(ProfileTable::new(metrics.storage.clone()));
        for (name, definition) in metadata.image().wal_profiles() {
            profiles.define(name, definition);
        }
        // Queued records keep the memory of their requests. The other half is for the requests that arrive meanwhile.
        let queue = Admission::new(QUEUE_RECORDS, config.request_memory_bytes as u64 / 2);
        let observer = Arc::new(DataObserver::new(profiles, queue, metrics.storage.wal("data"), failure));
        let options = WalOptions {
            name: "data",
            dir: config.wal_dir.clone(),
            id: wal_id.disk_uuid,
            file_bytes: config.wal_file_bytes,
            max_files: usize::try_from(config.wal_size_bytes / config.wal_file_bytes.max(1))
                .unwrap_or(2)
                .max(2),
            engine: wal_setup.engine,
            mode: wal_setup.mode.clone(),
            other_modes: wal_setup.other_modes.clone(),
            profiles: observer.profiles.definitions(),
            workers: Some(workers),
        };
        let (logs, recovered_bytes, opened_with) = {
            let (config, metadata) = (config.clone(), metadata.clone());
            tokio::task::spawn_blocking(move || -> Result<_> {
                let (wal, partitions) = logs::open(
                    &config.data_dir,
                    options,
                    ProducerBudget::of_bytes(config.producer_memory_bytes),
                )?
                .split();
                let recovered_bytes = wal.recovered.replayed_bytes;
                let wal = wal.start(observer.clone())?;
                let (data_dir, wal_dir) = (config.data_dir.clone(), config.wal_dir.clone());
                let (tail, reserve) = (config.tail_cache_bytes, config.disk_reserve_bytes);
                let disk = Arc::new(Disk::new(wal, &observer, data_dir, wal_dir, tail, reserve, clock));
                let image = metadata.image();
                let id = config.broker_id;
                let logs = LogManager::start(id, disk, partitions, &image)?;
                Ok((logs, recovered_bytes, image))
            })
            .await??
        };
        follow_metadata(metadata, &logs, &opened_with);
        Ok((logs, recovered_bytes))
    }

    /// Counts this start on the disk, and registers with the active controller. Returns the broker epoch and the incarnation.
    async fn register(
        &self,
        metadata: &MetadataStore,
        logs: &LogManager,
        data_id: &DirIdentity,
        wal_id: &DirIdentity,
        listeners: Vec<AdvertisedListener>,
        rack: Option<String>,
    ) -> Result<(BrokerEpoch, Uuid)> {
        let &Startup { config, peers, seeds, .. } = self;
        let process = peers.map_or_else(Uuid::new_v4, |peers| peers.me().process);
        let last_start = metadata.image().disk_starts().get(&data_id.disk_uuid).copied();
        let (clean_stop, incarnation) = (restored::clean_stop(config)?, Uuid::new_v4());
        let (start, is_restored) =
            restored::count_start(config, last_start.as_ref(), data_id.generation, process)?;
        let registration = Registration {
            start,
            is_restored,
            cluster_id: data_id.cluster_id.clone(),
            broker_id: config.broker_id,
            incarnation,
            clean_stop,
            disk_uuid: data_id.disk_uuid,
            wal_disk_uuid: wal_id.disk_uuid,
            listeners,
            rack,
            damaged: logs.damaged(),
            log_dir: Some(LogDir {
                path: config.data_dir.display().to_string(),
                cordoned: config.value_of(CORDONED).is_some_and(|dirs| !dirs.trim().is_empty()),
                node: config
                    .placement_node
                    .clone()
                    .filter(|_| metadata.image().feature_level() >= BALANCE_LEVEL),
            }),
        };
        // Everything is recovered and may be served, as soon as the active controller knows that.
        let broker_epoch = request_registration(metadata, seeds, registration).await?;
        if is_restored {
            restored::clear_restored_mark(config)?;
        }
        if let Some(peers) = peers {
            peers.introduce(|me| me.broker_epoch = Some(broker_epoch));
            // Tell all running brokers the current address, since this broker's name may still resolve to its previous one.
            let running =
                metadata.image().brokers().values().filter(|b| !b.fenced).map(|b| b.broker_id).collect();
            peers.control().spawn(peers.clone().greet(running, &[]));
        }
        Ok((broker_epoch, incarnation))
    }
}

/// Waits until the active controller has unfenced this broker. Fails if that can no longer happen.
async fn until_unfenced(controller: &Controller, metadata: &MetadataStore) -> Result<()> {
    tokio::select! {
        () = controller.unfenced() => {}
        why = metadata.failed() => bail!("the metadata quorum failed: {why}"),
        why = metadata.excluded() => bail!("the cluster does not accept this broker any more: {why}"),
    }
    Ok(())
}

/// Passwords can be guessed from the credentials in the metadata. The group keeps its rights, which volumes of Kubernetes need.
fn hide_from_others(dir: &Path) {
    let hidden = fs::metadata(dir).and_then(|found| match found.permissions().mode() {
        mode if mode & 0o007 == 0 => Ok(()),
        mode => fs::set_permissions(dir, fs::Permissions::from_mode(mode & !0o007)),
    });
    if let Err(e) = hidden {
        tracing::warn!("all users of this machine can read {}; use chmod o-rwx ({e})", dir.display());
    }
}

/// Applies all changes of the metadata to the partitions, also those made since they were opened.
fn follow_metadata(metadata: &MetadataStore, logs: &Arc<LogManager>, opened_with: &MetadataImage) {
    let catching_up = Arc::new(Mutex::new(()));
    // Later changes wait until the earlier ones are applied.
    let _first = catching_up.lock().unwrap_or_else(PoisonError::into_inner);
    let image = metadata.subscribe(Box::new({
        let (logs, catching_up) = (logs.clone(), catching_up.clone());
        move |image, changes| {
            let _next = catching_up.lock().unwrap_or_else(PoisonError::into_inner);
            logs.apply(image, changes);
        }
    }));
    if image.offset() != opened_with.offset() {
        logs.apply(&image, &Changes::between(opened_with, &image));
    }
}

/// Records that the cluster's metadata was created on this disk. From then on, an empty metadata log means that data was
/// lost, and never leads to a second cluster.
fn store_bootstrapped(config: &Config, data: &mut DirIdentity, wal: &mut DirIdentity) -> Result<()> {
    (data.bootstrapped, wal.bootstrapped) = (true, true);
    data.is_kraft_voter = config.is_kraft_voter;
    identity::store(&config.wal_dir, wal)?;
    identity::store(&config.data_dir, data)?;
    Ok(())
}

/// Begins to accept other brokers, if the configuration has a listener for them. The quorum needs it before anything else.
async fn listen_to_peers(
    config: &Config,
    connections_max: usize,
    data: &DirIdentity,
    metrics: &Metrics,
) -> Result<Option<(Arc<Peers>, AdvertisedListener)>> {
    let Some(listener) = &config.peer_listener else { return Ok(None) };
    let control = control::start().context("cannot start the thread `control`")?;
    let (address, backlog) = (listener.bind.clone(), config.listen_backlog);
    let socket = control.spawn(async move { bind(PEER_LISTENER, &address, backlog).await }).await??;
    let mut advertised = listener.advertised.clone();
    if advertised.port == 0 {
        advertised.port = socket.local_addr()?.port();
    }
    let me = Introduction {
        cluster_id: data.bootstrapped.then(|| data.cluster_id.clone()),
        configured_cluster_id: config.cluster_id.clone(),
        disk: data.bootstrapped.then(|| restored::claim(config, data)).transpose()?,
        ..Introduction::new(config.broker_id, data.disk_uuid, advertised.to_string())
    };
    let peers = Peers::new(me, control.clone(), metrics.peers.clone(), config.tls.peer.clone());
    tracing::info!("listening for other brokers on {}, which reach it at {advertised}", listener.bind);
    control.spawn(peers.clone().serve(socket, connections_max));
    let registered = AdvertisedListener {
        name: PEER_LISTENER.to_string(),
        host: advertised.host,
        port: advertised.port,
        security_protocol: SecurityProtocol::Plaintext,
    };
    Ok(Some((peers, registered)))
}

/// Whether this broker, whose disk is empty, founds the cluster for all voters of a KRaft configuration.
async fn founds_for_voters(
    config: &Config,
    health: &Health,
    peers: &Arc<Peers>,
    voters: &Seeds,
    data: &DirIdentity,
) -> bool {
    // A disk with a generation has begun to join a cluster.
    if !config.is_kraft_voter || data.generation > 0 {
        return false;
    }
    let founds = is_founder(peers, &voters.addresses, |why| health.unmet("joined", why)).await;
    health.met("joined");
    founds
}

/// Joins the cluster of the seeds with an empty disk, which then belongs to that cluster.
async fn join_seeds(
    config: &Config,
    health: &Health,
    peers: &Arc<Peers>,
    seeds: &mut Seeds,
    data: &mut DirIdentity,
    wal: &mut DirIdentity,
) -> Result<()> {
    let join = Join {
        is_restored: false,
        cluster_id: config.cluster_id.clone(),
        broker_id: config.broker_id,
        disk_uuid: data.disk_uuid,
        address: peers.me().address.clone(),
        feature_level: FEATURE_LEVEL,
    };
    let report = |why: &str| health.unmet("joined", why);
    let (cluster_id, generation) = join_cluster(peers, seeds, &join, report).await?;
    health.met("joined");
    tracing::info!("joining cluster {cluster_id}");
    for (dir, disk) in [(&config.wal_dir, wal), (&config.data_dir, &mut *data)] {
        (disk.cluster_id, disk.generation) = (cluster_id.clone(), generation);
        identity::store(dir, disk)?;
    }
    // The disk may be a copy that was taken while it joined.
    let claim = restored::claim(config, data)?;
    peers.introduce(|me| (me.cluster_id, me.disk) = (Some(cluster_id.clone()), Some(claim)));
    Ok(())
}

async fn request_registration(
    metadata: &MetadataStore,
    seeds: &[String],
    registration: Registration,
) -> Result<BrokerEpoch> {
    match metadata.request_with_retries(&BrokerRequest::Register(registration), seeds).await? {
        BrokerAnswer::Registered(epoch) => Ok(epoch),
        other => bail!("unexpected response from the active controller: {other:?}"),
    }
}

/// Writes the WAL profiles of the static configuration into the metadata, where topics look them up.
async fn define_wal_profiles(config: &Config, metadata: &MetadataStore, seeds: &[String]) -> Result<()> {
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

pub(super) async fn admin_listener(config: &Config) -> Result<Option<(TcpListener, SocketAddr)>> {
    let Some(address) = &config.admin_listen else { return Ok(None) };
    let listener = listen(address, config.listen_backlog).await;
    let listener =
        listener.with_context(|| format!("the admin server cannot bind {address} (chronik.admin.listen)"))?;
    let bound = listener.local_addr()?;
    Ok(Some((listener, bound)))
}
