//! AlterPartitionReassignments (45): moves partitions to other brokers (KIP-455).

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::{Reassign, reassign};
use chronik_logic_data::balance::PLANNED_TAG;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
use kafka_protocol::protocol::StrBytes;

use super::alter_configs::CHANGE_MS;
use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api = Api {
    key: ApiKey::AlterPartitionReassignments,
    min: 0,
    max: 1,
    serve: crate::api::Serve::Controller(serve),
};

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<AlterPartitionReassignmentsRequest>()?;
    if let Err(e) = access.require(Operation::Alter, Resource::Cluster) {
        let (code, message) = request.broker.error_fields(API.key, Err(e));
        let topics = topics(body, std::iter::repeat((code, message.clone())));
        let response = AlterPartitionReassignmentsResponse::default().with_responses(topics);
        return request.reply(&response.with_error_code(code).with_error_message(message));
    }
    if body.topics.is_empty() {
        // Kafka's response to an empty request has an empty message instead of null.
        let nothing = AlterPartitionReassignmentsResponse::default();
        return request.reply(&nothing.with_error_message(Some(text(""))));
    }

    let requested = reassignments(&body);
    let broker = request.broker.clone();
    request.later(async move {
        // Version 0 has no such field, and allows a change.
        let factor_may_change = body.allow_replication_factor_change;
        let decided =
            broker.change(CHANGE_MS, move |image| reassign(image, &requested, factor_may_change)).await;

        let response = AlterPartitionReassignmentsResponse::default()
            .with_allow_replication_factor_change(factor_may_change);
        match decided {
            Ok(results) => {
                let results = results.into_iter().map(|result| broker.error_fields(API.key, result));
                response.with_error_message(None).with_responses(topics(body, results))
            }
            Err(e) => {
                let (code, message) = broker.error_fields(API.key, Err(e));
                response.with_error_code(code).with_error_message(message)
            }
        }
    })
}

/// One for each partition of the request, in order.
fn reassignments(body: &AlterPartitionReassignmentsRequest) -> Vec<Reassign> {
    let is_planned = body.unknown_tagged_fields.contains_key(&PLANNED_TAG);
    let requested = body.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| Reassign {
            is_planned,
            topic: topic.name.to_string(),
            partition: partition.partition_index,
            target: partition.replicas.as_ref().map(|ids| ids.iter().map(|id| BrokerId(id.0)).collect()),
        })
    });
    requested.collect()
}

/// `results` has an error code and a message for each partition of the request.
fn topics(
    body: AlterPartitionReassignmentsRequest,
    mut results: impl Iterator<Item = (i16, Option<StrBytes>)>,
) -> Vec<ReassignableTopicResponse> {
    let topics = body.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results).map(|(partition, (code, message))| {
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
                .with_error_message(message)
        });
        ReassignableTopicResponse::default().with_partitions(partitions.collect()).with_name(topic.name)
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::alter_partition_reassignments_request::{
        ReassignablePartition, ReassignableTopic,
    };
    use kafka_protocol::messages::{BrokerId as WireId, TopicName};

    use super::*;
    use crate::api::testing::Fixture;

    fn ask(replicas: Option<&[i32]>) -> AlterPartitionReassignmentsRequest {
        let replicas = replicas.map(|ids| ids.iter().map(|id| WireId(*id)).collect());
        let partition = ReassignablePartition::default().with_replicas(replicas);
        let topic =
            ReassignableTopic::default().with_name(TopicName(text("a"))).with_partitions(vec![partition]);
        AlterPartitionReassignmentsRequest::default().with_topics(vec![topic])
    }

    #[tokio::test]
    async fn requests_are_validated_in_every_version() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let cases: [(Option<&[i32]>, i16); 4] =
            [(Some(&[1]), 0), (None, 85), (Some(&[9]), 39), (Some(&[]), 39)];
        for version in 0..=1 {
            for (replicas, code) in cases {
                let response: AlterPartitionReassignmentsResponse =
                    fixture.call(version, &ask(replicas)).await;
                let result = &response.responses[0].partitions[0];
                assert_eq!((response.error_code, result.error_code), (0, code), "{replicas:?}");
                assert_eq!(result.error_message.is_some(), code != 0);
                assert_eq!((response.error_message, response.allow_replication_factor_change), (None, true));
            }
            let nothing = AlterPartitionReassignmentsRequest::default();
            let response: AlterPartitionReassignmentsResponse = fixture.call(version, &nothing).await;
            assert_eq!(response.error_message.as_deref(), Some(""));
        }
    }
}
