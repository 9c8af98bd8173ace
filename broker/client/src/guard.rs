//! Checks the counts and lengths in a response before the codec decodes it.
//!
//! The codec reserves memory for as many elements as a count claims, so a server that claims two billion could abort
//! the process. Therefore the structure of each response is checked first, to ensure that enough bytes exist for
//! every count and length. The client supports one version (or a few with the same structure) of each API, all of
//! them flexible (KIP-482): strings and bytes are compact, and every structure ends with tagged fields. None of the
//! tagged fields that the codec knows in these versions contains a list.

use bytes::{Buf, Bytes};
use kafka_protocol::messages::ApiKey;

/// A field of a response.
#[derive(Debug, Clone, Copy)]
enum Shape {
    /// This many bytes: integers, booleans, UUIDs.
    Fixed(usize),
    /// A compact string or compact bytes, or null.
    Text,
    /// A compact array of structures, or null.
    List(&'static [Shape]),
    /// A compact array of `i32`.
    Ints,
    /// A compact array of strings.
    Texts,
    /// A structure.
    Structure(&'static [Shape]),
    /// A structure, or null.
    Nullable(&'static [Shape]),
}

use Shape::{Fixed, Ints, List, Nullable, Structure, Text, Texts};

const METADATA: &[Shape] = &[
    Fixed(4),
    List(&[Fixed(4), Text, Fixed(4), Text]),
    Text,
    Fixed(4),
    List(&[
        Fixed(2),
        Text,
        Fixed(16),
        Fixed(1),
        List(&[Fixed(2), Fixed(4), Fixed(4), Fixed(4), Ints, Ints, Ints]),
        Fixed(4),
    ]),
];
const DESCRIBE_LOG_DIRS: &[Shape] = &[
    Fixed(4),
    Fixed(2),
    List(&[
        Fixed(2),
        Text,
        List(&[Text, List(&[Fixed(4), Fixed(8), Fixed(8), Fixed(1)])]),
        Fixed(8),
        Fixed(8),
    ]),
];
/// A result for each partition of each topic.
const PARTITION_RESULTS: Shape = List(&[Text, List(&[Fixed(4), Fixed(2), Text])]);
const ALTER_REASSIGNMENTS: &[Shape] = &[Fixed(4), Fixed(2), Text, PARTITION_RESULTS];
const LIST_REASSIGNMENTS: &[Shape] =
    &[Fixed(4), Fixed(2), Text, List(&[Text, List(&[Fixed(4), Ints, Ints, Ints])])];
const QUOTA_ENTITY: Shape = List(&[Text, Text]);
const DESCRIBE_QUOTAS: &[Shape] = &[Fixed(4), Fixed(2), Text, List(&[QUOTA_ENTITY, List(&[Text, Fixed(8)])])];
const ALTER_QUOTAS: &[Shape] = &[Fixed(4), List(&[Fixed(2), Text, QUOTA_ENTITY])];
const DESCRIBE_ACLS: &[Shape] =
    &[Fixed(4), Fixed(2), Text, List(&[Fixed(1), Text, Fixed(1), List(&[Text, Text, Fixed(1), Fixed(1)])])];
const CREATE_ACLS: &[Shape] = &[Fixed(4), List(&[Fixed(2), Text])];
const DELETE_ACLS: &[Shape] = &[
    Fixed(4),
    List(&[
        Fixed(2),
        Text,
        List(&[Fixed(2), Text, Fixed(1), Text, Fixed(1), Text, Text, Fixed(1), Fixed(1)]),
    ]),
];
const ELECT_LEADERS: &[Shape] = &[Fixed(4), Fixed(2), PARTITION_RESULTS];
const ERROR_ONLY: &[Shape] = &[Fixed(4), Fixed(2), Text];
const PRODUCE: &[Shape] = &[
    List(&[Text, List(&[Fixed(4), Fixed(2), Fixed(8), Fixed(8), Fixed(8), List(&[Fixed(4), Text]), Text])]),
    Fixed(4),
];
const FETCH: &[Shape] = &[
    Fixed(4),
    Fixed(2),
    Fixed(4),
    List(&[
        Text,
        List(&[
            Fixed(4),
            Fixed(2),
            Fixed(8),
            Fixed(8),
            Fixed(8),
            List(&[Fixed(8), Fixed(8)]),
            Fixed(4),
            Text,
        ]),
    ]),
];
const LIST_OFFSETS: &[Shape] =
    &[Fixed(4), List(&[Text, List(&[Fixed(4), Fixed(2), Fixed(8), Fixed(8), Fixed(4)])])];
const CREATE_TOPICS: &[Shape] = &[
    Fixed(4),
    List(&[
        Text,
        Fixed(16),
        Fixed(2),
        Text,
        Fixed(4),
        Fixed(2),
        List(&[Text, Text, Fixed(1), Fixed(1), Fixed(1)]),
    ]),
];
const DELETE_TOPICS: &[Shape] = &[Fixed(4), List(&[Text, Fixed(16), Fixed(2), Text])];
const CREATE_PARTITIONS: &[Shape] = &[Fixed(4), List(&[Text, Fixed(2), Text])];
const DESCRIBE_CONFIGS: &[Shape] = &[
    Fixed(4),
    List(&[
        Fixed(2),
        Text,
        Fixed(1),
        Text,
        List(&[Text, Text, Fixed(1), Fixed(1), Fixed(1), List(&[Text, Text, Fixed(1)]), Fixed(1), Text]),
    ]),
];
const ALTER_CONFIGS: &[Shape] = &[Fixed(4), List(&[Fixed(2), Text, Fixed(1), Text])];
const INIT_PRODUCER_ID: &[Shape] = &[Fixed(4), Fixed(2), Fixed(8), Fixed(2)];

const FIND_COORDINATOR: &[Shape] = &[Fixed(4), List(&[Text, Fixed(4), Text, Fixed(4), Fixed(2), Text])];
const LIST_GROUPS: &[Shape] = &[Fixed(4), Fixed(2), List(&[Text, Text, Text])];
/// From version 5 on, with the type of each group.
const LIST_TYPED_GROUPS: &[Shape] = &[Fixed(4), Fixed(2), List(&[Text, Text, Text, Text])];
const CONSUMER_GROUP_HEARTBEAT: &[Shape] =
    &[Fixed(4), Fixed(2), Text, Text, Fixed(4), Fixed(4), Nullable(&[List(&[Fixed(16), Ints])])];
const ASSIGNMENT: Shape = Structure(&[List(&[Fixed(16), Text, Ints])]);
const CONSUMER_GROUP_DESCRIBE: &[Shape] = &[
    Fixed(4),
    List(&[
        Fixed(2),
        Text,
        Text,
        Text,
        Fixed(4),
        Fixed(4),
        Text,
        List(&[Text, Text, Text, Fixed(4), Text, Text, Texts, Text, ASSIGNMENT, ASSIGNMENT, Fixed(1)]),
        Fixed(4),
    ]),
];
const DESCRIBE_GROUPS: &[Shape] = &[
    Fixed(4),
    List(&[Fixed(2), Text, Text, Text, Text, List(&[Text, Text, Text, Text, Text, Text]), Fixed(4)]),
];
const OFFSET_FETCH: &[Shape] = &[
    Fixed(4),
    List(&[Text, List(&[Text, List(&[Fixed(4), Fixed(8), Fixed(4), Text, Fixed(2)])]), Fixed(2)]),
];
const OFFSET_COMMIT: &[Shape] = &[Fixed(4), List(&[Text, List(&[Fixed(4), Fixed(2)])])];
const DELETE_GROUPS: &[Shape] = &[Fixed(4), List(&[Text, Fixed(2)])];
const LIST_TRANSACTIONS: &[Shape] = &[Fixed(4), Fixed(2), Texts, List(&[Text, Fixed(8), Text])];
const DESCRIBE_TRANSACTIONS: &[Shape] =
    &[Fixed(4), List(&[Fixed(2), Text, Text, Fixed(4), Fixed(8), Fixed(8), Fixed(2), List(&[Text, Ints])])];

const BROKERS: Shape = List(&[Fixed(4), Text, Fixed(4), Text]);
const DESCRIBE_CLUSTER: &[Shape] = &[Fixed(4), Fixed(2), Text, Text, Fixed(4), BROKERS, Fixed(4)];
/// Version 1, with the type of the endpoint.
const DESCRIBE_TYPED_CLUSTER: &[Shape] =
    &[Fixed(4), Fixed(2), Text, Fixed(1), Text, Fixed(4), BROKERS, Fixed(4)];
/// From version 2 on, with fenced brokers.
const DESCRIBE_WHOLE_CLUSTER: &[Shape] = &[
    Fixed(4),
    Fixed(2),
    Text,
    Fixed(1),
    Text,
    Fixed(4),
    List(&[Fixed(4), Text, Fixed(4), Text, Fixed(1)]),
    Fixed(4),
];
/// Id and log end of each replica.
const LOG_ENDS: Shape = List(&[Fixed(12)]);
const DESCRIBE_QUORUM: &[Shape] =
    &[Fixed(2), List(&[Text, List(&[Fixed(4), Fixed(2), Fixed(4), Fixed(4), Fixed(8), LOG_ENDS, LOG_ENDS])])];
/// Version 1, also with two times.
const TIMED_LOG_ENDS: Shape = List(&[Fixed(28)]);
const DESCRIBE_TIMED_QUORUM: &[Shape] = &[
    Fixed(2),
    List(&[Text, List(&[Fixed(4), Fixed(2), Fixed(4), Fixed(4), Fixed(8), TIMED_LOG_ENDS, TIMED_LOG_ENDS])]),
];
/// From version 2 on, also with the replica's directory.
const PLACED_LOG_ENDS: Shape = List(&[Fixed(44)]);
const DESCRIBE_PLACED_QUORUM: &[Shape] = &[
    Fixed(2),
    Text,
    List(&[
        Text,
        List(&[Fixed(4), Fixed(2), Text, Fixed(4), Fixed(4), Fixed(8), PLACED_LOG_ENDS, PLACED_LOG_ENDS]),
    ]),
    List(&[Fixed(4), List(&[Text, Text, Fixed(2)])]),
];

/// Checks `body`, a response of `api` in this version, without its header.
///
/// # Errors
/// A short description of what is invalid.
pub(super) fn check_version(api: ApiKey, version: i16, body: &Bytes) -> Result<(), &'static str> {
    match (api, version) {
        // The only one that is not flexible: an error code, and a list of names.
        (ApiKey::SaslHandshake, _) => match body.get(2..6) {
            Some([0, 0, 0, _]) => Ok(()),
            _ => Err("an invalid number of mechanisms"),
        },
        (ApiKey::ListGroups, 5..) => structure(&mut body.as_ref(), LIST_TYPED_GROUPS),
        (ApiKey::DescribeCluster, 1) => structure(&mut body.as_ref(), DESCRIBE_TYPED_CLUSTER),
        (ApiKey::DescribeCluster, 2..) => structure(&mut body.as_ref(), DESCRIBE_WHOLE_CLUSTER),
        (ApiKey::DescribeQuorum, 1) => structure(&mut body.as_ref(), DESCRIBE_TIMED_QUORUM),
        (ApiKey::DescribeQuorum, 2..) => structure(&mut body.as_ref(), DESCRIBE_PLACED_QUORUM),
        _ => check(api, body),
    }
}

/// Checks the response of an API whose structure is the same in all supported versions.
///
/// # Errors
/// A short description of what is invalid.
fn check(api: ApiKey, body: &Bytes) -> Result<(), &'static str> {
    let shape = match api {
        ApiKey::Metadata => METADATA,
        ApiKey::SaslAuthenticate => &[Fixed(2), Text, Text, Fixed(8)],
        ApiKey::AlterUserScramCredentials => &[Fixed(4), List(&[Text, Fixed(2), Text])],
        ApiKey::DescribeUserScramCredentials => {
            &[Fixed(4), Fixed(2), Text, List(&[Text, Fixed(2), Text, List(&[Fixed(5)])])]
        }
        ApiKey::Produce => PRODUCE,
        ApiKey::Fetch => FETCH,
        ApiKey::ListOffsets => LIST_OFFSETS,
        ApiKey::CreateTopics => CREATE_TOPICS,
        ApiKey::DeleteTopics => DELETE_TOPICS,
        ApiKey::CreatePartitions => CREATE_PARTITIONS,
        ApiKey::DescribeConfigs => DESCRIBE_CONFIGS,
        ApiKey::DescribeLogDirs => DESCRIBE_LOG_DIRS,
        ApiKey::IncrementalAlterConfigs => ALTER_CONFIGS,
        ApiKey::InitProducerId => INIT_PRODUCER_ID,
        ApiKey::AddPartitionsToTxn => &[Fixed(4), List(&[Text, List(&[Fixed(4), Fixed(2)])])],
        ApiKey::EndTxn => &[Fixed(4), Fixed(2)],
        ApiKey::DeleteRecords => &[Fixed(4), List(&[Text, List(&[Fixed(4), Fixed(8), Fixed(2)])])],
        ApiKey::FindCoordinator => FIND_COORDINATOR,
        ApiKey::ListGroups => LIST_GROUPS,
        ApiKey::DescribeGroups => DESCRIBE_GROUPS,
        ApiKey::ConsumerGroupHeartbeat => CONSUMER_GROUP_HEARTBEAT,
        ApiKey::ConsumerGroupDescribe => CONSUMER_GROUP_DESCRIBE,
        ApiKey::OffsetFetch => OFFSET_FETCH,
        ApiKey::OffsetCommit => OFFSET_COMMIT,
        ApiKey::DeleteGroups => DELETE_GROUPS,
        ApiKey::ListTransactions => LIST_TRANSACTIONS,
        ApiKey::DescribeTransactions => DESCRIBE_TRANSACTIONS,
        ApiKey::DescribeCluster => DESCRIBE_CLUSTER,
        ApiKey::DescribeQuorum => DESCRIBE_QUORUM,
        ApiKey::DescribeClientQuotas => DESCRIBE_QUOTAS,
        ApiKey::AlterClientQuotas => ALTER_QUOTAS,
        ApiKey::DescribeAcls => DESCRIBE_ACLS,
        ApiKey::CreateAcls => CREATE_ACLS,
        ApiKey::DeleteAcls => DELETE_ACLS,
        ApiKey::AlterPartitionReassignments => ALTER_REASSIGNMENTS,
        ApiKey::ListPartitionReassignments => LIST_REASSIGNMENTS,
        ApiKey::ElectLeaders => ELECT_LEADERS,
        ApiKey::UnregisterBroker
        | ApiKey::UpdateFeatures
        | ApiKey::AddRaftVoter
        | ApiKey::RemoveRaftVoter => ERROR_ONLY,
        _ => return Err("a response of unknown structure"),
    };
    structure(&mut body.as_ref(), shape)
}

fn structure(data: &mut &[u8], shape: &[Shape]) -> Result<(), &'static str> {
    for field in shape {
        match field {
            Fixed(bytes) => skip(data, *bytes)?,
            Text => {
                let length = length(data)?;
                skip(data, length)?;
            }
            Ints => {
                let count = length(data)?;
                skip(data, count.saturating_mul(4))?;
            }
            Texts => {
                for _ in 0..length(data)? {
                    let length = length(data)?;
                    skip(data, length)?;
                }
            }
            Structure(fields) => structure(data, fields)?,
            Nullable(fields) => {
                if data.try_get_i8().map_err(|_| "the response ends within a field")? == 1 {
                    structure(data, fields)?;
                }
            }
            List(element) => {
                for _ in 0..length(data)? {
                    structure(data, element)?;
                }
            }
        }
    }
    tags(data)
}

