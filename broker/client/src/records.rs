//! Producing and fetching records, and looking up offsets.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_protocol::isolation::Isolation;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    BrokerId, DeleteRecordsRequest, DeleteRecordsResponse, FetchRequest, FetchResponse,
    InitProducerIdRequest, ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, ProduceRequest, ProduceResponse, TransactionalId,
};

use super::admin::first;
use super::batch::{Producer, header};
use super::cluster::{Client, Target, topic_name};
use super::error::{ClientError, check};
use super::retry::{COORDINATOR_NOT_READY, first_error};

/// Which replicas must have stored a record before the producer gets a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// No response is sent.
    None,
    /// Only the leader.
    Leader,
    /// All in-sync replicas.
    All,
}

impl Acks {
    /// The value in a Produce request.
    pub fn wire(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Leader => 1,
            Self::All => -1,
        }
    }
}

impl std::fmt::Display for Acks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "0",
            Self::Leader => "1",
            Self::All => "all",
        })
    }
}

impl std::str::FromStr for Acks {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "0" => Ok(Self::None),
            "1" => Ok(Self::Leader),
            "all" | "-1" => Ok(Self::All),
            other => Err(format!("invalid acks {other:?}: expected 0, 1 or all")),
        }
    }
}

/// A position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The first available offset.
    Earliest,
    /// The offset after the last record that consumers can read.
    Latest,
    /// The first record at or after this time, in milliseconds since 1970.
    Time(i64),
}

impl Position {
    /// The first offset that the leader has on its own disk. Earlier records may be in the tier.
    pub const EARLIEST_LOCAL: Position = Position::Time(-4);

    /// The timestamp in a ListOffsets request.
    pub(super) fn wire(self) -> i64 {
        match self {
            Position::Earliest => -2,
            Position::Latest => -1,
            Position::Time(timestamp) => timestamp,
        }
    }
}

/// The result of a fetch.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// Complete batches, possibly followed by a part of another one. The first batch may begin before the requested
    /// offset.
    pub records: Bytes,
    /// Consumers can read records below this offset.
    pub high_watermark: i64,
    /// The first available offset.
    pub log_start_offset: i64,
}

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

/// The maximum time that the server waits for new records, in milliseconds.
pub(super) const FETCH_WAIT_MS_MAX: i32 = 5_000;

/// The time that the server may wait for other replicas, in milliseconds.
const PRODUCE_TIMEOUT_MS: i32 = 30_000;

/// How long to retry the request for a producer id.
const PRODUCER_ID_TIMEOUT: Duration = Duration::from_secs(15);

