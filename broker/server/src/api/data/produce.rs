//! Produce (0): appends batches, and responds when they are durable (KIP-98, KIP-467, KIP-951).
//!
//! The appends of a connection happen in the order of their arrival: everything up to the queue of the
//! write-ahead log runs before the connection's next request is read. When the queue is full, the broker
//! stops reading from the connection. Only waiting for the flush is concurrent.

mod rejection;
mod repack;
mod response;
mod transaction;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::metadata::TopicImage;
use chronik_core::metadata::config::TimestampType;
use chronik_protocol::ids::TopicId;
use chronik_protocol::record_batch::{
    BatchError, BatchHeader, BatchLimits, BatchSummary, Compression, Origin,
    TimestampType as BatchTimestampType, check_produced,
};
use chronik_storage::clock::now_ms;
use chronik_storage::handle::{Acks, PartitionHandle};
use chronik_storage::metrics::ProfileMetrics;
use chronik_storage::partition::{Accepted, Acknowledge};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use rejection::Rejection;
use tokio::sync::SemaphorePermit;
use transaction::Verifications;

use crate::api::access::{Access, Operation, Resource};
use crate::api::by_topic::group_by_topic;
use crate::api::{Api, Close, Reply, Request, RequestHead, Serve, text};
use crate::broker::Broker;

/// Versions 0 to 2 are advertised because librdkafka decides on compression codecs by them. A request in one of them closes the
/// connection, as in Kafka: the guard has no message shapes for them.
pub const API: Api =
    Api { key: ApiKey::Produce, min: 0, max: 13, serve: Serve::InOrder(|r| Box::pin(serve(r))) };

/// From this version on, requests contain topic ids instead of names (KIP-516).
const BY_ID: i16 = 13;
/// From this version on, batches may be compressed with zstd (KIP-110).
const ZSTD_FROM: i16 = 7;

/// Up to this size, keeping a frame costs less than copying the names in it.
const SMALL_FRAME_BYTES: usize = 4 << 10;

/// The result of appending one partition's batch.
type Outcome = Result<Accepted, Rejection>;

async fn serve(mut request: Request) -> Result<Reply, Close> {
    let frame_bytes = request.body.len();
    let (mut produce, access) = request.open::<ProduceRequest>()?;
    produce.topic_data = deduplicate(produce.topic_data);
    let decoded = Instant::now();
    let broker = request.broker.clone();
    let now_ms = now_ms();
    let acks = produce.acks;
    let refused = check_transactional_id(&access, &produce).err();
    let (verifications, append_start) = match &produce.transactional_id {
        Some(id) if refused.is_none() => {
            // Boxed, so that the future of every other request stays small.
            let verify = Box::pin(transaction::verify(
                &broker,
                &access,
                id,
                &produce,
                request.head.version,
                frame_bytes,
            ));
            (verify.await, Instant::now())
        }
        _ => (Verifications::default(), decoded),
    };
    let mut outcomes: Vec<Outcome> =
        Vec::with_capacity(produce.topic_data.iter().map(|it| it.partition_data.len()).sum());
    let mut profile: Option<Arc<ProfileMetrics>> = None;
    let mut waited = None;
    for (topic_index, topic_data) in produce.topic_data.iter().enumerate() {
        let topic = match &refused {
            // As in Kafka, the whole request is rejected.
            Some(refused) => Err(refused.clone()),
            None => writable_topic(&broker, &access, topic_data, request.head.version),
        };
        for (partition_index, data) in topic_data.partition_data.iter().enumerate() {
            let checked = match &topic {
                Ok(topic) => check(&broker, topic, data, &request.head, acks, now_ms),
                Err(unknown) => Err(unknown.clone()),
            };
            let checked = checked.and_then(|mut checked| {
                if checked.summary.header.is_transactional() {
                    checked.summary.verified = verifications.of((topic_index, partition_index))?;
                }
                Ok(checked)
            });
            let checked = match checked {
                Ok(checked) if repack::is_needed(&checked, &broker.config) => {
                    Box::pin(repack::as_stored(checked, &broker)).await
                }
                checked => checked,
            };
            let outcome = match checked {
                Ok(checked) => append(checked, acks, now_ms, &mut profile, &mut waited).await,
                Err(rejected) => Err(rejected),
            };
            outcomes.push(outcome);
        }
    }
    if let Some(profile) = &profile {
        let stages = &profile.stages;
        stages.decode.observe(decoded.saturating_duration_since(request.received).as_micros() as u64);
        stages.append.observe_since(append_start);
        if let Some(waited) = waited {
            stages.admission.observe(waited.as_micros() as u64);
        }
    }
    release_frame(&mut produce.topic_data, frame_bytes);
    for rejected in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
        broker.metrics.error(ApiKey::Produce as i16, rejected.error.code());
    }
    if acks == 0 {
        let rejected = outcomes.iter().find_map(|o| o.as_ref().err());
        return match rejected {
            // The client expects no response. As in Kafka, closing the connection is the only way to report
            // an error.
            Some(rejected) => Err(Close(format!("produce with acks=0 failed: {}", rejected.why))),
            None => Ok(Reply::None),
        };
    }
    let timeout = Duration::from_millis(u64::try_from(produce.timeout_ms).unwrap_or(0));
    let until = request.received + timeout;
    Ok(respond_when_stored(request, produce.topic_data, outcomes, profile, until))
}

