//! WriteTxnMarkers (27): writes a transaction's end markers to partitions that this broker leads, for its
//! coordinator.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use chronik_cluster_coordinators::txn::end_marker::Appended;
use chronik_logic_data::log::EndMarker;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{TopicName, WriteTxnMarkersRequest, WriteTxnMarkersResponse};

use crate::api::access::{Operation, Resource};
use crate::api::by_topic::group_by_topic;
use crate::api::{Api, ApiKey, Close, Reply, Request};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::WriteTxnMarkers, min: 1, max: 2, serve: crate::api::Serve::Call(serve) };

/// From this `transaction.version` on, each transaction has its own epoch (KIP-890).
const OWN_EPOCHS: i8 = 2;

/// A marker that was appended to a partition, or failed.
struct Written {
    topic: TopicName,
    partition: i32,
    appended: Appended,
}

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<WriteTxnMarkersRequest>()?;
    // Alter suffices, because administrators abort hanging transactions with this API (KIP-1037).
    let admitted = if access.allows(Operation::Alter, Resource::Cluster) {
        Ok(())
    } else {
        access.check(Operation::ClusterAction, Resource::Cluster)
    };

    let broker = request.broker.clone();
    request.later(async move {
        let image = broker.metadata.image();
        // All markers are appended before the first wait, so that they share a flush.
        let mut written: BTreeMap<ProducerId, Vec<Written>> = BTreeMap::new();
        for marker in body.markers {
            // The markers of a producer share one result.
            let producer_id = ProducerId(marker.producer_id.0);
            let write = write(&broker, admitted, &image, marker);
            written.entry(producer_id).or_default().extend(write);
        }

        let mut markers = Vec::with_capacity(written.len());
        for (producer_id, partitions) in written.into_iter().filter(|(_, written)| !written.is_empty()) {
            markers.push(result(&broker, producer_id, partitions).await);
        }
        WriteTxnMarkersResponse::default().with_markers(markers)
    })
}

/// Waits for the markers of one producer, and returns its part of the response. Errors are counted.
async fn result(broker: &Broker, producer_id: ProducerId, written: Vec<Written>) -> WritableTxnMarkerResult {
    let mut outcomes = Vec::with_capacity(written.len());
    for Written { topic, partition, appended } in written {
        let code = appended.await.map_or_else(|e| e.code(), |()| 0);
        broker.metrics.error(API.key as i16, code);
        outcomes.push((topic, partition, code));
    }

    let topics = group_by_topic(outcomes).into_iter().map(|(name, codes)| {
        let partitions = codes.into_iter().map(|(partition, code)| {
            WritableTxnMarkerPartitionResult::default().with_partition_index(partition).with_error_code(code)
        });
        WritableTxnMarkerTopicResult::default().with_name(name).with_partitions(partitions.collect())
    });
    WritableTxnMarkerResult::default().with_producer_id(producer_id.0.into()).with_topics(topics.collect())
}