impl Client {
    /// Produces one batch. Returns the offset of its first record, or `None` with [`Acks::None`].
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        acks: Acks,
        batch: Bytes,
    ) -> Result<Option<i64>, ClientError> {
        self.produce_as(None, (topic, partition), acks, batch).await
    }

    /// Like [`Client::produce`], within the transaction of `transactional_id` if there is one.
    pub(super) async fn produce_as(
        &mut self,
        transactional_id: Option<TransactionalId>,
        (topic, partition): (&str, i32),
        acks: Acks,
        batch: Bytes,
    ) -> Result<Option<i64>, ClientError> {
        // The leader recognizes a repeated batch by its producer id, which is negative if there is none. The id is big-endian,
        // so its first byte has the sign.
        let is_idempotent = batch.get(header::PRODUCER_ID).is_some_and(|first| first.cast_signed() >= 0);

        let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
        let data = TopicProduceData::default().with_name(topic_name(topic)).with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(transactional_id)
            .with_acks(acks.wire())
            .with_timeout_ms(PRODUCE_TIMEOUT_MS)
            .with_topic_data(vec![data]);

        let leader = Target::Leader(topic, partition);
        if acks == Acks::None {
            self.reach(leader).await?.send(&request).await?;
            return Ok(None);
        }

        let code = |r: &ProduceResponse| {
            first_error(
                r.responses
                    .iter()
                    .flat_map(|topic| &topic.partition_responses)
                    .map(|result| result.error_code),
            )
        };
        // `self.call` retries, which could duplicate the records of a batch that is not idempotent. Such a batch is sent once.
        let response = if is_idempotent {
            self.call(leader, &request, code).await?
        } else {
            self.reach(leader).await?.call(&request).await?
        };

        let what = || format!("produce to {topic}-{partition}");
        let result = first(first(response.responses, what)?.partition_responses, what)?;
        if result.error_code != 0 {
            // The leader may have changed, so the next request looks it up again.
            self.forget_leader(topic, partition);
        }
        check(result.error_code, result.error_message.as_deref(), what)?;
        Ok(Some(result.base_offset))
    }

    /// Fetches about `bytes_max` of records, starting at `offset`. Waits up to `wait_ms` (at most 5,000) for new
    /// records.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `OFFSET_OUT_OF_RANGE`.
    pub async fn fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        bytes_max: i32,
        wait_ms: i32,
    ) -> Result<Fetched, ClientError> {
        Ok(self.fetch_isolated((topic, partition), offset, bytes_max, wait_ms, false).await?.fetched)
    }

    /// Like [`Client::fetch`]. With `read_committed`, it ends before the first open transaction, and names the aborted
    /// ones, whose records the caller has to skip.
    ///
    /// # Errors
    /// As [`Client::fetch`].
    pub async fn fetch_isolated(
        &mut self,
        (topic, partition): (&str, i32),
        offset: i64,
        bytes_max: i32,
        wait_ms: i32,
        read_committed: bool,
    ) -> Result<ReplicaFetched, ClientError> {
        let request = fetch_request(topic, partition, offset, bytes_max)
            .with_max_wait_ms(wait_ms.clamp(0, FETCH_WAIT_MS_MAX))
            .with_isolation_level(read_committed.into());
        let code = |r: &FetchResponse| {
            let partitions = r.responses.iter().flat_map(|topic| &topic.partitions);
            first_error([r.error_code].into_iter().chain(partitions.map(|result| result.error_code)))
        };
        let response = self.call(Target::Leader(topic, partition), &request, code).await?;
        fetched(response, || format!("fetch {topic}-{partition} from offset {offset}"))
    }

    /// Looks up the offset of a position in a partition. -1 if there is no record at or after the given time.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn list_offset(
        &mut self,
        topic: &str,
        partition: i32,
        position: Position,
    ) -> Result<i64, ClientError> {
        self.look_up((topic, partition), position, Isolation::ReadUncommitted).await
    }

    /// The last stable offset of a partition: the start of its first open transaction, or else [`Position::Latest`].
    ///
    /// # Errors
    /// As [`Client::list_offset`].
    pub async fn stable_offset(&mut self, topic: &str, partition: i32) -> Result<i64, ClientError> {
        self.look_up((topic, partition), Position::Latest, Isolation::ReadCommitted).await
    }

    /// The offset at which a leader epoch ends in the current leader's log, or -1 if the leader does not know the epoch. Records
    /// of that epoch at or after this offset have been lost.
    ///
    /// # Errors
    /// As [`Client::list_offset`].
    pub async fn epoch_end(
        &mut self,
        topic: &str,
        partition: i32,
        leader_epoch: i32,
    ) -> Result<i64, ClientError> {
        let requested =
            OffsetForLeaderPartition::default().with_partition(partition).with_leader_epoch(leader_epoch);
        let requested =
            OffsetForLeaderTopic::default().with_topic(topic_name(topic)).with_partitions(vec![requested]);
        let request =
            OffsetForLeaderEpochRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![requested]);
        let code = |response: &OffsetForLeaderEpochResponse| {
            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(results.map(|result| result.error_code))
        };

        let response = self.call(Target::Leader(topic, partition), &request, code).await?;
        let what = || format!("find the end of leader epoch {leader_epoch} in {topic}-{partition}");
        let result = first(first(response.topics, what)?.partitions, what)?;
        check(result.error_code, None, what)?;
        Ok(result.end_offset)
    }

    async fn look_up(
        &mut self,
        (topic, partition): (&str, i32),
        position: Position,
        isolation: Isolation,
    ) -> Result<i64, ClientError> {
        let requested =
            ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(position.wire());
        let requested =
            ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(vec![requested]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(isolation as i8)
            .with_topics(vec![requested]);

        let code = |r: &ListOffsetsResponse| {
            first_error(r.topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code))
        };
        let response = self.call(Target::Leader(topic, partition), &request, code).await?;
        let what = || format!("find the {position:?} offset of {topic}-{partition}");
        let result = first(first(response.topics, what)?.partitions, what)?;
        check(result.error_code, None, what)?;
        Ok(result.offset)
    }

    /// The first offset that the leader has on its own disk. Earlier records may be in the tier.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn local_start(&mut self, topic: &str, partition: i32) -> Result<i64, ClientError> {
        self.list_offset(topic, partition, Position::EARLIEST_LOCAL).await
    }

    /// Deletes the records before an offset. Returns the first offset of the partition.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn delete_records(
        &mut self,
        topic: &str,
        partition: i32,
        before: i64,
    ) -> Result<i64, ClientError> {
        let requested = DeleteRecordsPartition::default().with_partition_index(partition).with_offset(before);
        let requested =
            DeleteRecordsTopic::default().with_name(topic_name(topic)).with_partitions(vec![requested]);
        let request =
            DeleteRecordsRequest::default().with_timeout_ms(PRODUCE_TIMEOUT_MS).with_topics(vec![requested]);
        let code = |r: &DeleteRecordsResponse| {
            first_error(r.topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code))
        };

        let response = self.call(Target::Leader(topic, partition), &request, code).await?;
        let what = || format!("delete the records of {topic}-{partition} before offset {before}");
        let result = first(first(response.topics, what)?.partitions, what)?;
        check(result.error_code, None, what)?;
        Ok(result.low_watermark)
    }

    /// Requests an identity for an idempotent producer.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn init_producer_id(&mut self) -> Result<Producer, ClientError> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1)
            .with_transaction_timeout_ms(60_000);
        let started = Instant::now();
        let response = loop {
            let response = self.call(Target::Any, &request, |_| 0).await?;
            // A broker that has just started may not be ready yet.
            if !COORDINATOR_NOT_READY.contains(&response.error_code)
                || started.elapsed() > PRODUCER_ID_TIMEOUT
            {
                break response;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        check(response.error_code, None, || "get a producer id".to_owned())?;
        Ok(Producer { id: response.producer_id.0, epoch: response.producer_epoch })
    }
}

