//! Runs a broker: opens its data directory, joins the metadata quorum, serves clients, and shuts down.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod admin_server;
mod certificates;
mod clocks;
mod disk_probe;
mod kernel;
pub mod new_users;
mod open;
pub mod permissions;
pub mod placement;
mod producers;
mod restored;
mod serving;
mod set_aside;
mod shutdown;
mod summary;
mod wal_setup;
mod watchdog;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use admin_server::AdminServer;
use anyhow::{Context, Result, bail};
use chronik_base_threads::panic;
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_node_audit::AuditLog;
use chronik_node_config::Config;
use chronik_node_sasl::Verifier;
use chronik_node_sasl::oauth::OAuth;
use chronik_server_kafka::api;
use chronik_server_kafka::broker::Broker;
use chronik_server_kafka::net::descriptors::{self, DescriptorLimits};
use chronik_store_disk::wal::Workers;
use disk_probe::DiskProbe;
use futures::future::LocalBoxFuture;
use open::Process;
use serving::Serving;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use watchdog::Watchdog;

/// Runs a broker until it receives SIGTERM or SIGINT, or fails. The process must have called
/// [`panic::exit_on_panic`], and must end afterwards.
pub fn run(config: Config) -> Result<()> {
    let (runtime, workers) = runtime(&config)?;
    let result = runtime.block_on(async {
        let mut signals = Signals::new()?;
        run_until(config, workers, Box::pin(async move { signals.any().await })).await
    });
    panic::shut_down(runtime);
    result
}

/// The runtime for [`run_until`], and its worker threads.
pub fn runtime(config: &Config) -> Result<(Runtime, Arc<Workers>)> {
    let workers = Arc::new(Workers::default());
    let parking = workers.clone();
    let unparking = workers.clone();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.worker_threads.unwrap_or_else(default_workers))
        .max_blocking_threads(64)
        .thread_name("chronik")
        .on_thread_start(chronik_base_threads::priority::request_short_slices)
        .on_thread_park(move || {
            // Not at its start: only workers park, while the threads for blocking work start in the same way.
            chronik_base_threads::blocking::forbid();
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

    /// Runs `work` until it ends, or a signal arrives. Being stopped is no error.
    pub async fn run_until_signal<E>(&mut self, work: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        tokio::select! {
            result = work => result,
            () = self.any() => Ok(()),
        }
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

/// Starts a broker, serves clients until `stop` resolves, and shuts down. Returns `Ok` after `stop`, even if that comes during
/// the startup, and an error if the broker cannot start or cannot go on.
async fn serve(
    config: Config,
    workers: Arc<Workers>,
    descriptors: DescriptorLimits,
    metrics: Arc<Metrics>,
    audit: AuditLog,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let started = Instant::now();
    let process = Process { started_at: SystemTime::now(), workers, peer_connections: descriptors.peers };
    let mut stop = std::pin::pin!(stop);
    let health = Arc::new(Health::new());
    summary::log_config_warnings(&config);
    kernel::check()?;
    watch_keys(&config, &metrics);

    // The admin server starts first: it reports what the rest of the startup is waiting for.
    let mut admin = AdminServer::start(&config, &health, &metrics, &audit).await?;

    // The channel has `None` until the WAL fails, and then the reason.
    let (wal_failure, mut wal_failed) = watch::channel(None);
    let mut open = tokio::select! {
        opened = open::open(config, process, &health, &metrics, audit, wal_failure) => opened?,
        () = &mut stop => {
            // Nothing has been served yet, and the disk is in a consistent state at any time.
            tracing::info!("stopped during startup");
            return Ok(());
        }
    };
    set_aside::update_count(&open.broker).await;
    admin.set_broker(&open.broker);

    // If the cluster is being restored from a backup in the tier, clients are not accepted until it has all its topics.
    tokio::select! {
        () = until_restored(&open.broker, &health) => {}
        why = open.broker.metadata.failed() => bail!("the metadata quorum failed: {why}"),
        () = &mut stop => {
            tracing::info!("stopped during the restore, which continues at the next start");
            return Ok(());
        }
    }

    let probes = DiskProbe::start_all(&open.broker.config)?;
    let mut serving = Serving::start(&mut open, descriptors).await?;
    health.met("listening");
    summary::log_ready(&open, &serving.addresses, admin.address, started);

    let watchdog = Watchdog {
        health: health.clone(),
        controller: open.controller.clone(),
        connections: serving.connections.clone(),
        logs: open.logs.clone(),
        metadata_wal: open.metadata_wal.clone(),
        probes,
        metrics: metrics.clone(),
        limit_ms: open.broker.config.disk_stall_timeout_ms,
    };
    if let Err(why) = until_stopped(&mut stop, watchdog, &mut wal_failed, &open.broker).await {
        health.fail(&why);
        tracing::error!("stopping because {why}");
        shutdown::after_failure(&mut serving).await;
        bail!("{why}");
    }

    tracing::info!("stopping");
    health.fail("the broker is stopping");
    shutdown::orderly(&mut open, &mut serving).await;
    admin.stop().await;
    tracing::info!("stopped");
    Ok(())
}

/// Starts the tasks that reload the keys for OAuth, and the certificates that no live setting can change.
fn watch_keys(config: &Config, metrics: &Arc<Metrics>) {
    for (listener, tls) in config.tls.fixed() {
        let reloaded = tls.clone();
        let reload = move || reloaded.reload();
        tokio::spawn(certificates::watch(listener.to_string(), tls.clone(), metrics.clone(), reload));
    }

    for (listener, sasl) in &config.authentication.sasl {
        for mechanism in &sasl.mechanisms {
            if let Verifier::OAuth(oauth) = &mechanism.verifier {
                tokio::spawn(watch_signing_keys(listener.clone(), oauth.clone(), metrics.clone()));
            }
        }
    }
}

/// Keeps the keys of a listener's token issuer, and their metrics, up to date. Runs until dropped.
async fn watch_signing_keys(listener: String, oauth: Arc<OAuth>, metrics: Arc<Metrics>) {
    let report = async {
        loop {
            let freshness = oauth.keys.freshness();
            metrics.set_signing_keys(&listener, freshness.read_at.elapsed(), freshness.is_failing);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::join!(oauth.keys.watch(), report);
}

/// Waits for `stop`. Fails with the reason if the broker cannot go on before that.
async fn until_stopped(
    stop: impl Future<Output = ()>,
    watchdog: Watchdog,
    wal_failed: &mut watch::Receiver<Option<String>>,
    broker: &Broker,
) -> Result<(), String> {
    tokio::select! {
        () = stop => Ok(()),
        // The watchdog runs here, on the main thread, since workers may wait for the disk.
        why = watchdog.run() => Err(why),
        why = wal_failure(wal_failed) => Err(format!("records can no longer be made durable: {why}")),
        why = broker.metadata.failed() => {
            Err(format!("records can no longer be made durable: the metadata log: {why}"))
        }
        why = broker.metadata.excluded() => {
            Err(format!("the cluster does not accept this broker any more: {why}"))
        }
    }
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
}

async fn wal_failure(failed: &mut watch::Receiver<Option<String>>) -> String {
    match failed.wait_for(Option::is_some).await {
        Ok(why) => why.clone().unwrap_or_default(),
        Err(_) => std::future::pending().await,
    }
}
