//! Members of the classic protocol in a group of the consumer protocol, while the group migrates from one to the
//! other. They join, sync, send heartbeats and leave as usual, but none of them is the leader: the coordinator
//! assigns their partitions as well.
//!
//! A member joins to reach the epoch of the target assignment, which is its generation. If it must revoke partitions
//! first, it gets errors that make it rejoin until it has.
//!
//! A *static* member has an instance id, by which a restarted client replaces its earlier self; a *dynamic* one has none.

use std::borrow::Cow;
use std::collections::BTreeMap;

use chronik_base_protocol::ids::TopicIdPartition;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupResponse, SyncGroupRequest,
    SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::super::classic::{CONSUMER, protocols_of};
use super::super::context::{Context, own};
use super::super::embedded::{self, Subscription};
use super::super::epochs::{MemberState, Roster, is_assignment_due};
use super::super::events::{Cause, LEFT};
use super::super::record::{ClassicValue, ConsumerMemberValue, ConsumerRecord};
use super::super::timers::Timer;
use super::super::{Caller, Group, Groups, MigrationPolicy, overrides};
use super::member::name_of;
use super::update::{GroupUpdate, MemberUpdate, TargetMode, commit_update};
use super::{ConsumerGroup, Member, Refusal, STATIC_LEAVE_EPOCH, leave, migrate};

type Result<T> = std::result::Result<T, ResponseError>;

/// From this version of JoinGroup on, new members must join again with their member id (KIP-394).
const WITH_MEMBER_ID: i16 = 4;
const MALFORMED: &str = "the subscription of a classic member cannot be decoded";

/// Handles a JoinGroup for a consumer group that has members. It adds or updates the member, moves it towards its target
/// assignment, and answers at once, without waiting for other members. `random` is the id for a new member.
///
/// `MemberIdRequired` is returned as a response and not as an error, because it has to carry the new id.
pub(in super::super) fn join(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    (request, version): (&JoinGroupRequest, i16),
    caller: &Caller,
    random: Uuid,
) -> Result<JoinGroupResponse> {
    let id = &request.group_id.0;
    let Some(Group::Consumer(group)) = groups.get(id) else { return Err(ResponseError::UnknownMemberId) };
    check_may_join(ctx, group, request)?;

    // A new dynamic member first gets its id, and joins again with it (KIP-394).
    let is_new = request.member_id.is_empty();
    let member_id = if is_new { StrBytes::from_string(random.to_string()) } else { own(&request.member_id) };
    if is_new && request.group_instance_id.is_none() && version >= WITH_MEMBER_ID {
        let error = ResponseError::MemberIdRequired.code();
        return Ok(JoinGroupResponse::default().with_member_id(member_id).with_error_code(error));
    }

    let mut records = Vec::new();
    let (member, replaced) = group.joining_member(&member_id, request, &mut records)?;

    // If the joining member replaces the last one that uses the consumer protocol, the group becomes a classic one again. It
    // needs no new target assignment then.
    let existing = request.group_instance_id.as_ref().and_then(|id| group.static_member(id));
    let joining = 1;
    let downgrades =
        existing.is_some_and(|(id, _)| migrate::can_downgrade(ctx, group, std::slice::from_ref(id), joining));
    let mode = if downgrades { TargetMode::Existing } else { TargetMode::Refresh };

    let protocol = request.protocols.first().ok_or(ResponseError::InconsistentGroupProtocol)?;
    // Kafka, too, answers a subscription that it cannot decode with `UnknownServerError`.
    let subscription =
        Subscription::decode(&protocol.metadata).map_err(|_| ctx.unknown_error(id, MALFORMED))?;
    // Version 0 of JoinGroup has no rebalance timeout, so the session timeout serves as one.
    let timeout_ms = if version == 0 { request.session_timeout_ms } else { request.rebalance_timeout_ms };
    let metadata = updated_metadata(&member.metadata, request, (&subscription, timeout_ms), caller);

    let owned = embedded::by_id(&subscription.owned, ctx.image);
    let update = GroupUpdate { ctx, caller, group, member_id: &member_id, owned: Some(&owned), records };
    let result = update.run(MemberUpdate { member, replaced, metadata }, mode).map_err(error_of)?;
    let resubscribed = result.resubscribed;
    let new_group = None;
    let member = commit_update(ctx, groups, (id, &member_id), new_group, result).map_err(error_of)?;

    let response = JoinGroupResponse::default()
        .with_member_id(member_id.clone())
        .with_generation_id(member.current.epoch)
        .with_protocol_type(Some(StrBytes::from_static_str(CONSUMER)))
        .with_protocol_name(Some(own(&protocol.name)));

    // The member has joined in time. If the group stays a consumer group, it must now send its SyncGroup in time.
    ctx.timers.cancel(Timer::MemberJoin(own(id), member_id.clone()));
    if downgrades {
        migrate::downgrade(ctx, groups, id, migrate::Departure::Replaced { resubscribed });
    } else {
        ctx.schedule(Timer::MemberSync(own(id), member_id), timeout_ms);
    }
    Ok(response)
}

