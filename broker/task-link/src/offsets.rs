//! Brings the offsets of a source's groups to their coordinators here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_client::error_name;
use chronik_cluster_coordinators::coordinator;
use chronik_cluster_peer::message::link::{
    ControllerReport, GroupOffset, GroupOffsets, LinkRequest, LinkResponse,
};
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::link::status::some_of;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::simulated_bug;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest};

use super::LinkService;
use super::held_offsets::Released;
use super::source::{Groups, SourceOffsets, topic_name};
use super::status::Progress;

/// The maximum number of offsets in one batch of a coordinator.
const OFFSETS_MAX: usize = 500;
/// The maximum number of batches in one request to a broker.
const BATCHES_MAX: usize = 200;
const COMMIT_LIMIT: Duration = Duration::from_secs(5);

/// Makes the request for batches of one type of groups.
type NewRequest = fn(Vec<GroupOffsets>) -> LinkRequest;

/// The offset as it may be committed here: never beyond the copy, or a consumer would skip the records that get these offsets.
fn clamped(image: &MetadataImage, progress: &Progress, offset: &GroupOffset) -> Option<GroupOffset> {
    let id = TopicIdPartition { topic_id: image.topic(&offset.topic)?.id, partition: offset.partition };
    let copy = progress.partitions.get(&id).filter(|copy| copy.is_verified)?;
    Some(GroupOffset { offset: offset.offset.min(copy.high_watermark), ..offset.clone() })
}

/// The [`clamped`] offsets of these groups.
fn batches<'a>(
    image: &MetadataImage,
    progress: &Progress,
    groups: impl Iterator<Item = (&'a String, &'a Vec<GroupOffset>)>,
) -> Vec<GroupOffsets> {
    let mut batches = Vec::new();
    for (group, offsets) in groups {
        let offsets: Vec<_> = offsets.iter().filter_map(|offset| clamped(image, progress, offset)).collect();
        batches.extend(
            offsets
                .chunks(OFFSETS_MAX)
                .map(|some| GroupOffsets { group: group.clone(), offsets: some.to_vec() }),
        );
    }
    batches
}

impl LinkService {
    /// Commits the `released` offsets of the partitions in `progress`, and deletes those that the `source` has deleted. Adds its problems and notes to `report`.
    pub(super) async fn copy_offsets(
        &self,
        source: &SourceOffsets,
        released: &Released,
        progress: &Progress,
        report: &mut ControllerReport,
    ) {
        if source.may_be_incomplete {
            // If the source shows some groups, the link's user may probably describe the selected ones.
            if source.committed.is_empty() {
                report.problems.push(Groups::HIDDEN.to_owned());
            } else {
                report.notes.push(Groups::HIDDEN.to_owned());
            }
        }
        for (code, groups) in &source.refused {
            let groups = some_of(groups.iter().map(String::as_str));
            let refused = format!("The source answers {} for the offsets of {groups}.", error_name(*code));
            match ResponseError::try_from_code(*code) {
                Some(ResponseError::UnsupportedVersion) => {
                    report.notes.push(format!("{refused} Set them by hand."))
                }
                Some(ResponseError::GroupAuthorizationFailed | ResponseError::TopicAuthorizationFailed) => {
                    report.problems.push(format!(
                        "{refused} The link's user needs Describe on the groups that it selects."
                    ))
                }
                _ => report.problems.push(format!("{refused} The link tries again.")),
            }
        }

        for (code, groups) in self.send_to_coordinators(source, released, progress).await {
            let groups = some_of(groups.iter().map(String::as_str));
            if code == ResponseError::NonEmptyGroup.code() {
                report.notes.push(format!(
                    "The offsets of {groups} are not copied: consumers here use these groups. To copy \
                     them again, delete the groups here, unless they read promoted topics, too: they would lose their \
                     offsets in those."
                ));
            } else if code == ResponseError::GroupIdNotFound.code() {
                report.problems.push(format!(
                    "The offsets of {groups} are not copied: these are share groups on one cluster, and consumer groups on the \
                     other. Delete them here, or do not select them."
                ));
            } else if code == ResponseError::PolicyViolation.code() {
                report.problems.push(format!(
                    "The offsets of {groups} are not copied: the groups here have used up chronik.group.memory.bytes. Raise it, or \
                     select fewer groups."
                ));
            } else {
                report.problems.push(format!(
                    "The offsets of {groups} cannot be committed here: {}. The link tries again.",
                    error_name(code)
                ));
            }
        }
    }

