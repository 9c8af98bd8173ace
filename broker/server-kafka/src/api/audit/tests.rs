use kafka_protocol::messages::*;
use serde_json::json;

use super::*;
use crate::api::testing::{Fixture, settle};
use crate::api::{ApiKey, TABLE, text};

/// APIs that only read, or that producers and consumers need for their work.
const NOT_AUDITED: &str = "Produce Fetch OffsetForLeaderEpoch Metadata ApiVersions InitProducerId OffsetCommit OffsetFetch
    FindCoordinator JoinGroup Heartbeat LeaveGroup SyncGroup ConsumerGroupHeartbeat AddPartitionsToTxn AddOffsetsToTxn EndTxn
    TxnOffsetCommit AlterReplicaLogDirs GetTelemetrySubscriptions PushTelemetry SaslHandshake SaslAuthenticate
    ShareGroupHeartbeat ShareFetch ShareAcknowledge StreamsGroupHeartbeat";

#[test]
fn every_api_is_audited_or_known_to_need_no_audit() {
    for api in TABLE {
        let name = crate::api::name(api.key as i16);
        let reads = name.starts_with("List") || name.contains("Describe");
        let is_exempt = reads || NOT_AUDITED.split_whitespace().any(|exempt| exempt == name);
        assert_eq!(changes::of(api.key).is_none(), is_exempt, "{name}");
    }
}

/// The changes of a request in every version, each as `TYPE NAME DETAILS`.
async fn check<Q: kafka_protocol::protocol::Request>(fixture: &Fixture, request: Q, expected: &[&str]) {
    let api = crate::api::find(Q::KEY).unwrap();
    for version in api.min..=api.max {
        let mut body = bytes::BytesMut::new();
        request.encode(&mut body, version).unwrap();
        let response = settle(fixture.start(version, &request).await).await.unwrap().pieces.concat().into();
        let changes =
            changes::of(api.key).unwrap()(Exchange { version, request: body.freeze(), response }).unwrap();
        assert_eq!(changes.first.len(), expected.len(), "{:?} {version}", api.key);
        for (change, expected) in changes.first.iter().zip(expected) {
            let (head, details) = expected.rsplit_once(' ').unwrap();
            assert_eq!(format!("{} {}", change.resource_type, change.resource), head);
            assert_eq!(change.details, serde_json::from_str::<Value>(details).unwrap());
            assert_ne!(
                change.code,
                ResponseError::UnknownServerError.code(),
                "{expected} in version {version}"
            );
        }
    }
}

#[tokio::test]
async fn requests_are_described_by_resource() {
    let fixture = Fixture::new().await;
    fixture.create_topic("t", 1).await;
    let t = || TopicName(text("t"));

    let topic = create_partitions_request::CreatePartitionsTopic::default().with_name(t()).with_count(2);
    let grow = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    check(&fixture, grow.clone().with_validate_only(true), &[]).await;
    check(&fixture, grow, &[r#"Topic t {"partitions":2}"#]).await;

    let partition =
        delete_records_request::DeleteRecordsPartition::default().with_partition_index(9).with_offset(5);
    let topic =
        delete_records_request::DeleteRecordsTopic::default().with_name(t()).with_partitions(vec![partition]);
    check(
        &fixture,
        DeleteRecordsRequest::default().with_topics(vec![topic]),
        &[r#"Topic t {"partition":9,"before":5}"#],
    )
    .await;

    let config = |name: &str| {
        alter_configs_request::AlterableConfig::default().with_name(text(name)).with_value(Some(text("7")))
    };
    let configs = ["log.retention.ms", "listener.name.a.ssl.key.password", "pasword"].map(config);
    let brokers = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(4)
        .with_configs(configs.into());
    let hidden = r#"Broker  {"configs":{"log.retention.ms":"7","listener.name.a.ssl.key.password":"[hidden]","pasword":"[hidden]"}}"#;
    check(&fixture, AlterConfigsRequest::default().with_resources(vec![brokers]), &[hidden]).await;

    let partition = alter_partition_reassignments_request::ReassignablePartition::default()
        .with_replicas(Some(vec![BrokerId(8)]));
    let topic = alter_partition_reassignments_request::ReassignableTopic::default()
        .with_name(t())
        .with_partitions(vec![partition]);
    let reassign = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    check(&fixture, reassign, &[r#"Topic t {"partition":0,"replicas":[8]}"#]).await;

    let topic = elect_leaders_request::TopicPartitions::default().with_topic(t()).with_partitions(vec![0]);
    let elect = ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic]));
    check(&fixture, elect, &[r#"Topic t {"partition":0,"election":"Preferred"}"#]).await;

    let topic = write_txn_markers_request::WritableTxnMarkerTopic::default()
        .with_name(t())
        .with_partition_indexes(vec![9]);
    let marker = write_txn_markers_request::WritableTxnMarker::default()
        .with_producer_id(ProducerId(4))
        .with_topics(vec![topic]);
    let abort = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    check(&fixture, abort, &[r#"Topic t {"partition":9,"producerId":4,"commit":false}"#]).await;

    let feature = update_features_request::FeatureUpdateKey::default()
        .with_feature(text("f"))
        .with_max_version_level(2);
    check(
        &fixture,
        UpdateFeaturesRequest::default().with_feature_updates(vec![feature]),
        &[r#"Feature f {"level":2}"#],
    )
    .await;

    let group = || GroupId(text("g"));
    check(&fixture, DeleteGroupsRequest::default().with_groups_names(vec![group()]), &["Group g null"]).await;
    check(&fixture, OffsetDeleteRequest::default().with_group_id(group()), &["Group g null"]).await;
    check(&fixture, UnregisterBrokerRequest::default().with_broker_id(BrokerId(8)), &["Broker 8 null"]).await;
    check(&fixture, AddRaftVoterRequest::default().with_voter_id(8), &["Broker 8 null"]).await;
    check(&fixture, RemoveRaftVoterRequest::default().with_voter_id(8), &["Broker 8 null"]).await;
}

#[test]
fn a_change_that_has_timed_out_may_still_happen() {
    let result = |code| {
        let event = Change::new("Topic", "t", Value::Null, code)
            .event(&Actor::at([0; 4].into(), ""), ApiKey::DeleteTopics);
        json!(event)["result"].clone()
    };
    assert_eq!([0, 7, 3].map(result), ["ok", "unknown", "failed"]);
}
