//! Limits how fast new connections are accepted (KIP-612).

use std::net::IpAddr;
use std::sync::Arc;

use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::security::quota::Limit;
use tokio::sync::Semaphore;

use crate::broker::Broker;

/// How many refused connections of a listener may wait to be closed. Each takes a file descriptor.
const HELD_MAX: usize = 100;

/// Applies the connection rate limits to one listener.
pub struct CreationRateLimiter(Arc<Semaphore>);

impl CreationRateLimiter {
    pub fn new() -> CreationRateLimiter {
        CreationRateLimiter(Arc::new(Semaphore::new(HELD_MAX)))
    }

    /// Returns the connection when the broker's rate allows it; `None` if its address is over its quota.
    pub async fn pass<S: Send + 'static>(&self, broker: &Broker, stream: S, address: IpAddr) -> Option<S> {
        let Broker { throttler, metrics, metadata, .. } = broker;
        if let Some(limit) = throttler.limit_of_address(address)
            && let Err(pause) = throttler.admit(limit, 1.0)
        {
            metrics.quotas.throttled(limit.kind, pause);
            if throttler.is_log_due() {
                tracing::info!(%address, "connection closed: its address is over its connection_creation_rate");
            }
            // The connection is closed only after the pause, or the client would reconnect at once.
            if let Ok(held) = self.0.clone().try_acquire_owned() {
                tokio::spawn(async move {
                    tokio::time::sleep(pause).await;
                    drop((stream, held));
                });
            }
            return None;
        }

        // The limit for the whole broker delays connections, but refuses none.
        let rate = settings::MAX_CONNECTION_CREATION_RATE.get(&metadata.image());
        if rate < i32::MAX {
            let limit = Limit::of_all_connections(f64::from(rate));
            let pause = throttler.charge(limit, 1.0);
            if !pause.is_zero() {
                metrics.quotas.throttled(limit.kind, pause);
                tokio::time::sleep(pause).await;
            }
        }
        Some(stream)
    }
}
