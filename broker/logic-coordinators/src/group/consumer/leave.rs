//! Members that leave, or whose sessions have expired.

use std::borrow::Cow;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;

use super::super::context::{Context, own};
use super::super::epochs::{MemberState, Roster};
use super::super::events::{Cause, LEFT, Timeout};
use super::super::record::{ConsumerRecord, TargetEpochValue};
use super::super::timers::Timer;
use super::super::{Group, Groups};
use super::heartbeat::not_consumer;
use super::member::name_of;
use super::updated_group::UpdatedGroup;
use super::{ConsumerGroup, Refusal, STATIC_LEAVE_EPOCH, migrate, next_epoch};

/// Handles a heartbeat with the epoch -1 or -2. With -2 a static member keeps its partitions if it returns before its
/// session expires.
pub(super) fn leave(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Refusal> {
    let id = &request.group_id.0;
    let group = match groups.get_mut(id) {
        Some(Group::Consumer(group)) => group,
        Some(_) => return Err(not_consumer(id)),
        None => {
            return Err(Refusal::new(ResponseError::GroupIdNotFound, format!("Group {id} not found.")));
        }
    };

    let member_id = own(&request.member_id);
    let member = group.known_member(&member_id, request.instance_id.as_ref())?;

    if request.member_epoch == STATIC_LEAVE_EPOCH {
        let current = member.current.left_temporarily();
        group.commit(ctx, vec![ConsumerRecord::Current(member_id.clone(), Some(current))]);
        ctx.timers.cancel(Timer::Revocation(group.id.clone(), member_id));
    } else {
        let cause = Cause::of_member(name_of(&member_id, &member.metadata), LEFT);
        fence(ctx, groups, id, &[member_id], cause);
    }

    Ok(ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id.clone()))
        .with_member_epoch(request.member_epoch))
}

/// Removes a member whose timer has run out, unless that no longer concerns it.
pub(in super::super) fn expel(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    id: &StrBytes,
    member_id: StrBytes,
    timeout: Timeout,
) {
    let Some(Group::Consumer(group)) = groups.get(id) else { return };
    let Some(member) = group.members.get(&member_id) else { return };
    let is_late = match timeout {
        Timeout::Session => true,
        Timeout::Revocation => member.current.state == MemberState::UnrevokedPartitions,
        Timeout::Join | Timeout::Sync => member.metadata.classic.is_some(),
    };
    if is_late {
        let cause = Cause::timed_out(name_of(&member_id, &member.metadata), timeout);
        fence(ctx, groups, id, &[member_id], cause);
    }
}

/// Removes members that are in the group.
pub(super) fn fence(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    id: &StrBytes,
    members: &[StrBytes],
    cause: Cause,
) {
    let Some(Group::Consumer(group)) = groups.get(id) else { return };
    if migrate::can_downgrade(ctx, group, members, 0)
        && migrate::downgrade(ctx, groups, id, migrate::Departure::Leaving(members, &cause))
    {
        return;
    }
    if let Some(Group::Consumer(group)) = groups.get_mut(id) {
        group.remove(ctx, members);
        ctx.rebalance(id, Some(group.epoch), cause);
    }
}

impl ConsumerGroup {
    fn remove(&mut self, ctx: &mut Context<'_>, members: &[StrBytes]) {
        let mut records = Vec::new();
        let mut regexes = Cow::Borrowed(&self.regexes);
        let mut subscribers = self.regex_subscribers.clone();
        for id in members {
            records.push(ConsumerRecord::Current(id.clone(), None));
            records.push(ConsumerRecord::Target(id.clone(), None));
            records.push(ConsumerRecord::Member(id.clone(), None));
        }
        for regex in members.iter().filter_map(|id| Some(&self.members.get(id)?.metadata.subscribed_regex)) {
            let Some(count) = subscribers.get_mut(regex) else { continue };
            *count -= 1;
            if *count == 0 && regexes.to_mut().remove(regex).is_some() {
                records.push(ConsumerRecord::Regex(regex.clone(), None));
            }
        }
        let updated = UpdatedGroup { group: self, without: members, member: None, regexes };
        let (epoch, record) = next_epoch(self.epoch, updated.metadata_hash(ctx));
        records.push(record);
        // An empty group counts as assigned, so that the next member need not wait for the assignment interval.
        if members.len() == self.members.len() {
            records.push(ConsumerRecord::TargetEpoch(Some(TargetEpochValue { epoch, timestamp_ms: 0 })));
        }
        self.commit(ctx, records);
    }
}
