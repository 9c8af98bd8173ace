//! Runs a broker: opens its data directory, joins the metadata quorum, serves clients, and shuts down.

mod certificates;
mod disk_probe;
mod open;
mod producers;
mod restored;
mod wal_setup;
mod watchdog;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail};
use chronik_background::placement;
use chronik_common::audit::AuditLog;
use chronik_common::health::Health;
use chronik_common::metrics::Metrics;
use chronik_config::Config;
use chronik_config::sasl::Verifier;
use chronik_core::feature_level::FEATURE_LEVEL;
use chronik_core::metadata::config::overruled_settings;
use chronik_core::setting;
use chronik_server::api;
use chronik_server::broker::Broker;
use chronik_server::build_info;
use chronik_server::net::descriptors::{self, DescriptorLimits};
use chronik_server::net::listener::Connections;
use chronik_service::panic::ExitOnPanic;
use chronik_storage::handle::Logs;
use chronik_storage::wal::Workers;
use chronik_storage::wal::filesystem::needs_space_to_overwrite;
use futures::future::LocalBoxFuture;
use open::{Open, admin_listener};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use wal_setup::WalSetup;

use crate::admin::{self, Access, Admin};

/// How long other brokers may take to become leaders when this one stops.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(5);
/// The longest wait for the tier's last uploads.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);
/// Clients get the shutdown timeout divided by this to finish their requests.
const CLIENTS_DIVISOR: u32 = 2;

/// Runs a broker until it receives SIGTERM or SIGINT, or fails.
pub fn run(config: Config) -> Result<()> {
    let fail_stop = ExitOnPanic::install("chronik");
    let (runtime, workers) = runtime(&config)?;
    let result = runtime.block_on(async {
        let mut signals = Signals::new()?;
        run_until(config, workers, Box::pin(async move { signals.any().await })).await
    });
    drop(fail_stop);
    // A task that still blocks must not keep the process from ending.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

/// The runtime for [`run_until`], and its worker threads.
pub fn runtime(config: &Config) -> Result<(Runtime, Arc<Workers>)> {
    let workers = Arc::new(Workers::default());
    let (parking, unparking) = (workers.clone(), workers.clone());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.worker_threads.unwrap_or_else(default_workers))
        .max_blocking_threads(64)
        .thread_name("chronik")
        .on_thread_start(chronik_storage::threads::priority::request_short_slices)
        .on_thread_park(move || {
            // Not at its start: only workers park, while the threads for blocking work start in the same way.
            chronik_storage::threads::blocking::forbid();
            parking.park();
        })
        .on_thread_unpark(move || unparking.unpark())
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    Ok((runtime, workers))
}

/// Runs a broker until `stop` resolves, or it fails. Its process must end afterwards.
// With `async fn` or a generic `stop`, most of this crate would be compiled again in each caller's.
pub fn run_until(
    config: Config,
    workers: Arc<Workers>,
    stop: LocalBoxFuture<'static, ()>,
) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let descriptors = DescriptorLimits::of(&config, descriptors::raise_limit())?;
        let metrics = Arc::new(Metrics::new(api::names()));
        let audit = AuditLog::open(&config.audit, config.broker_id, &metrics.audit)
            .context("cannot open chronik.audit.log")?;
        let result = serve(config, workers, descriptors, metrics, audit.clone(), stop).await;
        audit.close();
        result
    })
}

/// One core is left for the WAL thread, which more workers would only compete with.
fn default_workers() -> usize {
    std::thread::available_parallelism().map_or(1, |n| n.get()).saturating_sub(1).max(1)
}

/// The signals by which a user or Kubernetes stops a broker.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the signal handlers. In a container the broker is process 1, for which signals have no default action:
    /// without handlers they would be ignored.
    pub fn new() -> Result<Signals> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Signals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    pub async fn any(&mut self) {
        self.receive().await;
    }

    /// Waits for SIGINT only.
    pub async fn interrupt(&mut self) {
        self.interrupt.recv().await;
    }

    /// Waits for SIGTERM or SIGINT, and returns the signal that has arrived.
    pub async fn receive(&mut self) -> SignalKind {
        tokio::select! {
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
        }
    }
}

