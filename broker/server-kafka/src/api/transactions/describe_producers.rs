//! DescribeProducers (61): returns the known producers of a partition, and the start of their transactions
//! (KIP-664). Followers answer too, so that replicas can be compared.

use chronik_logic_controller::check_topic_name;
use chronik_logic_data::log::ActiveProducer;
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse};
use kafka_protocol::protocol::StrBytes;

use crate::api::access::{Access, Operation, Resource};
use crate::api::repeats::Repeats;
use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::DescribeProducers, min: 0, max: 0, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeProducersRequest>()?;
    let broker = &request.broker;
    let image = broker.metadata.image();
    let mut repeats = Repeats::new();
    let topics = body.topics.into_iter().map(|mut topic| {
        // A partition may have thousands of producers.
        topic.partition_indexes.retain(|partition| repeats.is_answered((topic.name.clone(), *partition)));
        let found = find(&access, &image, &topic.name);
        let partitions = topic.partition_indexes.iter().map(|partition| {
            let answer = PartitionResponse::default().with_partition_index(*partition);
            match found.clone().and_then(|topic| producers(broker, topic, *partition)) {
                Ok(known) => answer.with_active_producers(known.iter().map(state).collect()),
                Err((error, why)) => {
                    broker.metrics.error(API.key as i16, error.code());
                    answer.with_error_code(error.code()).with_error_message(why)
                }
            }
        });
        let partitions = partitions.collect();
        TopicResponse::default().with_name(topic.name).with_partitions(partitions)
    });
    let response = DescribeProducersResponse::default().with_topics(topics.collect());
    request.reply(&response)
}

/// An error and its message.
type Failure = (ResponseError, Option<StrBytes>);

fn find<'a>(access: &Access, image: &'a MetadataImage, topic: &str) -> Result<&'a TopicImage, Failure> {
    check_topic_name(topic).map_err(|e| (ResponseError::InvalidTopicException, Some(text(e.message))))?;
    access.require(Operation::Read, Resource::Topic(topic)).map_err(|e| (e.code, Some(text(e.message))))?;
    let why = "This server does not host this topic-partition.";
    image
        .topic(topic)
        .map(|found| &**found)
        .ok_or((ResponseError::UnknownTopicOrPartition, Some(StrBytes::from_static_str(why))))
}

fn producers(broker: &Broker, topic: &TopicImage, partition: i32) -> Result<Vec<ActiveProducer>, Failure> {
    // As in Kafka, errors of the partition have no message.
    let log = broker.local_replica(topic, partition).and_then(|replica| replica.log());
    Ok(log.map_err(|e| (e, None))?.producers())
}

fn state(producer: &ActiveProducer) -> ProducerState {
    ProducerState::default()
        .with_producer_id(producer.id.0.into())
        .with_producer_epoch(i32::from(producer.epoch.0))
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(producer.last_timestamp_ms)
        .with_coordinator_epoch(producer.coordinator_epoch)
        .with_current_txn_start_offset(producer.transaction_start.unwrap_or(-1))
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::messages::describe_producers_request::TopicRequest;

    use super::*;
    use crate::api::testing::Fixture;
    use crate::api::text;

    #[tokio::test]
    async fn producers_and_errors() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let known = |id, transaction_start| ActiveProducer {
            id: ProducerId(id),
            epoch: ProducerEpoch(2),
            last_sequence: 41,
            last_timestamp_ms: 1000,
            coordinator_epoch: 5,
            transaction_start,
        };
        fixture.log("a", 0).set_producers(vec![known(7, Some(30)), known(8, None)]);
        let ask = |topic: &str| {
            let name = TopicName(text(topic));
            TopicRequest::default().with_name(name).with_partition_indexes(vec![0, 1])
        };
        let request =
            DescribeProducersRequest::default().with_topics(vec![ask("a"), ask("gone"), ask("a b")]);
        let response: DescribeProducersResponse = fixture.call(0, &request).await;
        let codes: Vec<Vec<i16>> = response
            .topics
            .iter()
            .map(|topic| topic.partitions.iter().map(|p| p.error_code).collect())
            .collect();
        assert_eq!(codes, [[0, 3], [3, 3], [17, 17]]);
        let facts = |p: &ProducerState| {
            let sequences = (p.producer_id.0, p.producer_epoch, p.last_sequence, p.last_timestamp);
            (sequences, p.coordinator_epoch, p.current_txn_start_offset)
        };
        let producers: Vec<_> = response.topics[0].partitions[0].active_producers.iter().map(facts).collect();
        assert_eq!(producers, [((7, 2, 41, 1000), 5, 30), ((8, 2, 41, 1000), 5, -1)]);
    }
}
