//! That every API asks, and what a comparison with one Kafka broker cannot show.

use std::time::Duration;

use chronik_cluster_quorum::testing::{Node, cluster};
use chronik_logic_data::metadata::MetadataRecord;
use chronik_logic_data::security::acl::{Acl, PatternType, Permission};
use chronik_node_config::Config;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;

use super::Operation::{Create, Describe, Read};
use super::Resource::{Group, Topic};
use super::*;
use crate::api::testing::samples::samples;
use crate::api::testing::{Fixture, decode, settle};
use crate::api::{ApiKey, Reply, TABLE, text};
use crate::broker::CHANGES_MAX;

const SECURED: &[(&str, &str)] = &[
    ("authorizer.class.name", "kafka.security.authorizer.AclAuthorizer"),
    ("super.users", "User:admin"),
    ("auto.create.topics.enable", "true"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];
const TOPIC_DENIED: i16 = 29;

async fn record(fixture: &Fixture, record: MetadataRecord) {
    fixture.broker.metadata.change(|_| Ok((vec![record.clone()], ()))).await.unwrap();
}

/// Gives the fixture's user a right, or takes it away.
async fn set_right(user: &Fixture, operation: Operation, resource: Resource<'_>, exists: bool) {
    let (resource_type, name) = resource.type_and_name();
    let acl = Acl {
        resource_type,
        name: name.into(),
        pattern_type: PatternType::Literal,
        principal: format!("User:{}", user.conn.user()),
        host: "127.0.0.0/8".into(),
        operation,
        permission: Permission::Allow,
    };
    record(user, MetadataRecord::Acl { acl, exists }).await;
}

#[tokio::test]
async fn every_api_denies_a_client_without_rights_in_every_version() {
    /// These deny nothing, but leave things out: see the next test.
    const FILTERING: [ApiKey; 3] = [ApiKey::ListGroups, ApiKey::ListTransactions, ApiKey::DescribeCluster];
    let nobody = Fixture::with(SECURED).await;
    let topic_id = nobody.create_topic("t", 1).await.0;
    let (before, denials) = (nobody.broker.metadata.image(), &nobody.broker.metrics.authorization_denials);
    // A denied request that went on to the controller would wait for these.
    let slots = nobody.broker.change_slots.clone().acquire_many_owned(CHANGES_MAX as u32).await;
    let mut answered = Vec::new();
    for api in
        TABLE.iter().filter(|api| !UNRESTRICTED_APIS.contains(&api.key) && !FILTERING.contains(&api.key))
    {
        for (version, bodies) in samples(api, topic_id) {
            let (mut denied, name) = (false, crate::api::name(api.key as i16));
            for body in bodies {
                let counted = denials.get();
                let call = nobody.call_raw(api.key as i16, version, body.into());
                let Some(response) = tokio::time::timeout(Duration::from_secs(30), call).await.expect(name)
                else {
                    continue;
                };
                let has_error = response[8..].windows(2).any(|code| matches!(code, [0, 29 | 30 | 31 | 53]));
                let has_no_field_for_it = api.key == ApiKey::DescribeLogDirs && version < 3;
                denied |= denials.get() > counted && (has_error || has_no_field_for_it);
            }
            answered.extend((!denied).then_some((api.key, version)));
        }
    }
    drop(slots);
    assert_eq!(answered, [], "these were answered without a denial");
    assert_eq!(nobody.broker.metadata.image().offset(), before.offset(), "the metadata has changed");
    assert_eq!(nobody.log("t", 0).end(), 0);
}

#[tokio::test]
async fn lists_and_regular_expressions_leave_out_what_may_not_be_described() {
    let nobody = Fixture::with(SECURED).await;
    let (admin, alice) = (nobody.as_user("admin"), nobody.as_user("alice"));
    let visible = admin.create_topic("visible", 1).await.0;
    admin.create_topic("hidden", 1).await;
    admin.broker.groups.ensure_topic().await.unwrap();
    admin.broker.txn.coordinator().ensure_topic().await.unwrap();
    for resource in [Topic("visible"), Group("g"), Resource::TransactionalId("x")] {
        set_right(&alice, Operation::All, resource, true).await;
    }
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(30_000)
        .with_subscribed_topic_regex(Some(text(".*")))
        .with_topic_partitions(Some(Vec::new()));
    let loading = ResponseError::CoordinatorLoadInProgress.code();
    let mut joined = alice.call(1, &join).await;
    while joined.error_code == loading {
        joined = alice.call(1, &join).await;
    }
    assert!(joined.assignment.unwrap().topic_partitions.iter().map(|topic| topic.topic_id).eq([visible]));
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text("x").into()))
        .with_transaction_timeout_ms(1000);
    while alice.call(4, &init).await.error_code == loading {}
    let versions = |key| crate::api::find(key as i16).map(|api| api.min..=api.max).unwrap();
    for (user, listed, topics) in [(&nobody, 0, 0), (&alice, 1, 1), (&admin, 1, 4)] {
        for version in versions(ApiKey::ListGroups) {
            assert_eq!(user.call(version, &ListGroupsRequest::default()).await.groups.len(), listed);
        }
        for version in versions(ApiKey::ListTransactions) {
            assert_eq!(
                user.call(version, &ListTransactionsRequest::default()).await.transaction_states.len(),
                listed
            );
        }
        for version in versions(ApiKey::DescribeCluster) {
            let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
            assert_eq!(
                user.call(version, &request).await.cluster_authorized_operations != 0,
                user.conn.user() == "admin"
            );
        }
        assert_eq!(user.call(12, &MetadataRequest::default().with_topics(None)).await.topics.len(), topics);
        assert_eq!(user.call(0, &DescribeTopicPartitionsRequest::default()).await.topics.len(), topics);
    }
    assert_eq!(admin.broker.metrics.authorization_denials.get(), 0);
}