/// Checks that the group admits classic members, has room for this one, and shares a protocol with it.
fn check_may_join(ctx: &Context<'_>, group: &ConsumerGroup, request: &JoinGroupRequest) -> Result<()> {
    if ctx.config.consumer_migration_policy == MigrationPolicy::Disabled {
        return Err(ResponseError::InconsistentGroupProtocol);
    }
    group.check_max_size(ctx.config, &request.member_id).map_err(error_of)?;
    if !group.supports(request) {
        return Err(ResponseError::InconsistentGroupProtocol);
    }
    Ok(())
}

fn error_of(refusal: Refusal) -> ResponseError {
    refusal.error
}

/// The member's metadata after a JoinGroup; `None` if it is unchanged.
fn updated_metadata(
    known: &ConsumerMemberValue,
    request: &JoinGroupRequest,
    (subscription, rebalance_timeout_ms): (&Subscription, i32),
    caller: &Caller,
) -> Option<ConsumerMemberValue> {
    let value = ConsumerMemberValue {
        instance_id: request.group_instance_id.as_ref().map(own).or_else(|| known.instance_id.clone()),
        rack_id: subscription.rack_id.clone().or_else(|| known.rack_id.clone()),
        client_id: caller.client_id.clone().into(),
        client_host: caller.client_host.clone().into(),
        subscribed_topics: subscription.topics.iter().cloned().collect(),
        // The classic protocol has no regular expressions.
        subscribed_regex: StrBytes::new(),
        rebalance_timeout_ms: match rebalance_timeout_ms {
            -1 => known.rebalance_timeout_ms,
            timeout_ms => timeout_ms,
        },
        server_assignor: known.server_assignor.clone(),
        classic: Some(ClassicValue {
            session_timeout_ms: request.session_timeout_ms,
            protocols: protocols_of(request),
        }),
    };
    (value != *known).then_some(value)
}

impl ConsumerGroup {
    /// Whether the request has a protocol that all members of the classic protocol support. Its type must be
    /// `consumer`.
    fn supports(&self, request: &JoinGroupRequest) -> bool {
        let classic = || self.members.values().filter_map(|member| member.metadata.classic.as_ref());
        let is_supported_by_all = |name: &StrBytes| {
            classic().all(|classic| classic.protocols.iter().any(|protocol| protocol.name == *name))
        };
        request.protocol_type.as_str() == CONSUMER
            && request.protocols.iter().any(|protocol| is_supported_by_all(&protocol.name))
    }

