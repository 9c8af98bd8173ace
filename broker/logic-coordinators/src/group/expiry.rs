//! The expiry of committed offsets (KIP-211), and of empty groups without offsets.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::GroupId;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::protocol::StrBytes;

use super::classic::{ClassicGroup, State};
use super::context::Context;
use super::offsets::{GroupOffsets, Offsets};
use super::record::{self, OffsetValue};
use super::{Group, Groups};

/// Runs every `offsets.retention.check.interval.ms`.
pub(super) fn expire(ctx: &mut Context<'_>, groups: &mut Groups, offsets: &mut Offsets) {
    let mut empty = Vec::new();
    for (id, group) in groups.iter() {
        if let Some(committed) = offsets.of(id) {
            let expired_offsets =
                expired(ctx, group, committed, |topic, partition| offsets.is_pending(id, topic, partition));
            for (topic, partition) in &expired_offsets {
                ctx.expired("committed offsets expired", format_args!("{id} {topic}-{partition}"));
            }
            offsets.delete(ctx, id, expired_offsets);
        }
        // As in Kafka, share groups never expire.
        if !matches!(group, Group::Share(_))
            && group.is_empty()
            && offsets.of(id).is_none()
            && !offsets.has_pending(id)
        {
            empty.push(id.clone());
        }
    }
    for id in empty {
        ctx.expired("groups without members and offsets removed", &id);
        remove(ctx, groups, &id);
    }
}

/// The committed offsets that have expired, except those that a pending transaction may replace.
fn expired(
    ctx: &Context<'_>,
    group: &Group,
    committed: &GroupOffsets,
    is_pending: impl Fn(&StrBytes, i32) -> bool,
) -> Vec<(StrBytes, i32)> {
    let Some(retained_since) = retention(group) else { return Vec::new() };
    let is_over = |value: &OffsetValue| match value.expire_timestamp_ms {
        Some(at_ms) => ctx.now.is_over(at_ms, at_ms.saturating_sub(value.commit_timestamp_ms)),
        None => ctx.now.age_ms(retained_since(value)) >= ctx.config.offsets_retention_ms,
    };
    let mut expired_offsets = Vec::new();
    for (topic, partitions) in committed.iter().filter(|(topic, _)| !group.is_subscribed_to(topic)) {
        let over = partitions.iter().filter(|(_, committed)| is_over(&committed.value));
        let over = over.map(|(partition, _)| *partition).filter(|partition| !is_pending(topic, *partition));
        expired_offsets.extend(over.map(|partition| (topic.clone(), partition)));
    }
    expired_offsets
}

/// The start of the retention time of an offset; `None` if the group's offsets do not expire.
fn retention(group: &Group) -> Option<impl Fn(&OffsetValue) -> i64> {
    let since_ms = match group {
        // Offsets of topics with subscribers are kept; the others expire after their commit.
        Group::Consumer(_) | Group::Share(_) | Group::Streams(_) => None,
        Group::Classic(group) => classic_retention(group)?,
    };
    Some(move |value: &OffsetValue| since_ms.unwrap_or(value.commit_timestamp_ms))
}

/// The time since which the group is unused. `Some(None)` means that the retention starts with the commit.
fn classic_retention(group: &ClassicGroup) -> Option<Option<i64>> {
    match (group.protocol_type(), group.state()) {
        // A simple group has no members, so only its commits show that it is used.
        (None, _) => Some(None),
        (Some(_), State::Empty) => Some(group.state_since_ms()),
        // Offsets of subscribed topics are kept; the others expire after their commit.
        (Some(_), State::Stable) if group.has_consumer_type() && group.knows_subscriptions() => Some(None),
        _ => None,
    }
}

fn remove(ctx: &mut Context<'_>, groups: &mut Groups, id: &StrBytes) {
    match groups.remove(id) {
        Some(Group::Classic(group)) => {
            group.cancel_timers(ctx);
            ctx.record(record::group_key(id), None);
        }
        Some(Group::Consumer(group)) => ctx.step.records.extend(group.tombstones()),
        Some(Group::Streams(group)) => ctx.step.records.extend(group.tombstones()),
        Some(Group::Share(_)) => ctx.record(record::share_key(id, None), None),
        None => {}
    }
}

/// DeleteGroups for one group.
pub(super) fn delete_group(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    offsets: &mut Offsets,
    id: GroupId,
) -> DeletableGroupResult {
    let error = match groups.get(&id.0) {
        None => ResponseError::GroupIdNotFound.code(),
        Some(group) if !group.is_empty() => ResponseError::NonEmptyGroup.code(),
        Some(_) => {
            offsets.delete_all(ctx, &id);
            remove(ctx, groups, &id);
            0
        }
    };
    DeletableGroupResult::default().with_group_id(id).with_error_code(error)
}
