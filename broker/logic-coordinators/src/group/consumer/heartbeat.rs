//! ConsumerGroupHeartbeat: a member joins with it, sends its subscription and its current partitions, and receives
//! its assignment (Kafka's `GroupMetadataManager.consumerGroupHeartbeat`).

use std::borrow::Cow;

use chronik_base_protocol::ids::TopicId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::super::context::{Context, own};
use super::super::epochs::{LEAVE_EPOCH, Requester, Roster};
use super::super::record::Partitions;
use super::super::{Caller, Group, GroupRecord, Groups, overrides, record};
use super::member::updated_metadata;
use super::request;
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
    let owned = request.topic_partitions.as_deref().map(owned);
    let ids = (&member_id, request.instance_id.as_ref());
    let (member, replaced) = match group.requester(ids, request.member_epoch, owned.as_ref())? {
        Requester::New => (Cow::Owned(Member::default()), None),
        Requester::Known(member) => (Cow::Borrowed(member), None),
        Requester::Replacing(old_id, old) => {
            let (member, replacement) = group.replacement_of(old_id, old, &member_id);
            records.extend(replacement);
            (Cow::Owned(member), Some(old_id.clone()))
        }
    };

    // The changes are computed as records first, so that a refusal leaves the group as it was.
    let metadata = updated_metadata(&member.metadata, request, caller);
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