/// Drops what refers to the request's frame, so that its memory is free while the response waits for other replicas.
fn release_frame(topics: &mut [TopicProduceData], frame_bytes: usize) {
    for topic in topics {
        if frame_bytes > SMALL_FRAME_BYTES {
            topic.name.0 = text(topic.name.as_str());
        }
        for partition in &mut topic.partition_data {
            partition.records = None;
        }
    }
}

/// Responds when the records are durable or, with `acks=all`, committed.
fn respond_when_stored(
    request: Request,
    topics: Vec<TopicProduceData>,
    mut outcomes: Vec<Outcome>,
    profile: Option<Arc<ProfileMetrics>>,
    until: Instant,
) -> Reply {
    let conn = request.conn.clone();
    let (responder, permit) = request.into_responder();
    Reply::Later(Box::pin(async move {
        let _permit = permit;
        for outcome in &mut outcomes {
            let Ok(Accepted { acknowledge: Acknowledge::When(stored), .. }) = outcome else { continue };
            if let Err(why) = stored.until(until).await {
                *outcome = Err(Rejection::of_request(why.response_error(), why.to_string()));
            }
        }
        let durable = Instant::now();
        let encoded = response::encode(&responder, &conn.listener, topics, outcomes);
        let now = Instant::now();
        let took_us = (now - responder.received).as_micros() as u64;
        if let Some(profile) = &profile {
            profile.stages.respond.observe((now - durable).as_micros() as u64);
            profile.produce.observe(took_us);
        }
        responder.finish_after(took_us, encoded)
    }))
}

/// Transactional batches need a transactional id, and the right to use it.
fn check_transactional_id(access: &Access, produce: &ProduceRequest) -> Result<(), Rejection> {
    match &produce.transactional_id {
        _ if !is_transactional(produce) => Ok(()),
        Some(id) => may_write(access, Resource::TransactionalId(id)),
        None => Err(Rejection::of_request(
            ResponseError::TransactionalIdAuthorizationFailed,
            "a transactional batch in a request without a transactional id",
        )),
    }
}

fn may_write(access: &Access, resource: Resource<'_>) -> Result<(), Rejection> {
    access.require(Operation::Write, resource).map_err(|e| Rejection::of_request(e.code, e.message))
}

fn writable_topic(
    broker: &Broker,
    access: &Access,
    data: &TopicProduceData,
    version: i16,
) -> Result<Arc<TopicImage>, Rejection> {
    let topic = topic_of(broker, data, version);
    match &topic {
        Ok(topic) => may_write(access, Resource::Topic(&topic.name))?,
        Err(_) if version < BY_ID => may_write(access, Resource::Topic(&data.name))?,
        Err(_) => {}
    }
    topic
}

fn topic_of(broker: &Broker, data: &TopicProduceData, version: i16) -> Result<Arc<TopicImage>, Rejection> {
    let image = broker.metadata.image();
    if version >= BY_ID {
        let topic = image.topic_by_id(TopicId(data.topic_id));
        let unknown = || Rejection::of_request(ResponseError::UnknownTopicId, "unknown topic id");
        return topic.cloned().ok_or_else(unknown);
    }
    let topic = image.topic(&data.name);
    topic
        .cloned()
        .ok_or_else(|| Rejection::of_request(ResponseError::UnknownTopicOrPartition, "unknown topic"))
}

/// If a partition is listed twice, Kafka appends only the last batch.
fn deduplicate(topics: Vec<TopicProduceData>) -> Vec<TopicProduceData> {
    if matches!(&topics[..], [topic] if topic.partition_data.len() == 1) {
        return topics;
    }
    let batches = topics.into_iter().flat_map(|topic| {
        let named = (topic.name, topic.topic_id);
        topic.partition_data.into_iter().map(move |data| (named.clone(), data.index, data))
    });
    let topics = group_by_topic(batches).into_iter().map(|((name, topic_id), partitions)| {
        let partitions = partitions.into_iter().map(|(_, data)| data).collect();
        TopicProduceData::default().with_name(name).with_topic_id(topic_id).with_partition_data(partitions)
    });
    topics.collect()
}

