//! Reading from a chosen replica, which may be a follower (KIP-392).

use kafka_protocol::error::ResponseError;

use super::cluster::Client;
use super::error::{ClientError, Refusal};
use super::records::{Fetched, fetch_request, fetched};

/// What one replica returns to a consumer.
#[derive(Debug, Clone)]
pub struct ReplicaFetched {
    /// The records, and the bounds of the log.
    pub fetched: Fetched,
    /// All transactions below this offset are decided.
    pub last_stable_offset: i64,
    /// The aborted transactions among the records: producer id and first offset. Only for `read_committed`.
    pub aborted: Vec<(i64, i64)>,
}

impl Client {
    /// Like [`Client::fetch`], but from the replica on this broker, and without waiting for new records.
    ///
    /// # Errors
    /// [`ClientError`], with `BROKER_NOT_AVAILABLE` if the cluster does not list the broker.
    pub async fn fetch_replica(
        &mut self,
        broker: i32,
        (topic, partition): (&str, i32),
        offset: i64,
        bytes_max: i32,
        read_committed: bool,
    ) -> Result<ReplicaFetched, ClientError> {
        let what = || format!("fetch {topic}-{partition} from offset {offset} on broker {broker}");
        // Another broker must never answer in its place.
        let Some(connection) = self.listed_broker(broker).await? else {
            let code = ResponseError::BrokerNotAvailable.code();
            return Err(Refusal { what: what(), code, message: None }.into());
        };
        let request =
            fetch_request(topic, partition, offset, bytes_max).with_isolation_level(read_committed.into());
        let (fetched, rest) = fetched(connection.call(&request).await?, what)?;
        let aborted = rest.aborted_transactions.into_iter().flatten();
        Ok(ReplicaFetched {
            fetched,
            last_stable_offset: rest.last_stable_offset,
            aborted: aborted.map(|aborted| (aborted.producer_id.0, aborted.first_offset)).collect(),
        })
    }
}
