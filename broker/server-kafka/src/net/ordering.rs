//! Lets a request that reads a partition see the records that its connection has produced before.
//!
//! Kafka handles one request of a connection at a time. Here, the next one begins while earlier records are being flushed, so
//! those that read have to wait. Nothing waits for a Fetch.

use chronik_base_threads::lock;

use super::responses::Responses;
use crate::api::ApiKey;
use crate::broker::{Broker, ConnectionInfo};

/// Their handlers read at once.
const READING_AT_ONCE: [ApiKey; 5] = [
    ApiKey::ListOffsets,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::DescribeProducers,
    ApiKey::DeleteRecords,
    ApiKey::DescribeLogDirs,
];
/// Their handlers read only after all earlier responses are complete.
const READING_IN_TURN: [ApiKey; 2] = [ApiKey::Fetch, ApiKey::ShareFetch];

fn is_among(apis: &[ApiKey], api_key: i16) -> bool {
    apis.iter().any(|api| *api as i16 == api_key)
}

/// Whether a request may have to [wait](until_written).
#[inline]
pub fn may_wait(api_key: i16, conn: &ConnectionInfo) -> bool {
    is_among(&READING_AT_ONCE, api_key)
        || (is_among(&READING_IN_TURN, api_key) && !lock(&conn.unawaited).is_empty())
}

/// Waits until the connection's earlier records are stored, or have failed.
pub async fn until_written(api_key: i16, broker: &Broker, conn: &ConnectionInfo, responses: &Responses) {
    if is_among(&READING_AT_ONCE, api_key) {
        responses.until_stored().await;
    }

    let unawaited = std::mem::take(&mut *lock(&conn.unawaited));
    let flushes: Vec<_> =
        unawaited.into_iter().filter_map(|id| broker.logs.partition(id)?.until_durable()).collect();
    for durable in flushes {
        // The request itself finds out what has happened to the partition.
        let _ = durable.await;
    }
}
