//! OffsetForLeaderEpoch (23): returns the end offset of a leader epoch, so that a consumer can detect that
//! its log was truncated (KIP-101, KIP-320).

use chronik_base_protocol::ids::LeaderEpoch;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TopicName};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::OffsetForLeaderEpoch, min: 2, max: 4, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (mut body, access) = request.open::<OffsetForLeaderEpochRequest>()?;
    let broker = &request.broker;
    let image = broker.metadata.image();

    // With the right of a broker, no rights on topics are needed.
    let is_broker = access.allows(Operation::ClusterAction, Resource::Cluster);
    // As in Kafka, denied topics come last.
    body.topics
        .sort_by_cached_key(|t| !is_broker && !access.allows(Operation::Describe, Resource::Topic(&t.topic)));

    let topics = body.topics.into_iter().map(|requested| {
        let admitted = if is_broker {
            Ok(())
        } else {
            access.check(Operation::Describe, Resource::Topic(&requested.topic))
        };
        let partitions = requested.partitions.iter().map(|partition| {
            let answer = EpochEndOffset::default().with_partition(partition.partition);
            match admitted.and_then(|()| end_of(broker, &image, &requested.topic, partition)) {
                // An unknown epoch: Kafka returns -1 and -1, which are the defaults of the fields.
                Ok(None) => answer,
                Ok(Some((epoch, end))) => answer.with_leader_epoch(epoch.0).with_end_offset(end),
                Err(error) => {
                    broker.metrics.error(API.key as i16, error.code());
                    answer.with_error_code(error.code())
                }
            }
        });
        let partitions = partitions.collect();
        OffsetForLeaderTopicResult::default().with_topic(requested.topic).with_partitions(partitions)
    });
    let response = OffsetForLeaderEpochResponse::default().with_topics(topics.collect());
    request.reply(&response)
}

fn end_of(
    broker: &Broker,
    image: &MetadataImage,
    topic: &TopicName,
    requested: &OffsetForLeaderPartition,
) -> Result<Option<(LeaderEpoch, i64)>, ResponseError> {
    let topic = image.topic(topic).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let led = broker.led_partition(topic, requested.partition)?;
    led.check_leader_epoch(requested.current_leader_epoch)?;
    Ok(led.log()?.end_offset_for_epoch(LeaderEpoch(requested.leader_epoch)))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;
    use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderTopic;

    use super::*;
    use crate::api::testing::Fixture;
    use crate::api::text;

    async fn ask(fixture: &Fixture, version: i16, topic: &str, current: i32, epoch: i32) -> (i16, i32, i64) {
        let partition =
            OffsetForLeaderPartition::default().with_current_leader_epoch(current).with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(TopicName(text(topic)))
            .with_partitions(vec![partition]);
        // Version 2 has no field for the replica id.
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(BrokerId(if version >= 3 { -1 } else { -2 }))
            .with_topics(vec![topic]);
        let response: OffsetForLeaderEpochResponse = fixture.call(version, &request).await;
        let answer = &response.topics[0].partitions[0];
        (answer.error_code, answer.leader_epoch, answer.end_offset)
    }

    #[tokio::test]
    async fn an_epochs_end_in_every_version() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let log = fixture.log("a", 0);
        log.append(10, 1000);
        log.commit(10);
        for version in 2..=4 {
            assert_eq!(ask(&fixture, version, "a", -1, 0).await, (0, 0, 10), "{version}");
            assert_eq!(ask(&fixture, version, "a", 0, 0).await, (0, 0, 10), "{version}");
            assert_eq!(ask(&fixture, version, "a", 9, 0).await, (75, -1, -1), "{version}");
            assert_eq!(ask(&fixture, version, "b", -1, 0).await, (3, -1, -1), "{version}");
        }
    }
}