#[tokio::test]
async fn metadata_creates_a_topic_only_with_both_rights() {
    let user = Fixture::with(SECURED).await;
    for (name, rights, code) in
        [("a", &[Describe][..], TOPIC_DENIED), ("b", &[Create], TOPIC_DENIED), ("c", &[Describe, Create], 0)]
    {
        for operation in rights {
            set_right(&user, *operation, Topic(name), true).await;
        }
        let topic = MetadataRequestTopic::default().with_name(Some(text(name).into()));
        let response = user.call(12, &MetadataRequest::default().with_topics(Some(vec![topic]))).await;
        assert_eq!(
            (response.topics[0].error_code, user.broker.metadata.image().topic(name).is_some()),
            (code, code == 0)
        );
    }
}

#[tokio::test]
async fn a_fetch_session_is_its_users_own_and_keeps_no_rights() {
    let other = Fixture::with(SECURED).await;
    let alice = other.as_user("alice");
    let topic_id = alice.create_topic("t", 1).await.0;
    set_right(&alice, Read, Topic("t"), true).await;
    let partition = FetchPartition::default().with_partition_max_bytes(1000);
    let topic = FetchTopic::default().with_topic_id(topic_id).with_partitions(vec![partition]);
    let first = alice.call(13, &FetchRequest::default().with_session_epoch(0).with_topics(vec![topic])).await;
    let next = FetchRequest::default().with_session_id(first.session_id).with_session_epoch(1);
    assert_eq!(other.call(13, &next).await.error_code, ResponseError::FetchSessionIdNotFound.code());
    // From its own user, this would close the session.
    other.call(13, &next.clone().with_session_epoch(-1)).await;
    let Ok(Reply::Later(mut waiting)) =
        alice.start(13, &next.with_min_bytes(1).with_max_wait_ms(60_000)).await
    else {
        panic!("the session is gone")
    };
    assert!(tokio::time::timeout(std::time::Duration::ZERO, &mut waiting).await.is_err());
    set_right(&alice, Read, Topic("t"), false).await;
    alice.log("t", 0).append(1, 0);
    alice.log("t", 0).commit(1);
    let response: FetchResponse = decode(&settle(Ok(Reply::Later(waiting))).await.unwrap(), 13);
    let partition = &response.responses[0].partitions[0];
    assert_eq!((partition.error_code, partition.records.as_deref()), (TOPIC_DENIED, Some(&[][..])));
}

fn broker_on(node: &Node, id: &str, settings: &[(&str, &str)]) -> Fixture {
    let config = Config::of(&[settings, &[("broker.id", id)]].concat()).unwrap();
    let fixture = Fixture::on(config, node.store().clone(), None);
    node.peers().services().register(chronik_cluster_peer::Part::Broker, &fixture.broker);
    fixture
}

async fn create_topic(user: &Fixture, name: &str) -> i16 {
    let topic = CreatableTopic::default()
        .with_name(text(name).into())
        .with_num_partitions(1)
        .with_replication_factor(1);
    user.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).await.topics[0].error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relayed_request_is_judged_if_either_broker_has_an_authorizer() {
    for (of_controller, of_other) in [(SECURED, &[][..]), (&[][..], SECURED)] {
        let nodes = cluster::<2>().await;
        let (controller, other) =
            (broker_on(&nodes[0], "1", of_controller), broker_on(&nodes[1], "2", of_other));
        set_right(&controller.as_user("alice"), Create, Topic("a"), true).await;
        for (user, name, code) in
            [("bob", "a", TOPIC_DENIED), ("alice", "b", TOPIC_DENIED), ("alice", "a", 0), ("admin", "b", 0)]
        {
            assert_eq!(create_topic(&other.as_user(user), name).await, code, "{user} {name}");
        }
    }
}

#[tokio::test]
async fn changes_that_outlive_their_requests_are_limited_and_do_not_delay_those_of_brokers() {
    let fixture = Fixture::new().await;
    let (broker, nothing) = (&fixture.broker, |_: &MetadataImage| (Vec::new(), ()));
    let turn = broker.change_turn.lock().await;
    for _ in 0..CHANGES_MAX {
        assert_eq!(broker.change(0, nothing).await.unwrap_err().code, ResponseError::RequestTimedOut);
    }
    let mut next = std::pin::pin!(broker.change(0, nothing));
    assert!(tokio::time::timeout(Duration::from_millis(20), &mut next).await.is_err());
    broker.metadata.change(|image| Ok(nothing(image))).await.unwrap();
    drop(turn);
    let _ = next.await;
    broker.change(30_000, nothing).await.unwrap();
}

#[tokio::test]
async fn a_change_whose_client_has_timed_out_before_its_turn_is_dropped() {
    let fixture = Fixture::new().await;
    let broker = &fixture.broker;
    let (decided, decisions) = std::sync::mpsc::channel();
    let turn = broker.change_turn.lock().await;
    for timeout_ms in [0, 1] {
        let decided = decided.clone();
        let change = broker.change(timeout_ms, move |_| (Vec::new(), decided.send(timeout_ms).unwrap()));
        assert_eq!(change.await.unwrap_err().code, ResponseError::RequestTimedOut);
    }
    drop(turn);
    broker.change(30_000, |_| (Vec::new(), ())).await.unwrap();
    assert_eq!(Vec::from_iter(decisions.try_iter()), [0]);
}