fn is_transactional(produce: &ProduceRequest) -> bool {
    let mut batches = produce.topic_data.iter().flat_map(|topic| &topic.partition_data);
    batches.any(|data| {
        let records = data.records.as_deref().unwrap_or_default();
        BatchHeader::parse(records).is_ok_and(|header| header.is_transactional())
    })
}

/// A valid batch, and its partition.
struct Checked {
    partition: Arc<dyn PartitionHandle>,
    summary: BatchSummary,
    limits: BatchLimits,
    body: Bytes,
    /// The memory reserved for a recompressed batch, until the batch is in the WAL's queue.
    memory: Option<SemaphorePermit<'static>>,
}

fn check(
    broker: &Broker,
    topic: &TopicImage,
    data: &PartitionProduceData,
    head: &RequestHead,
    acks: i16,
    now_ms: i64,
) -> Result<Checked, Rejection> {
    let led = broker.led_partition(topic, data.index);
    if led.as_ref().is_err_and(|e| *e == ResponseError::UnknownTopicOrPartition) {
        let why = format!("topic {} has no partition {}", topic.name, data.index);
        return Err(Rejection::of_request(ResponseError::UnknownTopicOrPartition, why));
    }
    if !(-1..=1).contains(&acks) {
        return Err(Rejection::of_request(ResponseError::InvalidRequiredAcks, "acks must be 0, 1 or all"));
    }
    if topic.is_internal {
        let why = "clients cannot produce to internal topics";
        return Err(Rejection::of_request(ResponseError::InvalidTopicException, why));
    }
    let led = led.map_err(|e| Rejection::of_request(e, "this broker does not lead the partition"))?;
    if let Some(linked) = topic.active_link() {
        return Err(Rejection::of_request(ResponseError::PolicyViolation, linked.refusal()));
    }
    let partition =
        led.log().map_err(|e| Rejection::of_request(e, "the partition is not open on this broker"))?;
    let config = &topic.config;
    if acks == -1 && led.in_sync_replicas < led.min_in_sync {
        let (in_sync, needed) = (led.in_sync_replicas, led.min_in_sync);
        let why = format!(
            "the partition has {in_sync} in-sync replicas, but min.insync.replicas requires {needed}"
        );
        return Err(Rejection::of_log(&*partition, ResponseError::NotEnoughReplicas, why));
    }
    let body = data.records.clone().unwrap_or_default();
    let limits = BatchLimits {
        max_message_bytes: usize::try_from(config.max_message_bytes).unwrap_or(0),
        before_max_ms: config.timestamp_before_max_ms,
        after_max_ms: config.timestamp_after_max_ms,
        timestamp_type: match config.timestamp_type {
            TimestampType::CreateTime => BatchTimestampType::CreateTime,
            TimestampType::LogAppendTime => BatchTimestampType::LogAppendTime,
        },
        now_ms,
        needs_keys: config.cleanup.compact,
        origin: Origin::Client,
    };
    let rejected = |error: BatchError| match error {
        // For versions without zstd, Kafka checks the compression of a request before it accesses the log.
        BatchError::Compression(_) if head.version < ZSTD_FROM => {
            Rejection::of_request(error.response_error(), error.to_string())
        }
        _ => Rejection::of_batch(&*partition, error, &body, &limits),
    };
    let summary = check_produced(&body, &limits).map_err(rejected)?;
    if summary.compression == Compression::Zstd && head.version < ZSTD_FROM {
        let why = format!("zstd needs Produce version {ZSTD_FROM} or later");
        return Err(Rejection::of_request(ResponseError::UnsupportedCompressionType, why));
    }
    Ok(Checked { partition, summary, limits, body, memory: None })
}

async fn append(
    checked: Checked,
    acks: i16,
    now_ms: i64,
    profile: &mut Option<Arc<ProfileMetrics>>,
    waited: &mut Option<Duration>,
) -> Outcome {
    let Checked { partition, summary, body, memory: _memory, .. } = checked;
    let acks = match acks {
        0 => Acks::None,
        1 => Acks::Leader,
        _ => Acks::All,
    };
    let produced = partition.produce(&summary, body, acks, now_ms).await;
    *waited = waited.take().into_iter().chain(produced.waited).reduce(|sum, more| sum + more);
    *profile = Some(produced.metrics);
    produced.result.map_err(|e| Rejection::of_log(&*partition, e.response_error(), e.to_string()))
}

#[cfg(test)]
mod tests;
