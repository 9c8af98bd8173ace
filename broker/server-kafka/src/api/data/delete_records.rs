//! DeleteRecords (21): deletes all records before an offset (KIP-107), and responds when all in-sync
//! replicas have flushed the new start.

use std::time::Duration;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::partition::DeleteRefused;
use chronik_store_disk::partition::waiting::{Confirmation, Unconfirmed};
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, TopicName};
use tokio::time::Instant;

use crate::api::access::{Access, Operation, Resource};
use crate::api::by_topic::group_by_topic;
use crate::api::{Api, ApiKey, Close, Reply, Request};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::DeleteRecords, min: 0, max: 2, serve: crate::api::Serve::Call(serve) };

/// The minimum timeout for the flush.
const FLUSH_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// In a request: delete all acknowledged records.
const HIGH_WATERMARK: Offset = -1;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DeleteRecordsRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let image = broker.metadata.image();
        // Kafka only writes to the page cache, so it succeeds even with a very short timeout. Chronik has to
        // flush.
        let timeout =
            Duration::from_millis(u64::try_from(body.timeout_ms).unwrap_or(0)).max(FLUSH_TIMEOUT_MIN);
        let until = Instant::now() + timeout;

        let mut deletions = prepare_all(&broker, &access, &image, &body);
        // All deletions start before the first is waited for, so that they share a flush.
        let all = deletions.iter_mut().flat_map(|(_, partitions)| partitions);
        let starts: Vec<_> = all.map(|(_, prepared)| start(prepared, until)).collect();
        join_all(starts).await;

        let mut topics = Vec::with_capacity(deletions.len());
        for (name, deletions) in deletions {
            let mut partitions = Vec::with_capacity(deletions.len());
            for (index, prepared) in deletions {
                let log_start = match prepared {
                    Ok(deletion) => deletion.finish(until).await,
                    Err(e) => Err(e),
                };
                partitions.push(result(&broker, index, log_start));
            }
            topics.push(DeleteRecordsTopicResult::default().with_name(name).with_partitions(partitions));
        }
        DeleteRecordsResponse::default().with_topics(topics)
    })
}

/// A partition's deletion, or why it has failed.
type Prepared = Result<Deletion, ResponseError>;

/// Checks the requested partitions, and returns their deletions by topic and index.
fn prepare_all(
    broker: &Broker,
    access: &Access,
    image: &MetadataImage,
    body: &DeleteRecordsRequest,
) -> Vec<(TopicName, Vec<(i32, Prepared)>)> {
    let entries = body
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|p| (topic.name.clone(), p.partition_index, p.offset)));

    let mut deletions = Vec::new();
    for (topic, partitions) in group_by_topic(entries) {
        let admitted = access.check(Operation::Delete, Resource::Topic(&topic));
        let prepared = partitions.into_iter().map(|(index, offset)| {
            (index, admitted.and_then(|()| prepare(broker, image, &topic, index, offset)))
        });
        let prepared = prepared.collect();
        deletions.push((topic, prepared));
    }
    deletions
}

/// A partition's part of the response. An error is counted.
fn result(
    broker: &Broker,
    index: i32,
    log_start: Result<Offset, ResponseError>,
) -> DeleteRecordsPartitionResult {
    let result = DeleteRecordsPartitionResult::default().with_partition_index(index);
    match log_start {
        Ok(offset) => result.with_low_watermark(offset),
        Err(e) => {
            broker.metrics.error(API.key as i16, e.code());
            result.with_low_watermark(-1).with_error_code(e.code())
        }
    }
}

/// Starts a deletion, and replaces it by its error if that fails.
async fn start(result: &mut Prepared, until: Instant) {
    if let Ok(deletion) = result
        && let Err(e) = deletion.start(until).await
    {
        *result = Err(e);
    }
}

/// A deletion that may not be committed yet.
struct Deletion {
    partition: std::sync::Arc<dyn PartitionHandle>,
    offset: Offset,
    /// The commit that is awaited: first the commit of the records, if they were acknowledged early, then the commit of
    /// the deletion.
    committed: Option<Confirmation>,
}

impl Deletion {
    async fn wait(&mut self, until: Instant) -> Result<(), ResponseError> {
        let Some(committed) = self.committed.take() else { return Ok(()) };
        let ended = tokio::time::timeout_at(until, committed).await;
        ended.unwrap_or(Err(Unconfirmed::TimedOut)).map_err(Unconfirmed::response_error)
    }

    async fn start(&mut self, until: Instant) -> Result<(), ResponseError> {
        self.wait(until).await?;
        let in_tier = tokio::time::timeout_at(until, self.partition.delete_in_tier(self.offset));
        let in_tier = in_tier.await.map_err(|_| ResponseError::RequestTimedOut)?;
        self.committed =
            in_tier.and_then(|()| self.partition.delete_before(self.offset)).map_err(|e| match e {
                DeleteRefused::OutOfRange => ResponseError::OffsetOutOfRange,
                DeleteRefused::NotServed => ResponseError::NotLeaderOrFollower,
                DeleteRefused::Storage(_) => ResponseError::KafkaStorageError,
            })?;
        Ok(())
    }

    /// Waits until the deletion is committed, and returns the log's new start.
    async fn finish(mut self, until: Instant) -> Result<Offset, ResponseError> {
        self.wait(until).await?;
        Ok(self.partition.committed_start().max(self.offset))
    }
}

fn prepare(
    broker: &Broker,
    image: &MetadataImage,
    topic: &str,
    index: i32,
    offset: Offset,
) -> Result<Deletion, ResponseError> {
    let topic = image.topic(topic).ok_or(ResponseError::UnknownTopicOrPartition)?;
    if topic.is_internal {
        return Err(ResponseError::InvalidTopicException);
    }

    let led = broker.led_partition(topic, index)?;
    let cleanup = &topic.config.cleanup;
    let is_only_compacted = cleanup.compact && !cleanup.delete;
    if is_only_compacted || topic.active_link().is_some() {
        return Err(ResponseError::PolicyViolation);
    }

    let partition = led.log()?;
    let offset = match offset {
        HIGH_WATERMARK => partition.offsets().acknowledged,
        offset => offset,
    };
    Ok(Deletion { committed: partition.until_committed(offset), partition, offset })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};

    use super::*;
    use crate::api::testing::Fixture;

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = Fixture::with(&[("log.cleanup.policy", "compact")]).await;
        fixture.create_topic("keyed", 1).await;
        for version in API.min..=API.max {
            let topic = |name: &str, partition| {
                let partition =
                    DeleteRecordsPartition::default().with_partition_index(partition).with_offset(-1);
                DeleteRecordsTopic::default()
                    .with_name(kafka_protocol::messages::TopicName(crate::api::text(name)))
                    .with_partitions(vec![partition])
            };
            let request = DeleteRecordsRequest::default().with_timeout_ms(1000).with_topics(vec![
                topic("none", 0),
                topic("t", 7),
                topic("keyed", 0),
            ]);
            let response: DeleteRecordsResponse = fixture.call(version, &request).await;
            let codes: Vec<(i16, i64)> = response
                .topics
                .iter()
                .flat_map(|t| t.partitions.iter().map(|p| (p.error_code, p.low_watermark)))
                .collect();
            assert_eq!(codes, [(3, -1), (3, -1), (44, -1)], "version {version}");
        }
    }
}