async fn serve(
    config: Config,
    workers: Arc<Workers>,
    descriptors: DescriptorLimits,
    metrics: Arc<Metrics>,
    audit: AuditLog,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let (started, started_at) = (Instant::now(), SystemTime::now());
    let process = open::Process { started_at, workers, peer_connections: descriptors.peers };
    let mut stop = std::pin::pin!(stop);
    let health = Arc::new(Health::new());
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    if !config.without_effect.is_empty() {
        let keys: Vec<&str> = config.without_effect.keys().map(String::as_str).collect();
        tracing::info!("settings of Kafka that have no effect here: {}", keys.join(", "));
    }
    for (listener, tls) in config.tls.fixed() {
        let reloaded = tls.clone();
        let reload = move || reloaded.reload();
        tokio::spawn(certificates::watch(listener.to_string(), tls.clone(), metrics.clone(), reload));
    }
    for mechanism in config.authentication.sasl.values().flat_map(|sasl| &sasl.mechanisms) {
        if let Verifier::OAuth(oauth) = &mechanism.verifier {
            let oauth = oauth.clone();
            tokio::spawn(async move { oauth.keys.watch().await });
        }
    }
    // The admin server starts first: it reports what the rest of the startup is waiting for.
    let admin_listener = admin_listener(&config).await?;
    let bound_to_loopback = admin_listener.as_ref().is_some_and(|(_, address)| address.ip().is_loopback());
    let access = Access::new(&config, bound_to_loopback);
    if access.is_secured && access.token_file.is_none() && admin_listener.is_some() {
        tracing::warn!(
            "brokers cannot be drained, cordoned or decommissioned through this admin server until chronik.admin.token.file is set"
        );
    }
    let admin = Arc::new(Admin {
        health: health.clone(),
        metrics: metrics.clone(),
        access,
        audit: audit.clone(),
        tls: config.tls.admin.clone(),
        broker: Default::default(),
    });
    let (stop_admin, admin_stopped) = watch::channel(false);
    let admin_address = admin_listener.as_ref().map(|(_, address)| *address);
    let admin_task = admin_listener.map(|(listener, _)| {
        let mut stopped = admin_stopped;
        tokio::spawn(admin::serve(listener, admin.clone(), async move {
            let _ = stopped.wait_for(|stop| *stop).await;
        }))
    });

    let (failure, mut failed) = watch::channel(None);
    let opened = tokio::select! {
        opened = open::open(config, process, &health, &metrics, audit, failure) => opened?,
        () = &mut stop => {
            // Nothing has been served yet, and the disk is in a consistent state at any time.
            tracing::info!("stopped during startup");
            return Ok(());
        }
    };
    let Open {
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
    } = opened;
    let _ = admin.broker.set(broker.clone());
    tokio::select! {
        () = until_restored(&broker, &health) => {}
        why = broker.metadata.failed() => bail!("the metadata quorum failed: {why}"),
        () = &mut stop => {
            tracing::info!("stopped during the restore, which continues at the next start");
            return Ok(());
        }
    }
    let probes = disk_probe::DiskProbe::start_all(&broker.config)?;

    certificates::watch_listeners(&broker).await;
    let connections = Connections::new(broker.clone(), descriptors.clients);
    descriptors.warn_if_short(&broker.metadata.image());
    let mut accepting = tokio::task::JoinSet::new();
    let mut addresses = Vec::new();
    for (name, listener) in listeners {
        addresses.push(format!("{name} {}", listener.local_addr()?));
        accepting.spawn(connections.clone().accept(listener, name.into()));
    }
    accepting.spawn(connections.clone().sweep());
    accepting.spawn(logs.repair());
    accepting.spawn(broker.balance.clone().run());
    accepting.spawn(producers::expire(logs.clone(), broker.clone()));
    accepting.spawn(producers::limit(logs.clone(), broker.config.producer_memory_bytes));
    accepting.spawn(logs.clock().clone().watch(broker.config.data_dir.clone()));
    if let Some(watcher) = placement_watcher {
        accepting.spawn(placement::watch(watcher));
    }
    health.met("listening");
    log_startup_summary(&broker, &wal_setup, &addresses, admin_address, recovered_bytes, started);

    let watchdog = watchdog::Watchdog {
        health: health.clone(),
        controller: controller.clone(),
        connections: connections.clone(),
        logs: logs.clone(),
        metadata_wal: metadata_wal.clone(),
        probes,
        metrics: metrics.clone(),
        limit_ms: broker.config.disk_stall_timeout_ms,
    };
    // It runs on the main thread, since workers may wait for the disk.
    let failure = tokio::select! {
        () = &mut stop => None,
        why = watchdog.run() => Some(why),
        why = wal_failure(&mut failed) => Some(format!("records can no longer be made durable: {why}")),
        why = broker.metadata.failed() => {
            Some(format!("records can no longer be made durable: the metadata log: {why}"))
        }
        why = broker.metadata.excluded() => {
            Some(format!("the cluster does not accept this broker any more: {why}"))
        }
    };
    if let Some(why) = failure {
        // Nothing can be acknowledged any more. Pending requests have failed; their responses get a moment to be sent.
        health.fail(&why);
        tracing::error!("stopping because {why}");
        accepting.shutdown().await;
        connections.stop(Duration::from_millis(500)).await;
        bail!("{why}");
    }
    tracing::info!("stopping");
    health.fail("the broker is stopping");
    let limit = Duration::from_millis(broker.config.shutdown_timeout_ms);
    // In a cluster, the tier is flushed while this broker still leads. A single broker flushes it after its clients are gone.
    let (is_alone, flush_limit) = (broker.metadata.image().brokers().len() == 1, FLUSH_LIMIT.min(limit / 3));
    if let Some(tier) = broker.tier.as_ref().filter(|_| !is_alone) {
        tier.flush(flush_limit).await;
    }
    controller.hand_over(HAND_OVER_LIMIT.min(limit)).await;
    accepting.shutdown().await;
    broker.links.iter().for_each(|links| links.stop());
    // Requests of group members that wait for a rebalance would delay the shutdown.
    broker.groups.stop();
    broker.txn.stop();
    broker.shares.store.coordinator.stop();
    connections.stop(limit / CLIENTS_DIVISOR).await;
    if let Some(tier) = broker.tier.as_ref().filter(|_| is_alone) {
        tier.flush(flush_limit).await;
    }
    controller.leave().await;
    broker.tier.iter().for_each(|tier| tier.stop());
    if let Some(replication) = replication {
        replication.stop();
    }
    let closing = tokio::task::spawn_blocking({
        let (logs, broker) = (logs.clone(), broker.clone());
        move || {
            logs.clock().store(&broker.config.data_dir);
            logs.stop();
            if logs.close() {
                restored::record_clean_stop(&broker.config, incarnation);
            }
        }
    });
    if tokio::time::timeout(limit, closing).await.is_err() {
        // No data is lost: every acknowledged record is in the write-ahead log, and is recovered from it.
        tracing::warn!(
            "records could not be moved from the write-ahead log into segments within chronik.shutdown.timeout.ms; the next start recovers them"
        );
    }
    broker.metadata.shutdown().await;
    metadata_wal.stop();
    let _ = stop_admin.send(true);
    if let Some(task) = admin_task {
        let _ = tokio::time::timeout(Duration::from_secs(1), task).await;
    }
    tracing::info!("stopped");
    Ok(())
}

