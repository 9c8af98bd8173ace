//! Members that leave, or whose sessions have expired.

use std::borrow::Cow;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;

use super::super::context::{Context, own};
use super::super::record::{ConsumerRecord, CurrentValue, MemberState, PartitionEpochs, TargetEpochValue};
use super::super::timers::Timer;
use super::super::{Group, Groups};
use super::heartbeat::not_consumer;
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

    let member_id = match &request.instance_id {
        None => own(&request.member_id),
        Some(instance_id) => group.known_static_member(instance_id, &request.member_id)?.0.clone(),
    };
    let member = group.member(&member_id)?;

    if request.member_epoch == STATIC_LEAVE_EPOCH {
        let current = CurrentValue {
            epoch: STATIC_LEAVE_EPOCH,
            pending_revocation: PartitionEpochs::new(),
            ..member.current.clone()
        };
        group.commit(ctx, vec![ConsumerRecord::Current(member_id.clone(), Some(current))]);
        ctx.timers.cancel(Timer::Revocation(group.id.clone(), member_id));
    } else {
        fence(ctx, groups, id, &[member_id]);
    }

    Ok(ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id.clone()))
        .with_member_epoch(request.member_epoch))
}

/// Removes members from the group.
pub(in super::super) fn fence(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    id: &StrBytes,
    members: &[StrBytes],
) {
    let Some(Group::Consumer(group)) = groups.get(id) else { return };
    let members: Vec<_> = members.iter().filter(|id| group.members.contains_key(*id)).cloned().collect();
    if members.is_empty()
        || migrate::can_downgrade(ctx, group, &members, 0)
            && migrate::downgrade(ctx, groups, id, migrate::Departure::Leaving(&members))
    {
        return;
    }
    if let Some(Group::Consumer(group)) = groups.get_mut(id) {
        group.remove(ctx, &members);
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
        let (epoch, record) = next_epoch(self.epoch, updated.metadata_hash(ctx.image));
        records.push(record);
        // An empty group counts as assigned, so that the next member need not wait for the assignment interval.
        if members.len() == self.members.len() {
            records.push(ConsumerRecord::TargetEpoch(Some(TargetEpochValue { epoch, timestamp_ms: 0 })));
        }
        self.commit(ctx, records);
    }

    /// Handles [`Timer::Revocation`]: whether the member has still not revoked its partitions.
    pub fn revocation_is_overdue(&self, member_id: &StrBytes) -> bool {
        let member = self.members.get(member_id);
        member.is_some_and(|member| member.current.state == MemberState::UnrevokedPartitions)
    }
}
