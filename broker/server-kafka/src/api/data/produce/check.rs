//! The checks of a Produce request and its batches, in Kafka's order.

use std::sync::Arc;

use bytes::Bytes;
use chronik_base_clock::steady_ms;
use chronik_base_protocol::record_batch::{
    BatchError, BatchHeader, BatchLimits, BatchSummary, Compression, Origin,
    TimestampType as BatchTimestampType, Verified, check_produced,
};
use chronik_base_protocol::wire::guard::{ProducedBatch, TopicRef};
use chronik_logic_data::metadata::config::TimestampType;
use chronik_logic_data::metadata::{TopicConfig, TopicImage};
use chronik_store_disk::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use tokio::sync::SemaphorePermit;

use super::rejection::Rejection;
use super::request::ParsedRequest;
use crate::api::access::{Operation, Resource};

/// From this version on, batches may be compressed with zstd (KIP-110).
const ZSTD_FROM: i16 = 7;

/// A valid batch, and its partition.
pub struct Checked {
    pub partition: Arc<dyn PartitionHandle>,
    pub summary: BatchSummary,
    pub limits: BatchLimits,
    pub body: Bytes,
    /// The memory reserved for a recompressed batch, until the batch is in the WAL's queue.
    pub memory: Option<SemaphorePermit<'static>>,
}

/// Transactional batches need a transactional id, and the right to use it.
pub fn check_transactional_id(request: &ParsedRequest<'_>) -> Result<(), Rejection> {
    let is_transactional = |batch: &ProducedBatch<'_>| {
        BatchHeader::parse(batch.records).is_ok_and(|header| header.is_transactional())
    };
    match request.transactional_id {
        _ if !request.batches.iter().any(is_transactional) => Ok(()),
        Some(id) => may_write(request, Resource::TransactionalId(id)),
        None => Err(Rejection::of_request(
            ResponseError::TransactionalIdAuthorizationFailed,
            "a transactional batch in a request without a transactional id",
        )),
    }
}

pub fn writable_topic(
    request: &ParsedRequest<'_>,
    topic: TopicRef<'_>,
) -> Result<Arc<TopicImage>, Rejection> {
    match (request.topic(topic), topic) {
        (Some(topic), _) => may_write(request, Resource::Topic(&topic.name)).map(|()| topic),
        (None, TopicRef::Id(_)) => {
            Err(Rejection::of_request(ResponseError::UnknownTopicId, "unknown topic id"))
        }
        (None, TopicRef::Name(name)) => {
            // A client without the right must not learn whether the topic exists.
            may_write(request, Resource::Topic(name))?;
            Err(Rejection::of_request(ResponseError::UnknownTopicOrPartition, "unknown topic"))
        }
    }
}

fn may_write(request: &ParsedRequest<'_>, resource: Resource<'_>) -> Result<(), Rejection> {
    request.access.require(Operation::Write, resource).map_err(|e| Rejection::of_request(e.code, e.message))
}

/// Checks a batch and its partition. `verification` has the coordinator's result, if the batch is transactional.
pub fn check_batch(
    request: &ParsedRequest<'_>,
    topic: &TopicImage,
    batch: &ProducedBatch<'_>,
    verification: impl FnOnce() -> Result<Verified, Rejection>,
) -> Result<Checked, Rejection> {
    let partition = writable_partition(request, topic, batch.partition)?;
    let body = request.body.slice_ref(batch.records);
    let limits = limits_of(&topic.config, request.now_ms);

    let rejected = |error: BatchError| match error {
        // For versions without zstd, Kafka checks the compression of a request before it accesses the log.
        BatchError::Compression(_) if request.version < ZSTD_FROM => {
            Rejection::of_request(error.response_error(), error.to_string())
        }
        _ => Rejection::of_batch(&*partition, error, &body, &limits),
    };
    let mut summary = check_produced(&body, &limits).map_err(rejected)?;
    if summary.compression == Compression::Zstd && request.version < ZSTD_FROM {
        let why = format!("zstd needs Produce version {ZSTD_FROM} or later");
        return Err(Rejection::of_request(ResponseError::UnsupportedCompressionType, why));
    }

    if summary.header.is_transactional() {
        summary.verified = verification()?;
    }

    let refused_batches = &request.broker.refused_batches;
    if !refused_batches.is_empty() {
        refused_batches
            .check(batch, steady_ms(), || partition.knows_producer(summary.header.producer_id))
            .map_err(|e| Rejection::of_log(&*partition, e.response_error(), e.to_string()))?;
    }
    Ok(Checked { partition, summary, limits, body, memory: None })
}

fn writable_partition(
    request: &ParsedRequest<'_>,
    topic: &TopicImage,
    index: i32,
) -> Result<Arc<dyn PartitionHandle>, Rejection> {
    let led = request.broker.led_partition(topic, index);
    if led.as_ref().is_err_and(|e| *e == ResponseError::UnknownTopicOrPartition) {
        let why = format!("topic {} has no partition {index}", topic.name);
        return Err(Rejection::of_request(ResponseError::UnknownTopicOrPartition, why));
    }
    if !(-1..=1).contains(&request.acks) {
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
    let partition = led.log().map_err(|e| match e {
        ResponseError::KafkaStorageError => {
            Rejection::of_request(e, "the partition is fenced, because it may have lost records")
        }
        _ => Rejection::of_request(e, "the partition is not open on this broker"),
    })?;

    if request.acks == -1 && led.in_sync_replicas < led.min_in_sync {
        let in_sync = led.in_sync_replicas;
        let needed = led.min_in_sync;
        let why = format!(
            "the partition has {in_sync} in-sync replicas, but min.insync.replicas requires {needed}"
        );
        return Err(Rejection::of_log(&*partition, ResponseError::NotEnoughReplicas, why));
    }
    Ok(partition)
}

fn limits_of(config: &TopicConfig, now_ms: i64) -> BatchLimits {
    BatchLimits {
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
    }
}
