//! ConsumerGroupHeartbeat: a member joins with it, sends its subscription and its current partitions, and receives
//! its assignment (Kafka's `GroupMetadataManager.consumerGroupHeartbeat`).

use std::borrow::Cow;

use chronik_protocol::ids::TopicId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::super::context::{Context, own};
use super::super::record::{ConsumerRecord, Partitions};
use super::super::{Caller, Group, GroupRecord, Groups, overrides, record};
use super::member::updated_metadata;
use super::request::{self, LEAVE_EPOCH};
use super::update::{GroupUpdate, MemberUpdate, NewGroup, TargetMode, commit_update};
use super::{ConsumerGroup, Member, Refusal, STATIC_LEAVE_EPOCH, leave, migrate};

pub(in super::super) fn heartbeat(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    (request, version): (&ConsumerGroupHeartbeatRequest, i16),
    caller: &Caller,
    random: Uuid,
) -> ConsumerGroupHeartbeatResponse {
    let answer = request::check(ctx.config, request, version).and_then(|()| match request.member_epoch {
        LEAVE_EPOCH | STATIC_LEAVE_EPOCH => leave::leave(ctx, groups, request),
        _ => update_member(ctx, groups, request, caller, random),
    });
    answer.unwrap_or_else(Refusal::answer)
}

fn update_member(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    request: &ConsumerGroupHeartbeatRequest,
    caller: &Caller,
    random: Uuid,
) -> Result<ConsumerGroupHeartbeatResponse, Refusal> {
    let id = &request.group_id.0;
    let created = create_if_joining(ctx, groups, request)?;
    let group = match (&created, groups.get(id)) {
        (Some(created), _) => &created.group,
        (None, Some(Group::Consumer(group))) => group,
        (None, _) => return Err(not_found(id)),
    };
    group.check_max_size(ctx.config, &request.member_id)?;

    let is_new = request.member_id.is_empty();
    let member_id = if is_new { StrBytes::from_string(random.to_string()) } else { own(&request.member_id) };
    let mut records = Vec::new();
    let (member, replaced) = requesting_member(group, &member_id, request, &mut records)?;

    // The changes are computed as records first, so that a refusal leaves the group as it was.
    let metadata = updated_metadata(&member.metadata, request, caller);
    let owned = request.topic_partitions.as_deref().map(owned);
    let update = GroupUpdate { ctx, caller, group, member_id: &member_id, owned: owned.as_ref(), records };
    let result = update.run(MemberUpdate { member, replaced, metadata }, TargetMode::Refresh)?;
    let sends_assignment = request.member_epoch == 0 || request::is_full(request) || result.reassigned;
    let member = commit_update(ctx, groups, (id, &member_id), created, result)?;

    let response = ConsumerGroupHeartbeatResponse::default()
        .with_member_epoch(member.current.epoch)
        .with_heartbeat_interval_ms(overrides::heartbeat_interval_ms(ctx.image, ctx.config, id))
        .with_assignment(sends_assignment.then(|| request::assignment(&member.current.assigned)));
    Ok(response.with_member_id(Some(member_id)))
}

fn owned(topics: &[TopicPartitions]) -> Partitions {
    let mut owned = Partitions::new();
    for topic in topics {
        owned.entry(TopicId(topic.topic_id)).or_default().extend(&topic.partitions);
    }
    owned
}

/// The group to create if a member joins and there is none. An empty classic group is replaced; one with members is
/// migrated, if possible.
fn create_if_joining(
    ctx: &mut Context<'_>,
    groups: &Groups,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<Option<NewGroup>, Refusal> {
    let id = &request.group_id.0;
    let joins = request.member_epoch == 0;
    let before = match groups.get(id) {
        Some(Group::Consumer(_)) => return Ok(None),
        Some(Group::Classic(classic)) if joins && !classic.is_empty() => {
            return migrate::upgrade(ctx, classic).map(Some);
        }
        Some(Group::Classic(_)) if joins => vec![GroupRecord { key: record::group_key(id), value: None }],
        Some(_) => return Err(not_consumer(id)),
        None if joins => ctx.admit_new(id).map(|()| Vec::new())?,
        None => return Err(not_found(id)),
    };
    Ok(Some(NewGroup { group: ConsumerGroup::new(own(id)), before }))
}

pub(super) fn not_found(id: &StrBytes) -> Refusal {
    Refusal::new(ResponseError::GroupIdNotFound, format!("Consumer group {id} not found."))
}

pub(super) fn not_consumer(id: &StrBytes) -> Refusal {
    Refusal::new(ResponseError::GroupIdNotFound, format!("Group {id} is not a consumer group."))
}

/// The member as it was before the request; a new one if it joins. A returning static member replaces the one that
/// left, whose id is returned as well.
fn requesting_member<'a>(
    group: &'a ConsumerGroup,
    member_id: &StrBytes,
    request: &ConsumerGroupHeartbeatRequest,
    records: &mut Vec<ConsumerRecord>,
) -> Result<(Cow<'a, Member>, Option<StrBytes>), Refusal> {
    let joins = request.member_epoch == 0;
    let known = match &request.instance_id {
        None if joins => group.members.get(member_id),
        None => Some(group.member(member_id)?),
        Some(instance_id) if !joins => Some(group.known_static_member(instance_id, member_id)?.1),
        Some(instance_id) => match group.static_member(instance_id) {
            None => group.members.get(member_id),
            // The response to its last join was lost, or has told it to try again.
            Some((old_id, old)) if old_id == member_id && old.current.epoch != STATIC_LEAVE_EPOCH => {
                Some(old)
            }
            Some((old_id, old))
                if old.metadata.classic.is_none() && old.current.epoch != STATIC_LEAVE_EPOCH =>
            {
                let message = format!(
                    "Static member {member_id} with instance id {instance_id} cannot join the group because the instance \
                     id is owned by {old_id} member."
                );
                return Err(Refusal::new(ResponseError::UnreleasedInstanceId, message));
            }
            Some((old_id, old)) => {
                let (member, replacement) = group.replacement_of(old_id, old, member_id);
                records.extend(replacement);
                return Ok((Cow::Owned(member), Some(old_id.clone())));
            }
        },
    };

    let Some(member) = known else { return Ok((Cow::Owned(Member::default()), None)) };
    check_epoch(member, request)?;
    Ok((Cow::Borrowed(member), None))
}

/// Checks the member's epoch. The response with the current epoch may have been lost. Then the previous epoch is
/// accepted, if the member only owns partitions that are still assigned to it.
fn check_epoch(member: &Member, request: &ConsumerGroupHeartbeatRequest) -> Result<(), Refusal> {
    let received = request.member_epoch;
    let known = member.current.epoch;
    if received == 0 || received == known {
        return Ok(());
    }
    let is_assigned = |topic: &TopicPartitions| {
        let assigned = member.current.assigned.get(&TopicId(topic.topic_id));
        topic.partitions.iter().all(|p| assigned.is_some_and(|assigned| assigned.contains_key(p)))
    };
    let owned = request.topic_partitions.as_ref();
    let answer_was_lost =
        received == member.current.previous_epoch && owned.is_some_and(|owned| owned.iter().all(is_assigned));
    if received < known && answer_was_lost {
        return Ok(());
    }
    let than = if received > known { "greater" } else { "smaller" };
    let message = format!(
        "The consumer group member has a {than} member epoch ({received}) than the one known by the group coordinator \
         ({known}). The member must abandon all its partitions and rejoin."
    );
    Err(Refusal::new(ResponseError::FencedMemberEpoch, message))
}