/// Skips tagged fields: a count, then the tag, length and bytes of each field.
pub(super) fn tags(data: &mut &[u8]) -> Result<(), &'static str> {
    for _ in 0..uvarint(data)? {
        uvarint(data)?;
        let length = uvarint(data)? as usize;
        skip(data, length)?;
    }
    Ok(())
}

/// Reads a compact length or count. 0 means null.
fn length(data: &mut &[u8]) -> Result<usize, &'static str> {
    Ok(uvarint(data)?.saturating_sub(1) as usize)
}

fn skip(data: &mut &[u8], bytes: usize) -> Result<(), &'static str> {
    *data = data.get(bytes..).ok_or("the response ends within a field")?;
    Ok(())
}

fn uvarint(data: &mut &[u8]) -> Result<u32, &'static str> {
    let mut value = 0u32;
    for shift in (0..35).step_by(7) {
        let byte = data.try_get_u8().map_err(|_| "the response ends within a number")?;
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err("a number of more than five bytes")
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::describe_log_dirs_response::{DescribeLogDirsResult, DescribeLogDirsTopic};
    use kafka_protocol::messages::fetch_response::{
        AbortedTransaction, EpochEndOffset, FetchableTopicResponse, PartitionData,
    };
    use kafka_protocol::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };
    use kafka_protocol::messages::*;
    use kafka_protocol::protocol::{Encodable, StrBytes};
    use proptest::prelude::*;

    use super::*;

    fn encoded(message: impl Encodable, version: i16) -> Bytes {
        let mut out = BytesMut::new();
        message.encode(&mut out, version).unwrap();
        out.freeze()
    }

    fn metadata() -> Bytes {
        let text = StrBytes::from_static_str;
        let broker = MetadataResponseBroker::default().with_host(text("host")).with_port(9092);
        let partition = MetadataResponsePartition::default()
            .with_replica_nodes(vec![BrokerId(1), BrokerId(2)])
            .with_isr_nodes(vec![BrokerId(1)]);
        let topic = MetadataResponseTopic::default()
            .with_name(Some(TopicName(text("topic"))))
            .with_partitions(vec![partition.clone(), partition]);
        let response = MetadataResponse::default()
            .with_brokers(vec![broker.clone(), broker])
            .with_cluster_id(Some(text("cluster")))
            .with_topics(vec![topic]);
        encoded(response, 12)
    }

    fn fetch() -> Bytes {
        let partition = PartitionData::default()
            .with_records(Some(Bytes::from_static(b"records")))
            .with_diverging_epoch(EpochEndOffset::default().with_epoch(4))
            .with_aborted_transactions(Some(vec![AbortedTransaction::default()]));
        let topic = FetchableTopicResponse::default()
            .with_topic(TopicName(StrBytes::from_static_str("t")))
            .with_partitions(vec![partition]);
        encoded(FetchResponse::default().with_responses(vec![topic]), 12)
    }

    #[test]
    fn responses_of_the_codec_pass_completely() {
        for (api, shape, body) in [(ApiKey::Metadata, METADATA, metadata()), (ApiKey::Fetch, FETCH, fetch())]
        {
            let mut rest = body.as_ref();
            structure(&mut rest, shape).unwrap();
            assert!(rest.is_empty(), "{api:?} leaves {} bytes", rest.len());
            for cut in 0..body.len() {
                assert!(check(api, &body.slice(..cut)).is_err(), "{api:?} cut at {cut}");
            }
        }
    }

    #[test]
    fn default_responses_of_the_other_apis_pass() {
        use kafka_protocol::messages::*;
        let log_dir = DescribeLogDirsResult::default().with_log_dir(StrBytes::from_static_str("/data"));
        let size = DescribeLogDirsTopic::default().with_partitions(vec![Default::default()]);
        let log_dirs = DescribeLogDirsResponse::default().with_results(vec![log_dir.with_topics(vec![size])]);
        for (api, body) in [
            (ApiKey::Produce, encoded(ProduceResponse::default(), 9)),
            (ApiKey::ListOffsets, encoded(ListOffsetsResponse::default(), 7)),
            (ApiKey::CreateTopics, encoded(CreateTopicsResponse::default(), 7)),
            (ApiKey::DeleteTopics, encoded(DeleteTopicsResponse::default(), 6)),
            (ApiKey::CreatePartitions, encoded(CreatePartitionsResponse::default(), 3)),
            (ApiKey::DescribeConfigs, encoded(DescribeConfigsResponse::default(), 4)),
            (ApiKey::DescribeLogDirs, encoded(log_dirs, 4)),
            (ApiKey::IncrementalAlterConfigs, encoded(IncrementalAlterConfigsResponse::default(), 1)),
            (ApiKey::InitProducerId, encoded(InitProducerIdResponse::default(), 4)),
            (ApiKey::FindCoordinator, {
                let found = find_coordinator_response::Coordinator::default();
                encoded(FindCoordinatorResponse::default().with_coordinators(vec![found]), 4)
            }),
            (ApiKey::ListGroups, {
                let listed = list_groups_response::ListedGroup::default();
                encoded(ListGroupsResponse::default().with_groups(vec![listed]), 4)
            }),
            (ApiKey::DescribeGroups, {
                let member = describe_groups_response::DescribedGroupMember::default();
                let group = describe_groups_response::DescribedGroup::default().with_members(vec![member]);
                encoded(DescribeGroupsResponse::default().with_groups(vec![group]), 5)
            }),
            (ApiKey::OffsetFetch, {
                let topic = offset_fetch_response::OffsetFetchResponseTopics::default()
                    .with_partitions(vec![Default::default()]);
                let group =
                    offset_fetch_response::OffsetFetchResponseGroup::default().with_topics(vec![topic]);
                encoded(OffsetFetchResponse::default().with_groups(vec![group]), 8)
            }),
            (ApiKey::OffsetCommit, {
                let topic = offset_commit_response::OffsetCommitResponseTopic::default()
                    .with_partitions(vec![Default::default()]);
                encoded(OffsetCommitResponse::default().with_topics(vec![topic]), 8)
            }),
            (ApiKey::DeleteGroups, {
                let deleted = delete_groups_response::DeletableGroupResult::default();
                encoded(DeleteGroupsResponse::default().with_results(vec![deleted]), 2)
            }),
        ] {
            assert_eq!(check(api, &body), Ok(()), "{api:?}");
        }
    }

    #[test]
    fn groups_of_the_new_protocol_pass_completely() {
        use kafka_protocol::messages::consumer_group_describe_response as describe;
        use kafka_protocol::messages::consumer_group_heartbeat_response as heartbeat;

        let topic = describe::TopicPartitions::default().with_partitions(vec![1, 2]);
        let assignment = describe::Assignment::default().with_topic_partitions(vec![topic]);
        let member = describe::Member::default()
            .with_subscribed_topic_names(vec![TopicName(StrBytes::from_static_str("t"))])
            .with_assignment(assignment.clone())
            .with_target_assignment(assignment);
        let group = describe::DescribedGroup::default().with_members(vec![member.clone(), member]);
        let described = ConsumerGroupDescribeResponse::default().with_groups(vec![group]);
        let topic = heartbeat::TopicPartitions::default().with_partitions(vec![1, 2]);
        let assignment = heartbeat::Assignment::default().with_topic_partitions(vec![topic]);
        let response = ConsumerGroupHeartbeatResponse::default();
        let listed = list_groups_response::ListedGroup::default();
        let listed = ListGroupsResponse::default().with_groups(vec![listed]);
        for (api, version, body) in [
            (ApiKey::ConsumerGroupDescribe, 1, encoded(described, 1)),
            (ApiKey::ConsumerGroupHeartbeat, 1, encoded(response.clone(), 1)),
            (ApiKey::ConsumerGroupHeartbeat, 1, encoded(response.with_assignment(Some(assignment)), 1)),
            (ApiKey::ListGroups, 5, encoded(listed, 5)),
        ] {
            assert_eq!(check_version(api, version, &body), Ok(()), "{api:?}");
            for cut in 0..body.len() {
                assert!(check_version(api, version, &body.slice(..cut)).is_err(), "{api:?} cut at {cut}");
            }
        }
    }

    #[test]
    fn descriptions_of_the_cluster_pass_completely_in_every_version() {
        use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
        use kafka_protocol::messages::describe_quorum_response as quorum;

        let host = || StrBytes::from_static_str("host");
        let replicas = || vec![quorum::ReplicaState::default(); 2];
        let log = quorum::PartitionData::default().with_current_voters(replicas()).with_observers(replicas());
        let log = quorum::TopicData::default().with_partitions(vec![log]);
        let listener = quorum::Listener::default().with_host(host());
        let node = quorum::Node::default().with_listeners(vec![listener]);
        for version in 0..=2 {
            let broker = DescribeClusterBroker::default().with_host(host());
            let cluster = DescribeClusterResponse::default().with_brokers(vec![broker.clone(), broker]);
            let nodes = if version < 2 { Vec::new() } else { vec![node.clone()] };
            let quorum = DescribeQuorumResponse::default().with_topics(vec![log.clone()]).with_nodes(nodes);
            for (api, body) in [
                (ApiKey::DescribeCluster, encoded(cluster, version)),
                (ApiKey::DescribeQuorum, encoded(quorum, version)),
            ] {
                assert_eq!(check_version(api, version, &body), Ok(()), "{api:?} {version}");
                for cut in 0..body.len() {
                    assert!(check_version(api, version, &body.slice(..cut)).is_err(), "{api:?} cut at {cut}");
                }
            }
        }
    }

    #[test]
    fn a_count_that_exceeds_the_response_is_rejected() {
        // Throttle time, then 2^32 - 1 brokers.
        let body = Bytes::from_static(&[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f]);
        assert!(check(ApiKey::Metadata, &body).is_err());
    }

    proptest! {
        #[test]
        fn no_response_causes_a_panic(data in proptest::collection::vec(any::<u8>(), 0..200)) {
            for api in [ApiKey::Metadata, ApiKey::Fetch, ApiKey::Produce, ApiKey::DescribeConfigs] {
                let _ = check(api, &Bytes::from(data.clone()));
            }
        }
    }
}
