//! The members of share groups (KIP-932). Several may have the same partition, so nothing has to be revoked: a member gets its
//! new assignment with its next heartbeat.

mod assignor;
mod heartbeat;

use std::collections::BTreeMap;

use chronik_logic_data::metadata::config::groups;
pub(super) use heartbeat::heartbeat;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member as DescribedMember, TopicPartitions,
};
use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::context::Refusal;
use super::context::{Context, own};
use super::events::{Cause, MemberName, Timeout};
use super::members::{MemberPartitions, flatten};
use super::record::{Partitions, ShareGroupValue, ShareMemberValue, share_key, writable};
use super::timers::Timer;
use super::{Group, Groups, RecordError};

/// Deleting a group's state succeeds or fails within this time.
const DELETION_MS: i64 = 10_000;

#[derive(Debug)]
pub(super) struct ShareGroup {
    id: StrBytes,
    stored: ShareGroupValue,
    members: BTreeMap<StrBytes, Member>,
    /// The epoch for which the members' targets were computed.
    assignment_epoch: i32,
    /// When the targets were computed, by the steady clock.
    assigned_ms: Option<i64>,
    /// The offset of the metadata with which `topics_hash` was compared.
    checked_at: Option<u64>,
    /// Until this time the group's state is being deleted, and nobody may join.
    deleting_until_ms: Option<i64>,
}

/// Why a share group must have no members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareChange {
    /// Creates the group if there is none.
    AlterOffsets,
    DeleteOffsets,
    /// Keeps members out for a while. Otherwise the deletion could fail after the group has lost its state.
    DeleteGroup,
}

#[derive(Debug, Default)]
struct Member {
    metadata: ShareMemberValue,
    target: Partitions,
    /// The epoch and the assignment that the member was sent last. `None` after loading.
    current: Option<(i32, Partitions)>,
    previous_epoch: i32,
}

impl ShareGroup {
    fn new(id: &StrBytes) -> ShareGroup {
        // Kafka's groups begin with 1, too.
        let stored = ShareGroupValue { epoch: 1, topics_hash: 0 };
        ShareGroup {
            id: own(id),
            stored,
            members: BTreeMap::new(),
            assignment_epoch: 1,
            assigned_ms: None,
            checked_at: None,
            deleting_until_ms: None,
        }
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    pub fn member_partitions(&self) -> Vec<MemberPartitions<'_>> {
        self.members
            .iter()
            .filter_map(|(id, member)| Some((self.name_of(id)?, flatten(&member.target))))
            .collect()
    }

    pub fn state(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    /// The sessions of all members start again.
    pub fn loaded(&mut self, ctx: &mut Context<'_>) {
        for member in self.members.keys() {
            self.renew_session(ctx, member);
        }
        self.assign(ctx);
        self.assigned_ms = None;
    }

    fn renew_session(&self, ctx: &mut Context<'_>, member: &StrBytes) {
        let timeout_ms = groups::number(ctx.image, &self.id, "share.session.timeout.ms");
        ctx.schedule(Timer::Session(self.id.clone(), own(member)), timeout_ms);
    }

    fn name_of<'a>(&'a self, id: &'a StrBytes) -> Option<MemberName<'a>> {
        let ShareMemberValue { client_id, client_host, .. } = &self.members.get(id)?.metadata;
        Some(MemberName { id, instance_id: None, client_id, client_host })
    }

    pub fn session_expired(&mut self, ctx: &mut Context<'_>, member: &StrBytes) {
        self.remove_member(ctx, member, |name| Cause::timed_out(name, Timeout::Session));
    }

    fn remove_member(
        &mut self,
        ctx: &mut Context<'_>,
        member: &StrBytes,
        cause: fn(MemberName<'_>) -> Cause,
    ) {
        let Some(cause) = self.name_of(member).map(cause) else { return };
        self.members.remove(member);
        ctx.timers.cancel(Timer::Session(self.id.clone(), member.clone()));
        ctx.record(share_key(&self.id, Some(member)), None);
        self.raise_epoch(ctx, cause);
    }

    fn raise_epoch(&mut self, ctx: &mut Context<'_>, cause: Cause) {
        let topics_hash = assignor::topics_hash(ctx.image, &self.members);
        self.stored = ShareGroupValue { epoch: self.stored.epoch.saturating_add(1), topics_hash };
        ctx.record(share_key(&self.id, None), Some(self.stored.encode()));
        ctx.rebalance(&self.id, Some(self.stored.epoch), cause);
    }

    fn assign(&mut self, ctx: &Context<'_>) {
        assignor::assign(ctx.image, &mut self.members);
        self.assignment_epoch = self.stored.epoch;
        self.assigned_ms = Some(ctx.now.steady_ms);
    }
}

/// Applies the record of a group or a member while loading.
pub(super) fn replay(
    groups: &mut Groups,
    id: StrBytes,
    member: Option<StrBytes>,
    value: Option<&[u8]>,
) -> Result<(), RecordError> {
    let Some(value) = value else {
        match (groups.get_mut(&id), member) {
            (Some(Group::Share(group)), Some(member)) => _ = group.members.remove(&member),
            (Some(Group::Share(_)), None) => _ = groups.remove(&id),
            _ => {}
        }
        return Ok(());
    };
    let member = member.map(|member| Ok((member, ShareMemberValue::decode(value)?))).transpose()?;
    let stored = member.is_none().then(|| ShareGroupValue::decode(value)).transpose()?;
    let mut group = match groups.remove(&id) {
        Some(Group::Share(group)) => group,
        _ => ShareGroup::new(&id),
    };
    group.members.extend(member.map(|(id, metadata)| (id, Member { metadata, ..Member::default() })));
    group.stored = stored.unwrap_or(group.stored);
    groups.insert(id, Group::Share(group));
    Ok(())
}

fn find<'a>(groups: &'a mut Groups, id: &StrBytes) -> Result<&'a mut ShareGroup, Refusal> {
    match groups.get_mut(id) {
        _ if id.is_empty() || !writable(id) => {
            Err(Refusal::new(ResponseError::InvalidGroupId, "The group id is invalid."))
        }
        Some(Group::Share(group)) => Ok(group),
        Some(_) => {
            Err(Refusal::new(ResponseError::GroupIdNotFound, format!("Group {id} is not a share group.")))
        }
        None => Err(Refusal::new(ResponseError::GroupIdNotFound, format!("Group {id} not found."))),
    }
}

