//! Offsets that a link copies from the same group on its source.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::OffsetCommitRequest;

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
            && ctx
                .image
                .topic(topic)
                .and_then(|topic| topic.active_link())
                .is_some_and(|linked| linked.link == link)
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

    let has_own_offsets = keep_changes(ctx, offsets, &mut request);
    let response = commit(ctx, groups, offsets, &request, VERSION);

    let mut codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|p| p.error_code);
    match codes.find_map(ResponseError::try_from_code) {
        Some(error) => Err(error),
        None if has_own_offsets => Err(ResponseError::NonEmptyGroup),
        None => Ok(()),
    }
}

/// Reduces the request to the offsets that have to be committed, and carries out its deletions. Returns whether it has
/// named offsets that were committed here.
fn keep_changes(ctx: &mut Context<'_>, offsets: &mut Offsets, request: &mut OffsetCommitRequest) -> bool {
    let id = &request.group_id.0;
    request
        .topics
        .retain(|topic| ctx.image.topic(&topic.name).is_some_and(|topic| topic.active_link().is_some()));

    // An offset that stays the same is committed again before it would expire.
    let renew_before_ms = ctx.now_ms.saturating_sub(ctx.config.offsets_retention_ms / 2);
    let mut has_own_offsets = false;
    for topic in &mut request.topics {
        let name = &topic.name.0;
        topic.partitions.retain_mut(|new| {
            new.committed_leader_epoch = COPIED;
            let is_deletion = new.committed_offset < 0;
            let Some(Committed { value: old, .. }) = offsets.committed.get(id, name, new.partition_index)
            else {
                return !is_deletion;
            };
            if old.leader_epoch != COPIED {
                has_own_offsets = true;
                return false;
            }

            let is_outdated = new.committed_offset != old.offset
                || old.commit_timestamp_ms < renew_before_ms
                || new.committed_metadata.as_ref() != Some(&old.metadata);
            if is_deletion && is_outdated && !offsets.is_pending(id, name, new.partition_index) {
                offsets.delete(ctx, id, [(name.clone(), new.partition_index)]);
            }
            is_outdated && !is_deletion
        });
    }

    request.topics.retain(|topic| !topic.partitions.is_empty());
    has_own_offsets
}
