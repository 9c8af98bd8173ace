//! Producer ids are allocated to brokers in blocks, so that most requests need no metadata write.

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, ProducerId};
use chronik_logic_data::log::LINKED_PRODUCER_IDS;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::recovery::{SKIPPED_OFFSETS, SKIPPED_PRODUCER_IDS};
use crate::ControllerError;

/// Producer ids in a block, as in Kafka.
pub const PRODUCER_ID_BLOCK: i64 = 1000;

/// Moves the ids to a range that depends on the cluster. A producer that survives a failover keeps its id from the
/// source, and its records would be taken for duplicates if a new producer had the same one.
pub(crate) fn move_to_own_range(image: &MetadataImage) -> Option<MetadataRecord> {
    // All stay below 2^53, which JavaScript's numbers can hold.
    let range = i64::from(crc32c::crc32c(image.cluster_id().as_bytes()) >> 16);
    let next_producer_id = ProducerId(LINKED_PRODUCER_IDS.0 + (range << 36));
    let broker_id = BrokerId(-1);
    let broker_epoch = BrokerEpoch(-1);
    (image.next_producer_id() < next_producer_id).then_some(MetadataRecord::ProducerIds {
        broker_id,
        broker_epoch,
        next_producer_id,
    })
}

/// Lower ids were given out before `chronik quorum recover`. Partitions may know higher epochs for them than their
/// coordinators do.
pub fn first_reliable_producer_id(image: &MetadataImage) -> ProducerId {
    simulated_bug!(RecoveredProducerIdsKept => return ProducerId(0));
    // The first link skips ids, too, but no offsets.
    let is_recovered = image.offset() >= SKIPPED_OFFSETS;
    ProducerId(if is_recovered { image.next_producer_id().0 - SKIPPED_PRODUCER_IDS } else { 0 })
}

/// Producer ids that belong to one broker: `first`, and `count` of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdBlock {
    pub first: ProducerId,
    pub count: i64,
}

/// Allocates the next block to a broker.
pub fn allocate_producer_ids(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<(Vec<MetadataRecord>, ProducerIdBlock), ControllerError> {
    crate::brokers::check_epoch(image, broker_id, broker_epoch)?;
    let first = image.next_producer_id();
    let Some(next) = first.0.checked_add(PRODUCER_ID_BLOCK) else {
        return Err(ControllerError::new(
            ResponseError::UnknownServerError,
            "Exhausted all producerIds as the next block's end producerId has exceeded the int64 type limit",
        ));
    };
    let record = MetadataRecord::ProducerIds { broker_id, broker_epoch, next_producer_id: ProducerId(next) };
    Ok((vec![record], ProducerIdBlock { first, count: PRODUCER_ID_BLOCK }))
}
