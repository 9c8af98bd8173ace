//! Keeps the state of idempotent producers from growing without bounds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_logic_data::metadata::config::settings;
use chronik_server_kafka::broker::Broker;
use chronik_store_disk::handle::Logs;
use chronik_store_disk::logs::LogManager;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// While the budget stays nearly full, the search for idle producers takes at most this part of the time.
const SEARCH_PART: u32 = 20;
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(1);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Removes the state of inactive idempotent producers. Runs until dropped.
pub(super) async fn expire(logs: Arc<LogManager>, broker: Arc<Broker>) {
    let expiration_ms = || settings::PRODUCER_ID_EXPIRATION_MS.get(&broker.metadata.image());
    let interval = settings::PRODUCER_ID_EXPIRATION_CHECK_INTERVAL.get(&broker.metadata.image());
    loop {
        // Sleep first: recovery knows producers only by the timestamps of their records, which may be old. Producers that
        // are still active write again before the first check.
        let expiration = Duration::from_millis(u64::from(expiration_ms()));
        tokio::time::sleep(interval.min(expiration.max(Duration::from_secs(1)))).await;
        logs.expire_producers(&logs.clock().now(), i64::from(expiration_ms()));
    }
}

/// Keeps the state within its budget, and logs what that costs the clients. Runs until dropped.
pub(super) async fn limit(logs: Arc<LogManager>) {
    let started = Instant::now();
    let mut next_search = started;
    let mut next_warning = started;
    let mut forgotten = 0;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let memory = &logs.disk.producers;
        let began = Instant::now();
        if memory.is_above_hard_limit() || (memory.is_nearly_full() && began >= next_search) {
            let logs = logs.clone();
            let uptime_ms = i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX);
            let search = tokio::task::spawn_blocking(move || {
                logs.forget_idle_producers(&logs.clock().now(), uptime_ms);
                logs.enforce_producer_limit()
            });
            forgotten += search.await.unwrap_or(0);
            next_search = began + SEARCH_PAUSE_MIN.max(began.elapsed() * SEARCH_PART);
        }

        if began < next_warning {
            continue;
        }
        if let Some(why) = memory.take_refusal() {
            tracing::warn!("new idempotent producers have to wait: {why}");
            next_warning = began + WARN_EVERY;
        }
        if forgotten > 0 {
            tracing::warn!(
                forgotten = std::mem::take(&mut forgotten),
                "followers or links have more idempotent producers than fit into chronik.producer.memory.bytes, and \
                 forget the oldest ones. After a change of the leader, a retry of such a producer would be stored twice"
            );
            next_warning = began + WARN_EVERY;
        }
    }
}