/// Whether the id is valid, and no group has it.
fn is_free(groups: &Groups, id: &StrBytes) -> bool {
    !id.is_empty() && writable(id) && !groups.contains_key(id)
}

/// Checks that the offsets of a share group may be changed: it has no members.
pub(super) fn check_empty(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    id: &StrBytes,
    change: ShareChange,
) -> Result<(), Refusal> {
    if change == ShareChange::AlterOffsets && is_free(groups, id) {
        ctx.admit_new(id)?;
        let group = ShareGroup::new(id);
        ctx.record(share_key(id, None), Some(group.stored.encode()));
        groups.insert(own(id), Group::Share(group));
    }
    let group = find(groups, id)?;
    if !group.members.is_empty() {
        return Err(Refusal::new(ResponseError::NonEmptyGroup, "The group is not empty."));
    } else if change == ShareChange::DeleteGroup {
        group.deleting_until_ms = Some(ctx.now.steady_ms + DELETION_MS);
    }
    Ok(())
}

/// ShareGroupDescribe for one group, without the authorized operations.
pub(super) fn describe(ctx: &Context<'_>, groups: &mut Groups, id: GroupId) -> DescribedGroup {
    let group = match find(groups, &id) {
        Ok(group) => group,
        Err(Refusal { error, message }) => {
            let message = Some(StrBytes::from_string(message));
            return DescribedGroup::default()
                .with_group_id(id)
                .with_error_code(error.code())
                .with_error_message(message);
        }
    };

    let members = group.members.iter().map(|(id, member)| describe_member(ctx, group, id, member));

    DescribedGroup::default()
        .with_group_state(StrBytes::from_static_str(group.state()))
        .with_group_epoch(group.stored.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(StrBytes::from_static_str("simple"))
        .with_members(members.collect())
        .with_group_id(id)
}

fn describe_member(ctx: &Context<'_>, group: &ShareGroup, id: &StrBytes, member: &Member) -> DescribedMember {
    // A member that has had no response since the group was loaded is shown with its target.
    let (epoch, assigned) = match &member.current {
        Some((epoch, assigned)) => (*epoch, assigned),
        None => (group.assignment_epoch, &member.target),
    };
    let topics = assigned.iter().filter_map(|(id, partitions)| {
        let name = TopicName(StrBytes::from_string(ctx.image.topic_by_id(*id)?.name.to_string()));
        let topic = TopicPartitions::default().with_topic_id(id.0).with_topic_name(name);
        Some(topic.with_partitions(partitions.iter().copied().collect()))
    });

    DescribedMember::default()
        .with_member_id(id.clone())
        .with_rack_id(member.metadata.rack.clone())
        .with_member_epoch(epoch)
        .with_client_id(member.metadata.client_id.clone())
        .with_client_host(member.metadata.client_host.clone())
        .with_subscribed_topic_names(member.metadata.topics.iter().cloned().map(TopicName).collect())
        .with_assignment(Assignment::default().with_topic_partitions(topics.collect()))
}
