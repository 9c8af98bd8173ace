//! Puts renewed certificates to use.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chronik_tls::Tls;

use crate::metrics::Metrics;

const INTERVAL: Duration = Duration::from_secs(1);

/// Reads the files of one listener again and again. Runs until dropped.
pub async fn watch(listener: String, tls: Arc<Tls>, metrics: Arc<Metrics>) {
    let gauge = metrics.tls_expiry(&listener);
    let (mut reloaded, mut logged): (Result<bool, String>, Option<String>) = (Ok(true), None);
    loop {
        let (own, expiry) = (tls.describe().unwrap_or_default(), tls.expiry());
        if reloaded == Ok(true) {
            tracing::info!("listener {listener} uses TLS with {own}");
            let since_epoch = expiry.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
            gauge.set(i64::try_from(since_epoch.as_secs()).unwrap_or(i64::MAX));
        }
        let problem = match reloaded {
            Err(why) => Some(format!("keeps its certificates, because the new files cannot be used: {why}")),
            Ok(_) => expiry
                .filter(|at| *at < SystemTime::now())
                .map(|_| format!("needs a new certificate: {own} has expired")),
        };
        if let Some(why) = problem.as_ref().filter(|_| problem != logged) {
            tracing::warn!("listener {listener} {why}");
        }
        logged = problem;
        tokio::time::sleep(INTERVAL).await;
        let tls = tls.clone();
        let Ok(result) = tokio::task::spawn_blocking(move || tls.reload()).await else { return };
        reloaded = result.map_err(|e| format!("{e:#}"));
    }
}