    /// The member as it was before the request, and the id of the static member that it replaces. Members of the
    /// classic protocol do not know epochs, and can replace a member that has not left.
    fn joining_member(
        &self,
        member_id: &StrBytes,
        request: &JoinGroupRequest,
        records: &mut Vec<ConsumerRecord>,
    ) -> Result<(Cow<'_, Member>, Option<StrBytes>)> {
        let Some(instance_id) = &request.group_instance_id else {
            return Ok((self.members.get(member_id).map(Cow::Borrowed).unwrap_or_default(), None));
        };
        if !request.member_id.is_empty() {
            let (_, known) = self.known_static_member(instance_id, member_id).map_err(error_of)?;
            return Ok((Cow::Borrowed(known), None));
        }
        let Some((old_id, old)) = self.static_member(instance_id) else { return Ok(Default::default()) };
        let (member, replacement) = self.replacement_of(old_id, old, member_id);
        records.extend(replacement);
        Ok((Cow::Owned(member), Some(old_id.clone())))
    }

    /// The classic member that sent a request.
    fn classic_member(
        &self,
        member_id: &StrBytes,
        instance_id: Option<&StrBytes>,
        generation: i32,
    ) -> Result<(&Member, &ClassicValue)> {
        let member = match instance_id {
            None => self.member(member_id),
            Some(instance_id) => self.known_static_member(instance_id, member_id).map(|(_, member)| member),
        };
        let member = member.map_err(error_of)?;
        let classic = member.metadata.classic.as_ref().ok_or(ResponseError::UnknownMemberId)?;
        if member.current.epoch == generation {
            Ok((member, classic))
        } else {
            Err(ResponseError::IllegalGeneration)
        }
    }

    /// Handles a SyncGroup: returns the member's assignment.
    pub fn sync(&self, ctx: &mut Context<'_>, request: &SyncGroupRequest) -> Result<SyncGroupResponse> {
        let id = &request.member_id;
        let (member, classic) =
            self.classic_member(id, request.group_instance_id.as_ref(), request.generation_id)?;
        let protocol = classic.protocols.first().ok_or_else(|| ctx.unknown_error(&self.id, MALFORMED))?;
        let differs = |requested: &Option<StrBytes>, known: &str| {
            requested.as_ref().is_some_and(|requested| **requested != *known)
        };
        if differs(&request.protocol_type, CONSUMER) || differs(&request.protocol_name, &protocol.name) {
            return Err(ResponseError::InconsistentGroupProtocol);
        }

        // A member that must revoke partitions has already joined, and rejoins once it has revoked them.
        if self.assignment_epoch > member.current.epoch
            && member.current.state != MemberState::UnrevokedPartitions
        {
            self.expect_join(ctx, id, member);
            return Err(ResponseError::RebalanceInProgress);
        }

        let version =
            Subscription::version(&protocol.metadata).map_err(|_| ctx.unknown_error(&self.id, MALFORMED))?;
        ctx.timers.cancel(Timer::MemberSync(self.id.clone(), own(id)));
        self.renew_session(ctx, &own(id), member);
        Ok(SyncGroupResponse::default()
            .with_protocol_type(request.protocol_type.clone())
            .with_protocol_name(request.protocol_name.clone())
            .with_assignment(embedded::encode_assignment(version, &member.current.assigned, ctx.image)))
    }

    /// Handles a Heartbeat.
    ///
    /// # Errors
    /// When the member must rejoin, because there is a newer target assignment, because it must revoke partitions, or
    /// because the partitions that it waits for are free.
    pub fn classic_heartbeat(&self, ctx: &mut Context<'_>, request: &HeartbeatRequest) -> Result<()> {
        let id = &request.member_id;
        let (member, _) =
            self.classic_member(id, request.group_instance_id.as_ref(), request.generation_id)?;
        self.renew_session(ctx, &own(id), member);
        let is_behind = member.current.epoch < self.assignment_epoch
            || self.needs_join_to_assign(ctx)
            || match member.current.state {
                MemberState::UnrevokedPartitions => true,
                MemberState::UnreleasedPartitions => !self.waits_for_others(id, member),
                MemberState::Stable | MemberState::Unknown => false,
            };
        if is_behind {
            self.expect_join(ctx, id, member);
            return Err(ResponseError::RebalanceInProgress);
        }
        Ok(())
    }

