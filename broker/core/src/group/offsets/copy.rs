//! Offsets that a link copies from the same group on its source.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::OffsetCommitRequest;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;

use super::super::context::Context;
use super::super::{Group, Groups};
use super::{Committed, Offsets, commit};

/// Of OffsetCommit; it determines only error codes.
const VERSION: i16 = 9;

/// Commits those of the offsets that differ. A group that has consumed here is never moved back.
///
/// # Errors
/// `NonEmptyGroup` while the group has members, or the error of the commit.
pub(in super::super) fn copy(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    offsets: &mut Offsets,
    mut request: OffsetCommitRequest,
) -> Result<(), ResponseError> {
    let id = &request.group_id.0;
    let has_had_members = match groups.get(id) {
        Some(group) if !group.is_empty() => return Err(ResponseError::NonEmptyGroup),
        Some(Group::Classic(group)) => group.protocol_type().is_some(),
        Some(Group::Consumer(_)) => true,
        None => false,
    };
    let renew_before_ms = ctx.now_ms.saturating_sub(ctx.config.offsets_retention_ms / 2);
    let is_needed = |new: &OffsetCommitRequestPartition, old: &Committed| match new
        .committed_offset
        .saturating_sub(old.value.offset)
    {
        0 => {
            old.value.commit_timestamp_ms < renew_before_ms
                || new.committed_metadata.as_ref() != Some(&old.value.metadata)
        }
        // Copied offsets have no epoch.
        ..0 => !has_had_members && old.value.leader_epoch < 0,
        1.. => true,
    };
    request.topics.retain_mut(|topic| {
        let name = &topic.name.0;
        topic.partitions.retain(|new| {
            offsets.committed.get(id, name, new.partition_index).is_none_or(|old| is_needed(new, old))
        });
        !topic.partitions.is_empty() && ctx.image.topic(name).is_some_and(|topic| topic.mirror().is_some())
    });
    let response = commit(ctx, groups, offsets, &request, VERSION);
    let mut codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|p| p.error_code);
    codes.find_map(ResponseError::try_from_code).map_or(Ok(()), Err)
}
