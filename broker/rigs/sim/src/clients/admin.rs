//! Creates topics, deletes records, and moves replicas.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, DeleteRecordsRequest,
    DeleteTopicsRequest, ElectLeadersRequest, MetadataRequest, TopicName,
};
use uuid::Uuid;

use super::{Route, name_of, text};
use crate::cluster::LEADER_RACK;
use crate::mix::Feature;
use crate::oracle::Topic;
use crate::random::{number, one_in, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::Run;

pub fn definition(run: &Run, topic: Topic) -> CreatableTopic {
    let has = |feature: Feature| topic == Topic::Mixed && run.mix.has(feature);
    let policy = match (has(Feature::Compaction), has(Feature::Retention) || has(Feature::DeleteRecords)) {
        (true, true) => "compact,delete",
        (true, false) => "compact",
        (false, _) => "delete",
    };
    let retention_ms =
        if has(Feature::Retention) { Topic::RETENTION.as_millis().to_string() } else { "-1".to_string() };
    let tombstones_ms = run.records.borrow().tombstone_retention.as_millis().to_string();
    let mut settings = vec![
        ("cleanup.policy", policy),
        ("delete.retention.ms", &tombstones_ms),
        ("retention.ms", &retention_ms),
    ];
    settings.extend(super::profiles::of(run, topic).map(|profile| ("chronik.wal.profile", profile)));
    if topic == Topic::Plain && run.mix.has(Feature::Balancing) {
        settings.push(("chronik.leader.racks", LEADER_RACK));
    }
    if topic == Topic::Unclean {
        settings.extend([("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")]);
    }
    let setting =
        |(name, value)| CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)));
    CreatableTopic::default()
        .with_name(name_of(topic))
        .with_num_partitions(topic.partitions().count() as i32)
        .with_replication_factor(if topic == Topic::Unclean { 2 } else { -1 })
        .with_configs(settings.into_iter().map(setting).collect())
}

/// Creates a topic unless it exists, and returns its id. A broker that is behind may name an earlier one of the same name.
pub async fn create_topic(route: &mut Route, topic: CreatableTopic) -> Uuid {
    let wanted = MetadataRequestTopic::default().with_name(Some(topic.name.clone()));
    let request = CreateTopicsRequest::default().with_timeout_ms(route.timeout_ms()).with_topics(vec![topic]);
    loop {
        let answer = route.retry(7, &request, |response| response.topics[0].error_code).await;
        match answer.error {
            None => return answer.response.topics[0].topic_id,
            Some(ResponseError::TopicAlreadyExists) => {
                let known =
                    route.call(12, &MetadataRequest::default().with_topics(Some(vec![wanted.clone()]))).await;
                if let Some(known) =
                    known.as_ref().map(|known| &known.topics[0]).filter(|known| known.error_code == 0)
                {
                    return known.topic_id;
                }
            }
            error => ensure!(
                error == Some(ResponseError::InvalidReplicationFactor),
                "retries succeed",
                "{:?}",
                answer.response
            ),
        }
        route.move_on().await;
    }
}

pub async fn delete_topic(route: &mut Route, id: Uuid) {
    let topic = DeleteTopicState::default().with_name(None).with_topic_id(id);
    let request = DeleteTopicsRequest::default().with_timeout_ms(route.timeout_ms()).with_topics(vec![topic]);
    // After an attempt without an answer, the topic is unknown.
    let code = |code: i16| if code == ResponseError::UnknownTopicId.code() { 0 } else { code };
    route.retry(6, &request, |response| code(response.responses[0].error_code)).await;
}

pub async fn delete_records(run: &Run) {
    let mut route = Route::new(run);
    while let Some(partition) = pick(Topic::Mixed.partitions()).filter(|_| !run.is_ending.get()) {
        let offset =
            (run.records.borrow().end(partition) - if one_in(2) { 0 } else { number(0..=20) as i64 }).max(0);
        run.records.borrow_mut().request_deletion(partition, offset);
        let wanted = DeleteRecordsPartition::default().with_partition_index(partition.1).with_offset(offset);
        let topic =
            DeleteRecordsTopic::default().with_name(name_of(partition.0)).with_partitions(vec![wanted]);
        let request = DeleteRecordsRequest::default().with_timeout_ms(2500).with_topics(vec![topic]);
        // A new leader refuses offsets beyond the high watermark that it knows so far.
        if route
            .retry(2, &request, |response| response.topics[0].partitions[0].error_code)
            .await
            .error
            .is_none()
        {
            tracing::debug!("broker {} has deleted {partition} before {offset}", route.broker);
            run.records.borrow_mut().deletion_acknowledged(partition, offset);
            count_feature(Feature::DeleteRecords);
        }
        pause(100..=4000).await;
    }
}

/// Moves partitions, also those of the coordinators, between the four brokers.
pub async fn move_replicas(run: &Run) {
    let mut route = Route::new(run);
    let mut topics = vec![
        Topic::Plain.name(),
        Topic::Mixed.name(),
        Topic::Mixed.name(),
        "__consumer_offsets",
        "__transaction_state",
    ];
    if run.mix.has(Feature::UncleanElections) {
        topics.extend([Topic::Unclean.name(); 3]);
    }
    if run.mix.has(Feature::ReplicatedAcks) {
        topics.push(Topic::Replicated.name());
    }
    if run.mix.has(Feature::ShareGroup) {
        topics.push("__share_group_state");
    }
    while let Some(&topic) = pick(&topics).filter(|_| !run.is_ending.get()) {
        let mut replicas: Vec<BrokerId> = run.cluster.brokers().map(|id| BrokerId(id as i32)).collect();
        replicas.sort_by_cached_key(|_| number(0..=1000));
        let is_unclean = topic == Topic::Unclean.name();
        let is_large = topic == Topic::Plain.name() && run.mix.has(Feature::LimitedDisks);
        replicas.truncate(if is_unclean { 2 } else { 3 });
        let partition = ReassignablePartition::default()
            .with_partition_index(if is_unclean || topic == Topic::Replicated.name() {
                0
            } else {
                number(0..=1) as i32
            })
            .with_replicas(Some(replicas));
        let topic =
            ReassignableTopic::default().with_name(TopicName(text(topic))).with_partitions(vec![partition]);
        let request =
            AlterPartitionReassignmentsRequest::default().with_timeout_ms(2500).with_topics(vec![topic]);
        let answer = route.retry(0, &request, |response| response.error_code).await;
        if answer.response.responses.first().is_some_and(|topic| topic.partitions[0].error_code == 0) {
            tracing::debug!("moving {} {:?}", &*request.topics[0].name, request.topics[0].partitions[0]);
            count_feature(Feature::Moves);
        }
        pause(100..=2000).await;
        // The first replica takes over, if it has caught up.
        elect_preferred_leaders(&mut route).await;
        // Others wait for a moment without moves.
        pause(if is_large { 10_000..=30_000 } else { 100..=2000 }).await;
    }
}

pub async fn elect_preferred_leaders(route: &mut Route) {
    route.call(2, &ElectLeadersRequest::default().with_topic_partitions(None).with_timeout_ms(2500)).await;
}

/// Never returns.
pub async fn keep_preferred_leaders(run: &Run) {
    loop {
        pause(500..=1500).await;
        elect_preferred_leaders(&mut Route::new(run)).await;
    }
}