/// A consumer's request for one partition, which is answered at once.
pub(super) fn fetch_request(topic: &str, partition: i32, offset: i64, bytes_max: i32) -> FetchRequest {
    let requested = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(bytes_max);
    let requested = FetchTopic::default().with_topic(topic_name(topic)).with_partitions(vec![requested]);
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_min_bytes(1)
        .with_max_bytes(bytes_max)
        .with_session_epoch(-1)
        .with_topics(vec![requested])
}

/// The result for the only partition of a response.
pub(super) fn fetched(
    response: FetchResponse,
    what: impl Fn() -> String + Copy,
) -> Result<ReplicaFetched, ClientError> {
    check(response.error_code, None, what)?;
    of_partition(first(first(response.responses, what)?.partitions, what)?, what)
}

pub(super) fn of_partition(
    result: PartitionData,
    what: impl FnOnce() -> String,
) -> Result<ReplicaFetched, ClientError> {
    check(result.error_code, None, what)?;
    let fetched = Fetched {
        records: result.records.unwrap_or_default(),
        high_watermark: result.high_watermark,
        log_start_offset: result.log_start_offset,
    };
    let aborted = result.aborted_transactions.into_iter().flatten();
    Ok(ReplicaFetched {
        fetched,
        last_stable_offset: result.last_stable_offset,
        aborted: aborted.map(|aborted| (aborted.producer_id.0, aborted.first_offset)).collect(),
    })
}
