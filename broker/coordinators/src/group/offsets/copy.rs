//! Offsets that a link copies from the same group on its source.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::OffsetCommitRequest;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;

use super::super::Groups;
use super::super::context::Context;
use super::{Committed, Offsets, commit};

/// The version of OffsetCommit that is used. It determines only error codes.
const VERSION: i16 = 9;

/// Stored as the leader epoch of a copied offset. Clients see none.
const COPIED: i32 = -2;

/// Partitions, by group and topic.
pub type GroupPartitions = BTreeMap<String, BTreeMap<String, Vec<i32>>>;

/// The partitions of a link's topics that have copied offsets.
pub(in super::super) fn copied(ctx: &Context<'_>, offsets: &Offsets, link: &str) -> GroupPartitions {
    let mut found = GroupPartitions::new();
    for (group, topic, partition, Committed { value, .. }) in offsets.committed.iter() {
        if value.leader_epoch == COPIED
            && ctx.image.topic(topic).and_then(|topic| topic.active_link()).is_some_and(|it| it.link == link)
        {
            found.entry(group.to_string()).or_default().entry(topic.to_string()).or_default().push(partition);
        }
    }
    found
}

/// Commits the offsets that have changed, and deletes copied offsets for which the request has a negative one. Offsets
/// that were committed here are never replaced.
///
/// # Errors
/// `NonEmptyGroup` while the group has members or such offsets, or the error of the commit.
pub(in super::super) fn copy(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    offsets: &mut Offsets,
    mut request: OffsetCommitRequest,
) -> Result<(), ResponseError> {
    let id = &request.group_id.0;
    if groups.get(id).is_some_and(|group| !group.is_empty()) {
        return Err(ResponseError::NonEmptyGroup);
    }
    let (renew_before_ms, mut has_own) =
        (ctx.now_ms.saturating_sub(ctx.config.offsets_retention_ms / 2), false);
    let mut is_needed = |new: &OffsetCommitRequestPartition, Committed { value: old, .. }: &Committed| {
        has_own |= old.leader_epoch != COPIED;
        old.leader_epoch == COPIED
            && (new.committed_offset != old.offset
                || old.commit_timestamp_ms < renew_before_ms
                || new.committed_metadata.as_ref() != Some(&old.metadata))
    };
    request
        .topics
        .retain(|topic| ctx.image.topic(&topic.name).is_some_and(|topic| topic.active_link().is_some()));
    request.topics.retain_mut(|topic| {
        let name = &topic.name.0;
        topic.partitions.retain_mut(|new| {
            new.committed_leader_epoch = COPIED;
            let old = offsets.committed.get(id, name, new.partition_index);
            if new.committed_offset >= 0 {
                return old.is_none_or(|old| is_needed(new, old));
            }
            if old.is_some_and(|old| is_needed(new, old))
                && !offsets.is_pending(id, name, new.partition_index)
            {
                offsets.delete(ctx, id, [(name.clone(), new.partition_index)]);
            }
            false
        });
        !topic.partitions.is_empty()
    });
    let response = commit(ctx, groups, offsets, &request, VERSION);
    let mut codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|p| p.error_code);
    codes
        .find_map(ResponseError::try_from_code)
        .or(has_own.then_some(ResponseError::NonEmptyGroup))
        .map_or(Ok(()), Err)
}
