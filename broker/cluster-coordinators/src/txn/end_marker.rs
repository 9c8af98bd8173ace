//! Ends transactions in the partitions that this broker leads, for its own coordinator and for those of other brokers.

use std::sync::Arc;

use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::BrokerId;
use chronik_base_protocol::record_batch::FirstSequence;
use chronik_base_threads::BoxFuture;
use chronik_logic_data::internal_topics::OFFSETS_TOPIC;
use chronik_logic_data::log::EndMarker;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::handle::Logs;
use chronik_store_disk::handle::led::LedPartition;
use kafka_protocol::error::ResponseError;

use crate::group;

/// Resolves when the marker is committed.
pub type Appended = BoxFuture<'static, Result<(), ResponseError>>;

/// Appends markers.
pub struct MarkerLog {
    pub broker_id: BrokerId,
    pub logs: Arc<dyn Logs>,
    pub groups: Arc<group::Coordinator>,
}

impl MarkerLog {
    /// Appends the marker to a partition, at once. `has_own_epoch` says that each transaction of this producer has its own epoch
    /// (KIP-890) and is ended with the next one. The errors are those of WriteTxnMarkers.
    pub fn append(
        &self,
        image: &MetadataImage,
        partition: (&str, i32),
        marker: EndMarker,
        has_own_epoch: bool,
    ) -> Appended {
        let appended = self.try_append(image, partition, marker, has_own_epoch);
        appended.unwrap_or_else(|e| Box::pin(std::future::ready(Err(e))))
    }

    fn try_append(
        &self,
        image: &MetadataImage,
        (topic, partition): (&str, i32),
        marker: EndMarker,
        has_own_epoch: bool,
    ) -> Result<Appended, ResponseError> {
        let topic = image.topic(topic).ok_or(ResponseError::UnknownTopicOrPartition)?;
        let led = LedPartition::find(self.broker_id, &*self.logs, topic, partition)?;
        if marker.producer_id.0 < 0 {
            return Err(ResponseError::InvalidRequest);
        }
        if !led.can_commit() {
            // Each attempt would leave another marker.
            return Err(ResponseError::NotEnoughReplicas);
        }
        let log = led.log()?;

        // A transaction that is ongoing in the marker's own epoch is the next one, so this marker is late. As in Kafka, the
        // highest epoch is an exception, since there is no next one.
        if has_own_epoch
            && marker.producer_epoch.0 < i16::MAX
            && log.verification(marker.producer_id, marker.producer_epoch, FirstSequence::Any).is_none()
        {
            return Err(ResponseError::InvalidProducerEpoch);
        }

        if &*topic.name == OFFSETS_TOPIC {
            // The same step commits or discards the offsets that the producer has sent for groups.
            return Ok(Box::pin(self.groups.write_marker(partition, marker)));
        }
        let durable = log
            .append_own(marker.batch(now_ms()).into(), now_ms())
            .map_err(|rejected| rejected.response_error())?;
        Ok(Box::pin(async move { durable.await.map_err(|why| why.response_error()) }))
    }
}
