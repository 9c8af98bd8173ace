//! Stops a broker that is serving.

use std::time::Duration;

use chronik_server_kafka::broker::Broker;
use chronik_store_disk::handle::Logs;

use super::open::Open;
use super::restored;
use super::serving::Serving;

/// How long other brokers may take to become leaders when this one stops.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(5);
/// The longest wait for the tier's last uploads.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);
/// Clients get the shutdown timeout divided by this to finish their requests.
const CLIENTS_DIVISOR: u32 = 2;

/// Nothing can be acknowledged any more. Pending requests have failed; their responses get a moment to be sent.
pub(super) async fn after_failure(serving: &mut Serving) {
    serving.tasks.shutdown().await;
    serving.connections.stop(Duration::from_millis(500)).await;
}

/// Hands the partitions over, lets the clients finish their requests, and closes the logs.
pub(super) async fn orderly(open: &mut Open, serving: &mut Serving) {
    let broker = &open.broker;
    let limit = Duration::from_millis(broker.config.shutdown_timeout_ms);

    // In a cluster, the tier is flushed while this broker still leads. A single broker flushes it after its clients are gone.
    let is_alone = broker.metadata.image().brokers().len() == 1;
    let flush_limit = FLUSH_LIMIT.min(limit / 3);
    if !is_alone && let Some(tier) = &broker.tier {
        tier.flush(flush_limit).await;
    }
    open.controller.hand_over(HAND_OVER_LIMIT.min(limit)).await;

    stop_serving(broker, serving, limit / CLIENTS_DIVISOR).await;
    if is_alone && let Some(tier) = &broker.tier {
        tier.flush(flush_limit).await;
    }
    open.controller.leave().await;

    // What still uses the logs stops before they are closed.
    if let Some(tier) = &broker.tier {
        tier.stop();
    }
    if let Some(replication) = open.replication.take() {
        replication.stop();
    }
    close_logs(open, limit).await;

    broker.metadata.shutdown().await;
    open.metadata_wal.stop();
}

/// Accepts no more clients, and gives the requests in progress `limit` to finish.
async fn stop_serving(broker: &Broker, serving: &mut Serving, limit: Duration) {
    serving.tasks.shutdown().await;
    if let Some(links) = &broker.links {
        links.stop();
    }

    // Requests of group members that wait for a rebalance would delay the shutdown.
    broker.groups.stop();
    broker.txn.stop();
    broker.shares.store.coordinator.stop();
    serving.connections.stop(limit).await;
}

/// Moves the records from the write-ahead log into segments, and records a clean stop if that succeeds.
async fn close_logs(open: &Open, limit: Duration) {
    let logs = open.logs.clone();
    let broker = open.broker.clone();
    let incarnation = open.incarnation;
    let closing = tokio::task::spawn_blocking(move || {
        logs.clock().store(&broker.config.data_dir);
        logs.stop();
        if logs.close() {
            restored::record_clean_stop(&broker.config, incarnation);
        }
    });

    if tokio::time::timeout(limit, closing).await.is_err() {
        // No data is lost: every acknowledged record is in the write-ahead log, and is recovered from it.
        tracing::warn!(
            "records could not be moved from the write-ahead log into segments within \
             chronik.shutdown.timeout.ms; the next start recovers them"
        );
    }
}
