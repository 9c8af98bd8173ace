//! Brings the progress of a source's share groups here, and says where groups will behave differently.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_coordinators::coordinator;
use chronik_cluster_peer::message::link::{GroupOffset, GroupOffsets};
use chronik_logic_coordinators::group::{Answer, Call, ShareChange};
use chronik_logic_coordinators::share::state::StateRequest;
use chronik_logic_data::feature_level::LINKED_GROUPS_LEVEL;
use chronik_logic_data::link::status::{State, some_of};
use chronik_logic_data::metadata::link::Copied;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage};
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::GroupId;

use super::LinkService;
use super::source::{Groups, SourceOffsets};

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// The groups of which the link has copied settings.
pub(super) fn with_copied_settings(image: &MetadataImage, link: &str) -> BTreeSet<String> {
    let groups = image.links().copied_by(link).filter_map(|item| match item {
        Copied::GroupSetting { group, .. } => Some(group.clone()),
        _ => None,
    });
    groups.collect()
}

/// Below the feature level for them, share groups are left behind.
pub(super) fn level_note(groups: &Groups) -> Option<String> {
    let groups = some_of(groups.share_groups.iter().map(String::as_str));
    (!groups.is_empty()).then(|| {
        format!("The progress and the settings of share groups are not copied below feature level {LINKED_GROUPS_LEVEL}: {groups}.")
    })
}

/// The advice for groups whose settings the source refuses.
pub(super) fn unread_settings<'a>(groups: impl Iterator<Item = &'a String>) -> Option<String> {
    let groups = some_of(groups.map(String::as_str));
    (!groups.is_empty()).then(|| {
        format!(
            "The settings of {groups} cannot be read. Check that the link's user has DescribeConfigs on these groups."
        )
    })
}

/// What the workers of share groups should expect after a promotion.
pub(super) fn progress_notes(image: &MetadataImage, offsets: &SourceOffsets) -> Vec<String> {
    let groups_where = |holds: &dyn Fn(&str, &GroupOffset) -> bool| {
        let found =
            offsets.shared.iter().filter(|(group, starts)| starts.iter().any(|start| holds(group, start)));
        Some(some_of(found.map(|(group, _)| group.as_str()))).filter(|groups| !groups.is_empty())
    };
    let state_of = |topic: &str| Some(image.topic(topic)?.active_link()?.state);
    let has_read_only_dead_letters = |group: &str, start: &GroupOffset| {
        let settings = image.config(&ConfigResource::Group(group.to_owned()));
        let dead_letters = settings.and_then(|settings| state_of(settings.get(DEAD_LETTER_TOPIC)?));
        let is_promoted = state_of(&start.topic).is_none_or(|state| state == State::Promoting);
        is_promoted && dead_letters.is_some_and(|state| state != State::Promoting)
    };

    let without_start = groups_where(&|_, start| start.offset < 0).map(|groups| {
        format!("The source has no start offset of {groups} in some partitions. There, they begin with the first record of the copy.")
    });
    let read_only = groups_where(&has_read_only_dead_letters).map(|groups| {
        format!("The dead-letter topic of {groups} is a read-only copy. Promote it together with the topics that they read.")
    });
    without_start.into_iter().chain(read_only).collect()
}

impl LinkService {
    /// Stores copied start offsets as the coordinator of these groups. Returns an error code for each batch.
    pub(super) async fn store_share_offsets(&self, groups: Vec<GroupOffsets>) -> Vec<i16> {
        let results =
            join_all(groups.into_iter().map(|batch| self.store_share_batch(batch)).collect::<Vec<_>>()).await;
        results.into_iter().map(|result| result.err().map_or(0, |error| error.code())).collect()
    }

    /// The group may have members, which read other topics. In each partition, they either load the copied state, or their own
    /// state is not replaced.
    async fn store_share_batch(
        &self,
        GroupOffsets { group, offsets }: GroupOffsets,
    ) -> Result<(), ResponseError> {
        let create =
            Call::EmptyShareGroup { id: GroupId(group.clone().into()), change: ShareChange::AlterOffsets };
        let created = coordinator::answer(self.groups.call(&group, create), |answer| match answer {
            Answer::EmptyShareGroup(result) => Some(result),
            _ => None,
        });
        match created.await?.map_err(|refusal| refusal.code) {
            Ok(()) | Err(ResponseError::NonEmptyGroup) => {}
            Err(error) => return Err(error),
        }
        self.share_states.coordinator.ensure_topic().await?;

        let image = self.metadata.image();
        let mut starts = Vec::new();
        for GroupOffset { topic, partition, offset, .. } in offsets {
            // This broker may not know the topic yet.
            let topic_id = image.topic(&topic).ok_or(ResponseError::CoordinatorNotAvailable)?.id;
            starts.push((TopicIdPartition { topic_id, partition }, offset));
        }
        self.share_states.call(StateRequest::Copy { group, starts }).await.map(drop)
    }
}
