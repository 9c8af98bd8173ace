//! Keeps the state of idempotent producers from growing without bounds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_logic_data::log::ProducerBudget;
use chronik_logic_data::metadata::config::settings;
use chronik_server_kafka::broker::Broker;
use chronik_store_disk::handle::Logs;
use chronik_store_disk::logs::LogManager;

const CHECK_EVERY: Duration = Duration::from_millis(250);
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

/// Keeps the state within `memory_bytes`. Runs until dropped.
pub(super) async fn limit(logs: Arc<LogManager>, memory_bytes: usize) {
    let budget = ProducerBudget::of_bytes(memory_bytes);
    let mut checked = 0;
    let mut warned: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let written = logs.disk.wal.delivered().0;
        if written < checked + ProducerBudget::CHECK_EVERY_BYTES {
            continue;
        }
        checked = written;

        let logs = logs.clone();
        if let Ok(Some(limit)) = tokio::task::spawn_blocking(move || logs.limit_producers(budget)).await
            && warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
        {
            warned = Some(Instant::now());
            tracing::warn!(
                "too many idempotent producers for chronik.producer.memory.bytes={memory_bytes}: partitions \
                 keep the {limit} most recent ones, and would store a retried batch of an evicted producer \
                 twice. Reuse producers, or raise the setting"
            );
        }
    }
}