/// Appends a marker to each of its partitions, once, and does not wait.
fn write(
    broker: &Broker,
    admitted: Result<(), ResponseError>,
    image: &MetadataImage,
    requested: WritableTxnMarker,
) -> Vec<Written> {
    let marker = EndMarker {
        producer_id: ProducerId(requested.producer_id.0),
        producer_epoch: ProducerEpoch(requested.producer_epoch),
        coordinator_epoch: requested.coordinator_epoch,
        commit: requested.transaction_result,
    };
    let has_own_epoch = requested.transaction_version >= OWN_EPOCHS;
    let entries = requested.topics.iter().flat_map(|topic| {
        topic.partition_indexes.iter().map(|partition| (topic.name.clone(), *partition, ()))
    });

    let mut written = Vec::new();
    for (topic, partitions) in group_by_topic(entries) {
        for (partition, ()) in partitions {
            let appended: Appended = match admitted {
                Ok(()) => broker.txn.markers().append(image, (&topic, partition), marker, has_own_epoch),
                Err(e) => Box::pin(std::future::ready(Err(e))),
            };
            written.push(Written { topic: topic.clone(), partition, appended });
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use chronik_base_protocol::record_batch::{BatchBuilder, BatchHeader};
    use chronik_logic_data::log::FirstBatch;
    use chronik_store_disk::handle::PartitionHandle;
    use kafka_protocol::error::ResponseError;
    use kafka_protocol::messages::WriteTxnMarkersRequest;
    use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarkerTopic;

    use super::*;
    use crate::api::testing::{Fixture, decode};
    use crate::api::{Frame, text};

    fn marker(producer: i64, commit: bool, topic: &str, partitions: Vec<i32>) -> WritableTxnMarker {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partition_indexes(partitions);
        WritableTxnMarker::default()
            .with_producer_id(producer.into())
            .with_producer_epoch(3)
            .with_coordinator_epoch(9)
            .with_transaction_result(commit)
            .with_topics(vec![topic])
    }

    /// The partitions and error codes, by marker and topic.
    async fn codes(fixture: &Fixture, markers: Vec<WritableTxnMarker>) -> Vec<Vec<Vec<(i32, i16)>>> {
        let request = WriteTxnMarkersRequest::default().with_markers(markers);
        let response: WriteTxnMarkersResponse = fixture.call(1, &request).await;
        let of = |topic: &WritableTxnMarkerTopicResult| {
            topic.partitions.iter().map(|p| (p.partition_index, p.error_code)).collect()
        };
        response.markers.iter().map(|marker| marker.topics.iter().map(of).collect()).collect()
    }

    /// Writes a marker to partition 0 of "a" with version 2 of the request. Returns its error.
    async fn code_of(fixture: &Fixture, epoch: i16, transaction_version: i8) -> i16 {
        let mut body = BytesMut::new();
        body.put_u8(2);
        body.put_i64(7);
        body.put_i16(epoch);
        // It commits one partition of one topic.
        body.put_slice(b"\x01\x02\x02a\x02\0\0\0\0\0");
        body.put_i32(9);
        body.put_i8(transaction_version);
        body.put_slice(&[0, 0]);
        let frame = fixture.call_raw(API.key as i16, 2, body.freeze()).await.unwrap();
        let response: WriteTxnMarkersResponse = decode(&Frame { pieces: vec![frame.into()] }, 2);
        response.markers[0].topics[0].partitions[0].error_code
    }

    #[tokio::test]
    async fn a_late_marker_does_not_end_the_next_transaction() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let begin = |epoch| {
            let batch = BatchBuilder::new().producer(ProducerId(7), ProducerEpoch(epoch), -1).transactional();
            let batch = batch.record(0, None, Some(b"first")).build();
            PartitionHandle::append_own(&*fixture.log("a", 0), batch.into(), 0).unwrap()
        };
        begin(3);
        let late = ResponseError::InvalidProducerEpoch.code();
        assert_eq!(code_of(&fixture, 3, 2).await, late, "of the transaction before");
        assert_eq!(code_of(&fixture, 4, 2).await, 0);
        assert_eq!(code_of(&fixture, 4, 2).await, 0, "sent again");
        begin(4);
        assert_eq!(code_of(&fixture, 4, 1).await, 0, "older transactions end in their own epoch");
    }

    #[tokio::test]
    async fn each_partition_gets_its_marker_or_an_error() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 2).await;
        let markers = vec![marker(7, true, "a", vec![0, 1, 2]), marker(8, false, "gone", vec![0])];
        let results = codes(&fixture, markers).await;
        assert_eq!(results, [vec![vec![(0, 0), (1, 0), (2, 3)]], vec![vec![(0, 3)]]]);
        for partition in 0..2 {
            let log = fixture.log("a", partition);
            assert_eq!(log.offsets().high_watermark, 1);
            let read = log.read(0, 1, 1000, FirstBatch::Always).await.unwrap().pieces.concat();
            let found = EndMarker::of(&BatchHeader::parse(&read).unwrap(), &read);
            let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(3));
            let written = EndMarker { producer_id, producer_epoch, coordinator_epoch: 9, commit: true };
            assert_eq!(found, Some(written));
        }
        let twice = vec![marker(7, true, "a", vec![0, 0]), marker(7, true, "a", vec![1, 0])];
        assert_eq!(codes(&fixture, twice).await, [[[(0, 0), (1, 0)]]], "one result for each producer");
        assert_eq!(fixture.log("a", 0).offsets().high_watermark, 3, "each marker once");
        assert_eq!(codes(&fixture, vec![marker(7, true, "a", vec![])]).await.len(), 0);
        assert_eq!(codes(&fixture, vec![marker(-1, true, "a", vec![0])]).await, [[[(0, 42)]]]);
        fixture.log("a", 0).refuse_appends(true);
        let results = codes(&fixture, vec![marker(7, true, "a", vec![0, 1])]).await;
        assert_eq!(results, [[[(0, 56), (1, 0)]]]);
    }
}
