//! Commits offsets, and checks at the end that they are there.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, TopicName,
};

use super::route::Answer;
use super::{Route, text};
use crate::mix::Feature;
use crate::oracle::Topic;
use crate::os::now;
use crate::random::pause;
use crate::report::{count_feature, ensure};
use crate::run::{PATIENCE, Run};

/// Which offset is committed does not matter.
pub const OFFSET: i64 = 7;

/// A commit without a member.
pub fn commit_request(group: &str, topic: &str, partition: i32) -> OffsetCommitRequest {
    let partition =
        OffsetCommitRequestPartition::default().with_partition_index(partition).with_committed_offset(OFFSET);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text(topic)))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default().with_group_id(GroupId(text(group))).with_topics(vec![topic])
}

pub async fn commit(route: &mut Route, request: &OffsetCommitRequest) -> Answer<OffsetCommitResponse> {
    route.retry(9, request, |response| response.topics[0].partitions[0].error_code).await
}

pub fn fetch_request<'a>(groups: impl IntoIterator<Item = &'a String>) -> OffsetFetchRequest {
    let group = |name: &String| {
        OffsetFetchRequestGroup::default().with_group_id(GroupId(text(name))).with_topics(None)
    };
    OffsetFetchRequest::default()
        .with_require_stable(true)
        .with_groups(groups.into_iter().map(group).collect())
}

/// Whether a group has its offset; `None` if that is not known yet.
pub fn has_offset(group: &OffsetFetchResponseGroup) -> Option<bool> {
    let partitions = || group.topics.iter().flat_map(|topic| &topic.partitions);
    let is_known = group.error_code == 0 && partitions().all(|partition| partition.error_code == 0);
    is_known.then(|| partitions().any(|partition| partition.committed_offset == OFFSET))
}

pub async fn commit_to_new_groups(run: &Run) {
    let mut route = Route::new(run);
    while !run.is_ending.get() {
        let group = run.groups.borrow_mut().add_single_commit(None);
        let error = commit(&mut route, &commit_request(&group, Topic::Plain.name(), 0)).await.error;
        ensure!(error.is_none(), "retries succeed", "the commit of {group}: {error:?}");
        tracing::debug!("broker {} has committed {group}", route.broker);
        run.groups.borrow_mut().acknowledged_ms.insert(group, chronik_base_clock::now_ms());
        count_feature(Feature::Offsets);
        pause(10..=500).await;
    }
}

pub async fn check_committed(run: &Run) {
    let mut expected = run.groups.borrow().expected(&run.records.borrow());
    let (mut route, deadline) = (Route::new(run), now() + PATIENCE);
    while !expected.is_empty() {
        ensure!(now() < deadline, "transactions end", "the offsets of {expected:?} are not known");
        let response = route.call(8, &fetch_request(expected.keys())).await;
        for group in response.iter().flat_map(|response| &response.groups) {
            if let Some(found) = has_offset(group) {
                let (name, state) =
                    (&**group.group_id, if found { "has an aborted offset" } else { "lacks its offset" });
                ensure!(
                    expected.remove(name) == Some(found),
                    "committed offsets",
                    "{name} {state} on broker {}",
                    route.broker
                );
            }
        }
        route.move_on().await;
    }
}

/// Checks that a restored cluster has the commits from before its recovery point. Returns the time of the newest one that it has: it must
/// also have all records from before that time.
pub async fn check_restored(run: &Run, recovery_point_ms: Option<i64>) -> Option<i64> {
    let (mut unknown, mut route, mut newest_ms) =
        (run.groups.borrow().commit_times_ms(), Route::new(run), None);
    while !unknown.is_empty() {
        let response = route.call(8, &fetch_request(unknown.keys())).await;
        for group in
            response.iter().flat_map(|response| &response.groups).filter(|group| has_offset(group).is_some())
        {
            let commit_ms = unknown.remove(&**group.group_id);
            if group.topics.is_empty() {
                let acknowledged_ms = run.groups.borrow_mut().acknowledged_ms.remove(&**group.group_id);
                ensure!(
                    acknowledged_ms.is_none_or(|ms| Some(ms) >= recovery_point_ms),
                    "recovery point",
                    "{} lacks its offset",
                    &**group.group_id
                );
            }
            // The offset may have been set back to the end of its partition.
            newest_ms = newest_ms.max(commit_ms.filter(|_| !group.topics.is_empty()));
        }
        route.move_on().await;
    }
    newest_ms
}
