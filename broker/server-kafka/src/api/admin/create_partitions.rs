//! CreatePartitions (37): adds partitions to topics.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::{ControllerError, Intent, NewPartitions, create_partitions_within};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse, TopicName};

use super::create_topics::{deduplicate, take_denied};
use crate::api::access::{Operation, Resource};
use crate::api::quota::Mutations;
use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::CreatePartitions, min: 0, max: 3, serve: crate::api::Serve::Controller(serve) };

/// From this version on, clients know THROTTLING_QUOTA_EXCEEDED.
const STRICT_FROM: i16 = 3;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<CreatePartitionsRequest>()?;
    let broker = request.broker.clone();
    let mutations = Mutations::of(&request, STRICT_FROM);
    let quota = mutations.clone();

    request.later(async move {
        let mut topics: Vec<NewPartitions> = body.topics.iter().map(new_partitions).collect();
        let denied = take_denied(
            &mut topics,
            |topic| &topic.name,
            |name| access.require(Operation::Alter, Resource::Topic(name)),
        );

        let names: Vec<String> = topics.iter().map(|t| t.name.clone()).collect();
        let intent = Intent::from_validate_only(body.validate_only);
        let decided = broker
            .change_each(body.timeout_ms, topics, move |image, topics| {
                create_partitions_within(image, topics, intent, &|n| quota.admit(n))
            })
            .await;
        let outcomes = decided.unwrap_or_else(|e| names.into_iter().map(|n| (n, Err(e.clone()))).collect());

        let outcomes = outcomes.into_iter().chain(denied).collect();
        let results = deduplicate(outcomes).map(|(name, outcome)| result(&broker, name, outcome));
        CreatePartitionsResponse::default()
            .with_throttle_time_ms(mutations.throttle_time_ms())
            .with_results(results.collect())
    })
}

/// A topic's part of the response. An error is counted.
fn result(
    broker: &Broker,
    name: String,
    outcome: Result<(), ControllerError>,
) -> CreatePartitionsTopicResult {
    let (code, message) = broker.error_fields(API.key, outcome);
    CreatePartitionsTopicResult::default()
        .with_name(TopicName(text(name)))
        .with_error_code(code)
        .with_error_message(message.filter(|message| !message.is_empty()))
}

fn new_partitions(topic: &CreatePartitionsTopic) -> NewPartitions {
    let assignments = topic
        .assignments
        .as_ref()
        .map(|list| list.iter().map(|a| a.broker_ids.iter().map(|id| BrokerId(id.0)).collect()).collect());
    NewPartitions { name: topic.name.to_string(), count: topic.count, assignments }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::error::ResponseError;

    use super::*;
    use crate::api::testing::Fixture;

    fn ask(topics: &[(&str, i32)]) -> CreatePartitionsRequest {
        let topic = |(name, count): &(&str, i32)| {
            CreatePartitionsTopic::default()
                .with_name(TopicName(text(*name)))
                .with_count(*count)
                .with_assignments(None)
        };
        CreatePartitionsRequest::default()
            .with_topics(topics.iter().map(topic).collect())
            .with_timeout_ms(10_000)
    }

    #[tokio::test]
    async fn topics_grow_in_every_version() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        for version in 0..=3 {
            let count = 2 + i32::from(version);
            let response: CreatePartitionsResponse = fixture.call(version, &ask(&[("a", count)])).await;
            assert_eq!(response.results[0].error_code, 0, "{:?}", response.results[0].error_message);
            assert_eq!(fixture.broker.metadata.image().topic("a").unwrap().partitions.len(), count as usize);
        }
    }

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 2).await;
        for (topics, code) in [
            (&[("a", 2)][..], ResponseError::InvalidPartitions),
            (&[("a", 1)][..], ResponseError::InvalidPartitions),
            (&[("gone", 3)][..], ResponseError::UnknownTopicOrPartition),
            (&[("a", 3), ("a", 4)][..], ResponseError::InvalidRequest),
        ] {
            let response: CreatePartitionsResponse = fixture.call(3, &ask(topics)).await;
            assert!(response.results.iter().all(|r| r.error_code == code.code()), "{topics:?}");
        }
        let only: CreatePartitionsResponse =
            fixture.call(3, &ask(&[("a", 9)]).with_validate_only(true)).await;
        assert_eq!(only.results[0].error_code, 0);
        assert_eq!(fixture.broker.metadata.image().topic("a").unwrap().partitions.len(), 2);
    }
}
