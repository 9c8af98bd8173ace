//! ElectLeaders (43): elects the preferred replica or any other as leader (KIP-183, KIP-460).

use chronik_logic_controller::{ControllerError, Elected, ElectionType, elect_leaders};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::ElectLeaders, min: 0, max: 2, serve: crate::api::Serve::Controller(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ElectLeadersRequest>()?;
    let broker = request.broker.clone();
    let version = request.head.version;

    request.later(async move {
        // `None` stands for all partitions.
        let requested: Option<Vec<(String, Vec<i32>)>> = body.topic_partitions.map(|topics| {
            topics.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions)).collect()
        });
        let elected = match admit(&access, body.election_type) {
            Ok(election) => {
                let requested = requested.clone();
                broker
                    .change(body.timeout_ms, move |image| {
                        elect_leaders(image, election, requested.as_deref())
                    })
                    .await
            }
            Err(e) => Err(e),
        };

        let (error_code, results) = match elected {
            Ok(results) => (0, results),
            Err(e) => (e.code.code(), all_failed(requested.as_deref().unwrap_or_default(), &e)),
        };
        broker.metrics.error(API.key as i16, error_code);
        // Version 0 has no top-level error.
        let error_code = if version == 0 { 0 } else { error_code };
        ElectLeadersResponse::default()
            .with_error_code(error_code)
            .with_replica_election_results(partition_results(&broker, results))
    })
}

/// Checks the client's right, and returns the type of the election.
fn admit(access: &Access, election_type: i8) -> Result<ElectionType, ControllerError> {
    access.require(Operation::Alter, Resource::Cluster)?;
    ElectionType::from_wire(election_type).ok_or_else(|| {
        ControllerError::new(ResponseError::InvalidRequest, format!("Unknown election type {election_type}"))
    })
}

fn all_failed(requested: &[(String, Vec<i32>)], why: &ControllerError) -> Elected {
    let rejected = |(topic, partitions): &(String, Vec<i32>)| {
        (topic.clone(), partitions.iter().map(|p| (*p, Err(why.clone()))).collect())
    };
    requested.iter().map(rejected).collect()
}

fn partition_results(broker: &Broker, results: Elected) -> Vec<ReplicaElectionResult> {
    let to_response = |(partition, result): (i32, Result<(), ControllerError>)| {
        let (code, message) = broker.error_fields(API.key, result);
        PartitionResult::default()
            .with_partition_id(partition)
            .with_error_code(code)
            .with_error_message(message)
    };
    let topics = results.into_iter().map(|(topic, partitions)| {
        ReplicaElectionResult::default()
            .with_topic(TopicName(text(topic)))
            .with_partition_result(partitions.into_iter().map(to_response).collect())
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::elect_leaders_request::TopicPartitions;

    use super::*;
    use crate::api::testing::Fixture;

    fn ask(topic: &str, partitions: &[i32]) -> ElectLeadersRequest {
        let topic = TopicPartitions::default()
            .with_topic(TopicName(text(topic)))
            .with_partitions(partitions.to_vec());
        ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic]))
    }

    #[tokio::test]
    async fn the_preferred_leader_needs_no_election_in_every_version() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        for version in 0..=2 {
            let response: ElectLeadersResponse = fixture.call(version, &ask("a", &[0, 7])).await;
            let [topic] = &response.replica_election_results[..] else { panic!("{response:?}") };
            let codes: Vec<i16> = topic.partition_result.iter().map(|p| p.error_code).collect();
            assert_eq!((response.error_code, codes), (0, vec![84, 3]), "version {version}");
            // A request for all partitions omits those that need no election.
            let all = ElectLeadersRequest::default().with_topic_partitions(None);
            let response: ElectLeadersResponse = fixture.call(version, &all).await;
            let [topic] = &response.replica_election_results[..] else { panic!("{response:?}") };
            assert_eq!((response.error_code, topic.partition_result.len()), (0, 0));
        }
    }

    #[tokio::test]
    async fn unknown_election_types_are_rejected() {
        let fixture = Fixture::new().await;
        let response: ElectLeadersResponse = fixture.call(2, &ask("a", &[0]).with_election_type(5)).await;
        let partition = &response.replica_election_results[0].partition_result[0];
        assert_eq!((response.error_code, partition.error_code), (42, 42));
        assert_eq!(partition.error_message.as_deref(), Some("Unknown election type 5"));
    }
}
