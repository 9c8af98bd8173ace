//! Deletes a topic and creates it again. Neither records nor committed offsets may outlive it.

use std::collections::BTreeSet;

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use uuid::Uuid;

use super::admin::{create_topic, delete_topic};
use super::consumer::{fetch, visible};
use super::offsets::{commit, commit_request, fetch_request, has_offset};
use super::producer::produce_one;
use super::{Route, text};
use crate::mix::Feature;
use crate::random::{one_in, pause};
use crate::report::{count_feature, ensure};
use crate::run::Run;

const NAME: &str = "recreated";

pub async fn recreate(run: &Run) {
    let mut route = Route::new(run);
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(NAME)))
        .with_num_partitions(1)
        .with_replication_factor(-1);
    let mut deleted: BTreeSet<Uuid> = BTreeSet::new();
    // The groups whose commits were all answered before a topic was deleted.
    let mut old_groups: Vec<String> = Vec::new();
    for round in 0_usize.. {
        let id = loop {
            match create_topic(&mut route, topic.clone()).await {
                id if deleted.contains(&id) => route.move_on().await,
                id => break id,
            }
        };
        write_and_read(&mut route, id, round).await;
        // The next deletion would remove offsets that have outlived this one.
        if run.is_ending.get() || round > 0 && one_in(3) {
            break;
        }
        let group = format!("recreated-{round}");
        let committed = commit(&mut route, &commit_request(&group, NAME, 0)).await;
        old_groups.extend((committed.unanswered == 0).then_some(group));
        pause(100..=3000).await;
        delete_topic(&mut route, id).await;
        deleted.insert(id);
        count_feature(Feature::RecreatedTopics);
    }
    while !run.is_ending.get() {
        pause(500..=500).await;
    }
    // All coordinators know of the deletions by then.
    run.cluster.wait_until_well().await;
    pause(2000..=2000).await;
    for group in &old_groups {
        let answer = route.retry(8, &fetch_request([group]), |response| response.groups[0].error_code).await;
        ensure!(
            has_offset(&answer.response.groups[0]) == Some(false),
            "deletions stay",
            "{group} has an offset of a deleted topic"
        );
    }
}

/// The topic has the record of this round, and none of another.
async fn write_and_read(route: &mut Route, id: Uuid, round: usize) {
    produce_one(route, id, round).await;
    if let Some(data) = fetch(route, id, 0, 0, false).await {
        let (records, _) = visible(&data, 0);
        ensure!(
            records.values().all(|other| *other == round),
            "deletions stay",
            "topic {round} has the records {records:?}"
        );
    }
}
