//! DescribeQuorum (55): returns the metadata quorum's leader, voters and observers, with their offsets
//! (KIP-595, KIP-836).

use chronik_base_clock::now_ms;
use chronik_cluster_peer::PEER_LISTENER;
use chronik_cluster_quorum::{QuorumState, ReplicaLog};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_quorum_request::TopicData as RequestedTopic;
use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{BrokerId, DescribeQuorumRequest, DescribeQuorumResponse, TopicName};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::DescribeQuorum, min: 0, max: 2, serve: crate::api::Serve::Controller(serve) };

/// The name of the metadata log in requests. In Chronik it is not a topic.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// From this version on, the response contains the voters' directory ids and addresses.
const IDENTITIES_FROM: i16 = 2;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeQuorumRequest>()?;
    if let Err(e) = access.require(Operation::Describe, Resource::Cluster) {
        let (code, message) = request.broker.error_fields(API.key, Err(e));
        return request
            .reply(&DescribeQuorumResponse::default().with_error_code(code).with_error_message(message));
    }

    let version = request.head.version;
    let broker = &request.broker;
    let topics = if is_metadata_log(&body.topics) {
        let partition = match broker.metadata.quorum_state() {
            Some(state) => described(&state, version),
            None => {
                let code = ResponseError::NotLeaderOrFollower.code();
                let why = "For requests intended only for the leader, this error indicates that the broker is not \
                           the current leader. For requests intended for any replica, this error indicates that the \
                           broker is not a replica of the topic partition.";
                broker.metrics.error(API.key as i16, code);
                PartitionData::default().with_error_code(code).with_error_message(Some(text(why)))
            }
        };
        vec![TopicData::default().with_topic_name(name()).with_partitions(vec![partition])]
    } else {
        broker.metrics.error(API.key as i16, ResponseError::UnknownTopicOrPartition.code());
        body.topics.into_iter().map(unknown).collect()
    };

    let mut response = DescribeQuorumResponse::default();
    if version >= IDENTITIES_FROM {
        response.nodes = nodes(broker, &topics);
    }
    request.reply(&response.with_topics(topics))
}

fn name() -> TopicName {
    TopicName(text(METADATA_TOPIC))
}

fn is_metadata_log(topics: &[RequestedTopic]) -> bool {
    let [topic] = topics else { return false };
    topic.topic_name == name() && matches!(&topic.partitions[..], [only] if only.partition_index == 0)
}

fn unknown(topic: RequestedTopic) -> TopicData {
    let code = ResponseError::UnknownTopicOrPartition.code();
    let why = "This server does not host this topic-partition.";
    let rejected = topic.partitions.iter().map(|partition| {
        PartitionData::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(code)
            .with_error_message(Some(text(why)))
    });
    let partitions = rejected.collect();
    TopicData::default().with_topic_name(topic.topic_name).with_partitions(partitions)
}

/// The state of the quorum according to its leader.
fn described(state: &QuorumState, version: i16) -> PartitionData {
    let replicas = |logs: &[ReplicaLog]| logs.iter().map(|log| replica(log, state, version)).collect();
    PartitionData::default()
        .with_leader_id(BrokerId(state.leader.0))
        .with_leader_epoch(i32::try_from(state.term).unwrap_or(i32::MAX))
        .with_high_watermark(offset(state.high_watermark))
        .with_current_voters(replicas(&state.voters))
        .with_observers(replicas(&state.observers))
}

fn replica(log: &ReplicaLog, state: &QuorumState, version: i16) -> ReplicaState {
    let mut replica = ReplicaState::default()
        .with_replica_id(BrokerId(log.broker_id.0))
        .with_log_end_offset(log.end.map_or(-1, offset));
    if version >= IDENTITIES_FROM {
        replica.replica_directory_id = log.disk_uuid.0;
    }
    // The leader is always up to date. The Raft library does not provide the followers' fetch times.
    if log.broker_id == state.leader {
        let now = now_ms();
        replica.last_fetch_timestamp = now;
        replica.last_caught_up_timestamp = now;
    }
    replica
}

fn offset(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX)
}

/// The addresses of the voters. A controller has no listeners of its own, but uses those of its broker.
fn nodes(broker: &Broker, topics: &[TopicData]) -> Vec<Node> {
    let image = broker.metadata.image();
    let has_peers = broker.metadata.peers().is_some();
    let voters = topics.iter().flat_map(|t| &t.partitions).flat_map(|p| &p.current_voters);
    let node = |voter: &ReplicaState| {
        let registered = image.broker(chronik_base_protocol::ids::BrokerId(voter.replica_id.0))?;
        let for_clients = registered.listeners.iter().filter(|l| !has_peers || l.name != PEER_LISTENER);
        let listeners = for_clients.map(|listener| {
            Listener::default()
                .with_name(text(listener.name.as_str()))
                .with_host(text(listener.host.as_str()))
                .with_port(listener.port)
        });
        Some(Node::default().with_node_id(voter.replica_id).with_listeners(listeners.collect()))
    };
    voters.filter_map(node).collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::describe_quorum_request::PartitionData as RequestedPartition;

    use super::*;
    use crate::api::testing::Fixture;

    fn ask(topic: &str, partition: i32) -> DescribeQuorumRequest {
        let partition = RequestedPartition::default().with_partition_index(partition);
        let topic = RequestedTopic::default()
            .with_topic_name(TopicName(text(topic)))
            .with_partitions(vec![partition]);
        DescribeQuorumRequest::default().with_topics(vec![topic])
    }

    #[tokio::test]
    async fn the_only_voter_leads_in_every_version() {
        let fixture = Fixture::new().await;
        let mut before = 0;
        for version in 0..=2 {
            let response: DescribeQuorumResponse = fixture.call(version, &ask(METADATA_TOPIC, 0)).await;
            let partition = &response.topics[0].partitions[0];
            assert_eq!((response.error_code, partition.error_code, partition.leader_id.0), (0, 0, 1));
            assert!(partition.leader_epoch > 0 && partition.high_watermark > before, "{partition:?}");
            before = partition.high_watermark;
            let [voter] = &partition.current_voters[..] else { panic!("{partition:?}") };
            assert_eq!(voter.replica_id.0, 1);
            assert!(voter.log_end_offset >= partition.high_watermark, "{partition:?}");
            assert_eq!(voter.last_caught_up_timestamp > 0, version >= 1);
            let nodes: Vec<(i32, u16)> =
                response.nodes.iter().map(|n| (n.node_id.0, n.listeners[0].port)).collect();
            assert_eq!(nodes, if version >= 2 { vec![(1, 9092)] } else { vec![] });
            // The high watermark grows with each change.
            fixture.create_topic(&format!("t{version}"), 1).await;
        }
    }

    #[tokio::test]
    async fn there_is_no_other_quorum() {
        let fixture = Fixture::new().await;
        let two = DescribeQuorumRequest::default()
            .with_topics([ask(METADATA_TOPIC, 0).topics, ask("a", 0).topics].concat());
        for (request, topics) in
            [(ask("a", 0), 1), (ask(METADATA_TOPIC, 1), 1), (two, 2), (DescribeQuorumRequest::default(), 0)]
        {
            let response: DescribeQuorumResponse = fixture.call(2, &request).await;
            let codes: Vec<i16> = response.topics.iter().map(|t| t.partitions[0].error_code).collect();
            assert_eq!((response.error_code, codes), (0, vec![3; topics]));
            assert!(response.nodes.is_empty());
        }
    }
}
