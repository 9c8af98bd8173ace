//! Reloads TLS when certificate files are renewed, or `ssl.*` settings are altered.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chronik_base_tls::Tls;
use chronik_cluster_monitoring::metrics::Metrics;
use chronik_logic_data::metadata::ConfigResource;
use chronik_node_config::altered_tls;
use chronik_server_kafka::broker::Broker;

const INTERVAL: Duration = Duration::from_secs(1);

/// Watches the listeners for clients. Returns when they use the keys that are in the metadata now.
pub async fn watch_listeners(broker: &Arc<Broker>) {
    for (listener, tls) in &broker.config.tls.clients {
        let reload = {
            let name = listener.clone();
            let tls = tls.clone();
            let broker = broker.clone();
            move || {
                let image = broker.metadata.image();
                let dynamic = image.config(&ConfigResource::Broker(broker.config.broker_id));
                tls.reload_with(&dynamic.map(|all| altered_tls(all, &name)).unwrap_or_default())
            }
        };

        // If this fails, it fails again in a second, and is logged then.
        let _ = tokio::task::spawn_blocking(reload.clone()).await;
        tokio::spawn(watch(listener.clone(), tls.clone(), broker.metrics.clone(), reload));
    }
}

/// Reloads the files of one listener every second. Runs until dropped.
pub async fn watch(
    listener: String,
    tls: Arc<Tls>,
    metrics: Arc<Metrics>,
    reload: impl Fn() -> anyhow::Result<bool> + Clone + Send + 'static,
) {
    let gauge = metrics.tls_expiry(&listener);
    // Whether the last reload has found new files. Those that were loaded at the start count as new.
    let mut reloaded: Result<bool, String> = Ok(true);
    let mut logged: Option<String> = None;
    loop {
        let own = tls.describe().unwrap_or_default();
        let expiry = tls.expiry();
        if reloaded == Ok(true) {
            tracing::info!("listener {listener} uses TLS with {own}");
            let since_epoch = expiry.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
            gauge.set(i64::try_from(since_epoch.as_secs()).unwrap_or(i64::MAX));
        }

        // A problem is logged once, not every second.
        let problem = match reloaded {
            Err(why) => Some(format!("keeps its certificates, because the new files cannot be used: {why}")),
            Ok(_) => expiry
                .filter(|at| *at < SystemTime::now())
                .map(|_| format!("needs a new certificate: {own} has expired")),
        };
        if problem != logged
            && let Some(why) = &problem
        {
            tracing::warn!("listener {listener} {why}");
        }
        logged = problem;

        tokio::time::sleep(INTERVAL).await;
        let Ok(result) = tokio::task::spawn_blocking(reload.clone()).await else { return };
        reloaded = result.map_err(|e| format!("{e:#}"));
    }
}
