//! Fetches from many partitions of one broker with one request.

use std::collections::HashMap;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{ApiKey, BrokerId, FetchRequest};
use kafka_protocol::protocol::VersionRange;
use uuid::Uuid;

use super::cluster::{Client, Target, topic_name};
use super::connection::RequestVersion;
use super::error::{ClientError, check};
use super::records::{FETCH_WAIT_MS_MAX, ReplicaFetched, of_partition};

/// The first version that names topics by their ids.
const BY_ID: VersionRange = VersionRange { min: 13, max: 13 };

/// Where [`Client::fetch_many`] begins in a partition.
#[derive(Debug, Clone, Copy)]
pub struct FetchOffset<'a> {
    /// The topic's name.
    pub topic: &'a str,
    /// Unless it is nil, or the broker is older than Kafka 3.1, a later topic of the same name is not read.
    pub topic_id: Uuid,
    /// The partition's index.
    pub partition: i32,
    /// The first offset to read.
    pub offset: i64,
}

/// The limits of [`Client::fetch_many`].
#[derive(Debug, Clone, Copy)]
pub struct FetchOptions {
    /// About how many bytes of records to return in all.
    pub bytes_max: i32,
    /// The same for each partition.
    pub partition_bytes_max: i32,
    /// How long the broker waits if no partition has records; at most 5 s.
    pub wait: Duration,
    /// As in [`Client::fetch_isolated`].
    pub read_committed: bool,
}

impl Client {
    /// Sends one Fetch request to a broker, without retries. The broker fills its response in the order of `offsets`,
    /// and the results are in that order, too.
    ///
    /// # Errors
    /// [`ClientError`] if the request fails as a whole. The error of a partition is in its result.
    pub async fn fetch_many(
        &mut self,
        broker: i32,
        offsets: &[FetchOffset<'_>],
        options: FetchOptions,
    ) -> Result<Vec<Result<ReplicaFetched, ClientError>>, ClientError> {
        let connection = self.connection(Target::Broker(broker)).await?;
        let is_by_id = connection.offered(ApiKey::Fetch).is_some_and(|offered| offered.max >= BY_ID.min)
            && offsets.iter().all(|at| !at.topic_id.is_nil());
        let versions = if is_by_id { BY_ID } else { FetchRequest::SUPPORTED };
        let response = connection.call_in(versions, &request(offsets, options)).await?;
        check(response.error_code, None, || format!("fetch from broker {broker}"))?;

        // A response has either names or ids.
        let mut answers = HashMap::new();
        for topic in &response.responses {
            for data in &topic.partitions {
                answers.insert(((topic.topic.as_str(), topic.topic_id), data.partition_index), data);
            }
        }
        let left_out = PartitionData::default().with_error_code(ResponseError::RequestTimedOut.code());
        let results = offsets.iter().map(|&FetchOffset { topic, topic_id, partition, offset }| {
            let key = if is_by_id { ("", topic_id) } else { (topic, Uuid::nil()) };
            let data = answers.get(&(key, partition)).copied().unwrap_or(&left_out);
            of_partition(data.clone(), || format!("fetch {topic}-{partition} from offset {offset}"))
        });
        Ok(results.collect())
    }
}

fn request(offsets: &[FetchOffset<'_>], options: FetchOptions) -> FetchRequest {
    let partition = |at: &FetchOffset<'_>| {
        FetchPartition::default()
            .with_partition(at.partition)
            .with_fetch_offset(at.offset)
            .with_partition_max_bytes(options.partition_bytes_max)
    };
    let topics = offsets.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| {
        FetchTopic::default()
            .with_topic(topic_name(of_topic[0].topic))
            .with_topic_id(of_topic[0].topic_id)
            .with_partitions(of_topic.iter().map(partition).collect())
    });

    let wait_ms = i32::try_from(options.wait.as_millis()).unwrap_or(i32::MAX);
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_min_bytes(1)
        .with_max_bytes(options.bytes_max)
        .with_max_wait_ms(wait_ms.min(FETCH_WAIT_MS_MAX))
        .with_isolation_level(options.read_committed.into())
        .with_session_epoch(-1)
        .with_topics(topics.collect())
}
