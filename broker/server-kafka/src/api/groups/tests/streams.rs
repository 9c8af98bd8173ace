//! Tests of what the handlers add to streams groups: rights, names, and the creation of topics.

use std::time::Duration;

use chronik_base_protocol::wire::streams::{
    DescribeRequest, HeartbeatRequest, HeartbeatResponse, KeyValue, Subtopology, TopicInfo, Topology,
};
use chronik_logic_data::metadata::MetadataRecord;
use chronik_logic_data::security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use kafka_protocol::error::ResponseError;

use crate::api::testing::Fixture;
use crate::api::text;

/// A broker with a topic "in" of four partitions.
async fn fixture(settings: &[(&str, &str)]) -> Fixture {
    let at_once = [("offsets.topic.num.partitions", "1"), ("group.streams.initial.rebalance.delay.ms", "0")];
    let fixture = Fixture::with(&[&at_once, settings].concat()).await;
    fixture.create_topic("in", 4).await;
    fixture.broker.groups.ensure_topic().await.unwrap();
    fixture
}

fn join(source: &str, replication_factor: i16) -> HeartbeatRequest {
    let topic_configs =
        vec![KeyValue::default().with_key(text("cleanup.policy")).with_value(text("compact"))];
    let changelog = TopicInfo::default()
        .with_name(text("app-log").into())
        .with_partitions(0)
        .with_replication_factor(replication_factor)
        .with_topic_configs(topic_configs);
    let subtopology = Subtopology::default()
        .with_subtopology_id(text("0"))
        .with_source_topics(vec![text(source).into()])
        .with_state_changelog_topics(vec![changelog]);
    HeartbeatRequest::default()
        .with_group_id(text("app").into())
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(30_000)
        .with_topology(Some(Topology::default().with_epoch(0).with_subtopologies(vec![subtopology])))
        .with_active_tasks(Some(Vec::new()))
        .with_standby_tasks(Some(Vec::new()))
        .with_warmup_tasks(Some(Vec::new()))
}

/// Repeats a request until the response, written out, has these words.
async fn until(fixture: &Fixture, request: &HeartbeatRequest, words: &str) -> HeartbeatResponse {
    let repeated = async {
        loop {
            let response = fixture.call(1, request).await;
            if format!("{response:?}").contains(words) {
                return response;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), repeated).await.expect(words)
}

async fn allow(fixture: &Fixture, operation: Operation, resource_type: ResourceType, prefix: &str) {
    let acl = Acl {
        resource_type,
        name: prefix.into(),
        pattern_type: PatternType::Prefixed,
        principal: format!("User:{}", fixture.conn.user()),
        host: "*".into(),
        operation,
        permission: Permission::Allow,
    };
    let record = MetadataRecord::Acl { acl, exists: true };
    fixture.broker.metadata.change(|_| Ok((vec![record.clone()], ()))).await.unwrap();
}

#[tokio::test]
async fn a_changelog_is_created_with_the_rights_of_the_member() {
    let user = fixture(&[("authorizer.class.name", "kafka.security.authorizer.AclAuthorizer")]).await;
    let request = join("in", 0);
    allow(&user, Operation::Read, ResourceType::Group, "app").await;
    allow(&user, Operation::Read, ResourceType::Topic, "in").await;
    assert_eq!(user.call(0, &request).await.error_code, ResponseError::TopicAuthorizationFailed.code());

    allow(&user, Operation::Read, ResourceType::Topic, "app-").await;
    until(&user, &request, "Creation failed: app-log (Authorization failed").await;
    allow(&user, Operation::Create, ResourceType::Topic, "app-").await;
    until(&user, &request, "partitions: [0, 1, 2, 3]").await;
    let image = user.broker.metadata.image();
    assert!(image.topic("app-log").is_some_and(|topic| topic.partitions.len() == 4));

    let other = user.as_user("other");
    allow(&other, Operation::Describe, ResourceType::Group, "app").await;
    let describe = DescribeRequest::default().with_group_ids(vec![text("app").into()]);
    assert_eq!(user.call(1, &describe).await.groups[0].members.len(), 1);
    let hidden = other.call(1, &describe).await.groups.remove(0);
    assert_eq!((hidden.error_code, hidden.topology), (ResponseError::TopicAuthorizationFailed.code(), None));
}

#[tokio::test]
async fn a_member_learns_why_its_topic_cannot_be_created() {
    until(&fixture(&[]).await, &join("in", 3), "Creation failed: app-log (Unable to replicate").await;
}

#[tokio::test]
async fn missing_sources_and_bad_names_are_reported() {
    let fixture = fixture(&[]).await;
    let missing = until(&fixture, &join("nowhere", 0), "Source topics nowhere are missing").await;
    assert_eq!(missing.status.unwrap()[0].status_code, 1);
    for source in ["a b", "__consumer_offsets"] {
        let refused = fixture.call(1, &join(source, 0)).await;
        assert_eq!(refused.error_code, ResponseError::StreamsInvalidTopology.code());
        assert!(refused.error_message.unwrap().contains(source));
    }
}

#[tokio::test]
async fn streams_groups_can_be_disabled() {
    let fixture = fixture(&[("group.coordinator.rebalance.protocols", "classic,consumer")]).await;
    assert_eq!(fixture.call(1, &join("in", 0)).await.error_code, ResponseError::UnsupportedVersion.code());
}