    /// Whether a target assignment is due that only a JoinGroup would compute, because no member of the consumer protocol
    /// sends heartbeats.
    fn needs_join_to_assign(&self, ctx: &Context<'_>) -> bool {
        let cannot_assign =
            |member: &Member| member.metadata.classic.is_some() || member.current.epoch == STATIC_LEAVE_EPOCH;
        self.epoch > self.assignment_epoch
            && is_assignment_due(
                self.assignment_ms,
                ctx.now_ms,
                overrides::assignment_interval_ms(ctx.image, ctx.config, &self.id),
            )
            && self.members.values().all(cannot_assign)
    }

    /// Whether another member still owns partitions of this member's target.
    fn waits_for_others(&self, id: &StrBytes, member: &Member) -> bool {
        let target = self.target.get(id).into_iter().flatten();
        target.flat_map(|(topic, partitions)| partitions.iter().map(move |p| (*topic, *p))).any(
            |(topic, p)| {
                let assigned =
                    member.current.assigned.get(&topic).is_some_and(|partitions| partitions.contains_key(&p));
                !assigned && self.owners.contains_key(&TopicIdPartition { topic_id: topic, partition: p })
            },
        )
    }

    fn expect_join(&self, ctx: &mut Context<'_>, id: &StrBytes, member: &Member) {
        let timer = Timer::MemberJoin(self.id.clone(), own(id));
        ctx.schedule_if_absent(timer, member.metadata.rebalance_timeout_ms);
    }

    pub fn is_of_classic_protocol(&self, member_id: &StrBytes) -> bool {
        self.members.get(member_id).is_some_and(|member| member.metadata.classic.is_some())
    }

    /// Administrators remove static members by their instance ids, without a member id.
    fn leaving_member(&self, identity: &MemberIdentity) -> Result<StrBytes> {
        let MemberIdentity { member_id, group_instance_id, .. } = identity;
        match group_instance_id {
            None => self.member(member_id).map(|_| member_id.clone()).map_err(error_of),
            Some(instance_id) if member_id.is_empty() => {
                self.static_members.get(instance_id).cloned().ok_or(ResponseError::UnknownMemberId)
            }
            Some(instance_id) => {
                self.known_static_member(instance_id, member_id).map(|(id, _)| id.clone()).map_err(error_of)
            }
        }
    }
}

/// Handles a LeaveGroup.
pub(in super::super) fn leave_group(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    id: &StrBytes,
    leaving: &[MemberIdentity],
) -> LeaveGroupResponse {
    let mut removed = BTreeMap::new();
    let mut members = Vec::with_capacity(leaving.len());
    for identity in leaving {
        let left = match groups.get(id) {
            Some(Group::Consumer(group)) => group.leaving_member(identity).and_then(|member_id| {
                let name = name_of(&member_id, &group.member(&member_id).map_err(error_of)?.metadata);
                let cause = Cause::of_member(name, LEFT).with_reason(identity.reason.as_ref());
                Ok((member_id, cause))
            }),
            _ => Err(ResponseError::UnknownMemberId),
        };
        let error = left.as_ref().err().map_or(0, ResponseError::code);
        removed.extend(left);
        members.push(
            MemberResponse::default()
                .with_member_id(identity.member_id.clone())
                .with_group_instance_id(identity.group_instance_id.clone())
                .with_error_code(error),
        );
    }

    let (removed, causes): (Vec<StrBytes>, Vec<Cause>) = removed.into_iter().unzip();
    if let Some(cause) = Cause::of_all(causes) {
        leave::fence(ctx, groups, id, &removed, cause);
    }
    LeaveGroupResponse::default().with_members(members)
}
