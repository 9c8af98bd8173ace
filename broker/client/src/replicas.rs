//! Reading from a chosen replica, which may be a follower (KIP-392).

use kafka_protocol::error::ResponseError;

use super::cluster::Client;
use super::error::{ClientError, Refusal};
use super::records::{ReplicaFetched, fetch_request, fetched};

impl Client {
    /// Like [`Client::fetch`], but from the replica on this broker, and without waiting for new records or retrying.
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
        fetched(connection.call(&request).await?, what)
    }
}