/// Waits until a cluster that is being restored has all its topics. If clients were accepted earlier, they could create them.
async fn until_restored(broker: &Broker, health: &Health) {
    let mut last = None;
    while let Some(progress) = broker.tier.as_ref().and_then(|tier| tier.restore_progress()) {
        if last.replace(progress.clone()).as_ref() != Some(&progress) {
            tracing::info!("waiting for the restore: {progress}");
            health.unmet("restored", progress);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    health.met("restored");
    if let Some(why) = broker.config.restore.ignored(broker.metadata.image().tier().restore.as_ref()) {
        tracing::warn!("{why}");
    }
}

async fn wal_failure(failed: &mut watch::Receiver<Option<String>>) -> String {
    match failed.wait_for(Option::is_some).await {
        Ok(why) => why.clone().unwrap_or_default(),
        Err(_) => std::future::pending().await,
    }
}

/// Logs the addresses, directories and WAL settings in use.
fn log_startup_summary(
    broker: &Broker,
    wal: &WalSetup,
    addresses: &[String],
    admin: Option<SocketAddr>,
    recovered_bytes: u64,
    started: Instant,
) {
    let config = &broker.config;
    let image = broker.metadata.image();
    tracing::info!(
        "Chronik {} is ready after {} ms: broker {} of cluster {}",
        env!("CARGO_PKG_VERSION"),
        started.elapsed().as_millis(),
        config.broker_id,
        image.cluster_id(),
    );
    if build_info::IS_UNOPTIMISED {
        tracing::warn!("{}", build_info::unoptimised_warning("this broker"));
    }
    tracing::info!("listening for Kafka clients on {}", addresses.join(", "));
    if config.authentication.has_stored_users() && image.users().iter().next().is_none() {
        tracing::info!(
            "SCRAM has no users yet. For the first one, run `chronik users set NAME --data-dir {}` and restart",
            absolute(&config.data_dir)
        );
    }
    let scheme = if config.tls.admin.is_some() { "https" } else { "http" };
    match admin {
        Some(address) => tracing::info!(
            "health and metrics on {scheme}://{address}/metrics, status page on {scheme}://{address}/"
        ),
        None => tracing::info!("no admin server (chronik.admin.listen=none)"),
    }
    tracing::info!(
        "segments and metadata in {}, write-ahead log in {}",
        absolute(&config.data_dir),
        absolute(&config.wal_dir)
    );
    if let Some(location) = &config.tier.location {
        tracing::info!("tier in {location}");
    }
    tracing::info!("WAL engine {}: {}", wal.engine, wal.engine_reason);
    if let Some(name) = needs_space_to_overwrite(&config.wal_dir) {
        tracing::warn!(
            "the write-ahead log is on {name}, which needs free space even to overwrite a file: if the disk is full, the broker stops. Reserve space for it, for example with a quota on other directories"
        );
    }
    let current = wal.mode.load();
    tracing::info!("WAL flush mode {} ({})", current.mode, current.reason);
    tracing::info!("default WAL profile {}", setting!("chronik.wal.profile").value(&image));
    if image.feature_level() < FEATURE_LEVEL {
        tracing::info!(
            "the cluster has feature level {}. `chronik cluster upgrade` raises it to {FEATURE_LEVEL}, after which older versions cannot run it",
            image.feature_level()
        );
    }
    if image.brokers().len() > 1 && config.seeds.is_empty() && config.placement_dir.is_none() {
        tracing::warn!(
            "add the other brokers to controller.quorum.bootstrap.servers: otherwise, if this broker lost its disk, it would create a second cluster"
        );
    }
    for warning in overruled_settings(&image) {
        tracing::warn!("{warning}");
    }
    if recovered_bytes > 0 {
        tracing::info!("recovered {} KiB from the write-ahead log", recovered_bytes.div_ceil(1024));
    }
}

fn absolute(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf()).display().to_string()
}