    /// Has the coordinators commit the offsets. Returns the groups for which that has failed, by error code.
    async fn send_to_coordinators(
        &self,
        source: &SourceOffsets,
        released: &Released,
        progress: &Progress,
    ) -> BTreeMap<i16, BTreeSet<String>> {
        let image = self.metadata.image();
        let committed = batches(&image, progress, released.committed.iter().chain(&source.deleted));
        let mut shared = batches(&image, progress, released.shared.iter().chain(&source.deleted_shared));
        simulated_bug!(ShareOffsetsUnclamped => shared = source.shared.clone().into_iter().map(|(group, offsets)| GroupOffsets { group, offsets }).collect());

        let mut failed: BTreeMap<i16, BTreeSet<String>> = BTreeMap::new();
        let kinds: [(_, NewRequest); 2] =
            [(committed, LinkRequest::CopyOffsets), (shared, LinkRequest::CopyShareOffsets)];
        for (batches, request) in kinds {
            for (broker, batches) in self.by_coordinator(batches).await {
                for batches in batches.chunks(BATCHES_MAX) {
                    let codes = match self.ask(broker, request(batches.to_vec()), COMMIT_LIMIT).await {
                        Some(LinkResponse::Copied(codes)) => codes,
                        _ => vec![ResponseError::CoordinatorNotAvailable.code(); batches.len()],
                    };
                    for (batch, code) in batches.iter().zip(codes).filter(|(_, code)| *code != 0) {
                        failed.entry(code).or_default().insert(batch.group.clone());
                    }
                }
            }
        }
        failed
    }

    async fn by_coordinator(&self, batches: Vec<GroupOffsets>) -> BTreeMap<BrokerId, Vec<GroupOffsets>> {
        // The topic of the offsets is created only when there are some.
        let topic = if batches.is_empty() { None } else { self.groups.ensure_topic().await.ok() };
        let mut by_coordinator: BTreeMap<BrokerId, Vec<GroupOffsets>> = BTreeMap::new();
        for batch in batches {
            let partition =
                topic.as_ref().and_then(|topic| topic.partition(self.groups.partition_of(&batch.group)?));
            // Without a coordinator, this broker gives the error.
            by_coordinator.entry(partition.map_or(self.broker_id, |p| p.leader)).or_default().push(batch);
        }
        by_coordinator
    }

    /// Commits copied offsets as the coordinator of these groups. Returns an error code for each batch.
    pub(super) async fn commit_offsets(&self, groups: Vec<GroupOffsets>) -> Vec<i16> {
        let commits = groups.into_iter().map(|batch| {
            let pending = self.groups.call(&batch.group, Call::CopyOffsets(commit_request(&batch)));
            coordinator::answer(pending, |answer| match answer {
                Answer::CopyOffsets(result) => Some(result),
                _ => None,
            })
        });
        let results = join_all(commits.collect::<Vec<_>>()).await;
        results.into_iter().map(|result| result.flatten().err().map_or(0, |error| error.code())).collect()
    }
}

/// The request has no leader epochs, since those of the source mean nothing here.
fn commit_request(GroupOffsets { group, offsets }: &GroupOffsets) -> OffsetCommitRequest {
    let topics = offsets.chunk_by(|one, next| one.topic == next.topic).map(|of_topic| {
        let partitions = of_topic.iter().map(|offset| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(offset.partition)
                .with_committed_offset(offset.offset)
                .with_committed_metadata(Some(offset.metadata.clone().into()))
        });
        OffsetCommitRequestTopic::default()
            .with_name(topic_name(&of_topic[0].topic))
            .with_partitions(partitions.collect())
    });
    OffsetCommitRequest::default().with_group_id(GroupId(group.clone().into())).with_topics(topics.collect())
}
