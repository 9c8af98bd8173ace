//! JoinGroup.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::super::context::{Context, own, own_bytes};
use super::super::events::{Cause, JOINED};
use super::super::{Caller, GroupConfig, record};
use super::answers::PendingJoin;
use super::{ClassicGroup, Member, State};
use crate::group::record::group::Protocol;

/// How long a new member's JoinGroup may stay pending (Kafka: `classicGroupNewMemberJoinTimeoutMs`). The member sends
/// no heartbeats meanwhile, and the coordinator does not notice a broken connection.
const NEW_MEMBER_JOIN_TIMEOUT_MS: i32 = 5 * 60 * 1000;

/// A JoinGroup request and its context.
pub(crate) struct Joining {
    waiting: PendingJoin,
    member_id: StrBytes,
    instance_id: Option<StrBytes>,
    protocol_type: StrBytes,
    protocols: Vec<Protocol>,
    rebalance_timeout_ms: i32,
    session_timeout_ms: i32,
    caller: Caller,
    random: Uuid,
    reason: Option<StrBytes>,
}

/// The protocols of the request, without duplicate names.
pub(in super::super) fn protocols_of(request: &JoinGroupRequest) -> Vec<Protocol> {
    let mut protocols: Vec<Protocol> = Vec::new();
    for protocol in &request.protocols {
        if protocols.iter().all(|known| known.name != protocol.name) {
            protocols.push(Protocol { name: own(&protocol.name), metadata: own_bytes(&protocol.metadata) });
        }
    }
    protocols
}

impl Joining {
    pub fn new(request: &JoinGroupRequest, waiting: PendingJoin, caller: Caller, random: Uuid) -> Joining {
        // Version 0 has a single timeout for both.
        let one_timeout = waiting.version == 0;
        Joining {
            waiting,
            member_id: own(&request.member_id),
            instance_id: request.group_instance_id.as_ref().map(own),
            protocol_type: own(&request.protocol_type),
            protocols: protocols_of(request),
            rebalance_timeout_ms: if one_timeout {
                request.session_timeout_ms
            } else {
                request.rebalance_timeout_ms
            },
            session_timeout_ms: request.session_timeout_ms,
            caller,
            random,
            reason: request.reason.clone(),
        }
    }

    /// Whether all strings of the request fit into records.
    pub fn is_writable(&self) -> bool {
        record::writable(&self.new_member_id())
            && record::writable(&self.protocol_type)
            && record::writable(&self.caller.client_host)
            && self.instance_id.as_deref().is_none_or(record::writable)
            && self.protocols.iter().all(|protocol| record::writable(&protocol.name))
    }

    fn new_member_id(&self) -> StrBytes {
        let prefix = self.instance_id.as_deref().map_or(self.caller.client_id.as_str(), |id| id);
        StrBytes::from_string(format!("{prefix}-{}", self.random))
    }

    fn reject(self, ctx: &mut Context<'_>, error: ResponseError) {
        self.waiting.reject(ctx, self.member_id, error);
    }
}

impl ClassicGroup {
    pub(crate) fn join(&mut self, ctx: &mut Context<'_>, joining: Joining) {
        if !self.is_within_max_size(ctx.config, &joining.member_id) {
            self.remove(ctx, &joining.member_id);
            joining.waiting.reject(ctx, StrBytes::new(), ResponseError::GroupMaxSizeReached);
        } else if !self.supports(&joining.protocol_type, &joining.protocols) {
            joining.reject(ctx, ResponseError::InconsistentGroupProtocol);
        } else if joining.member_id.is_empty() {
            self.join_new(ctx, joining);
        } else {
            self.rejoin(ctx, joining);
        }
    }

    /// Checks `group.max.size`. During a rebalance only joined members count, so that a group that exceeds the limit
    /// loses the members that join last.
    fn is_within_max_size(&self, config: &GroupConfig, member_id: &StrBytes) -> bool {
        let member = self.members.get(member_id);
        match self.state {
            State::Empty => true,
            State::PreparingRebalance(_) => {
                let joined = || self.members.values().filter(|member| member.has_joined()).count();
                self.members.len() < config.max_size
                    || member.is_some_and(Member::has_joined)
                    || joined() < config.max_size
            }
            State::CompletingRebalance | State::Stable => {
                member.is_some() || self.members.len() < config.max_size
            }
        }
    }

    /// Handles a request without a member id.
    fn join_new(&mut self, ctx: &mut Context<'_>, joining: Joining) {
        let new_id = joining.new_member_id();
        match &joining.instance_id {
            Some(instance_id) => match self.static_members.get(instance_id).cloned() {
                Some(old_id) => self.replace(ctx, joining, &old_id, new_id),
                None => self.add(ctx, joining, new_id),
            },
            // KIP-394: the member joins with this id in a second request. That way no member is added whose client is
            // gone.
            None if joining.waiting.version >= 4 => {
                ctx.schedule(self.session(&new_id), joining.session_timeout_ms);
                self.pending_join.insert(new_id.clone());
                joining.waiting.reject(ctx, new_id, ResponseError::MemberIdRequired);
            }
            None => self.add(ctx, joining, new_id),
        }
    }

    /// Handles a JoinGroup with a member id. It starts a rebalance unless the current generation still suits the member.
    fn rejoin(&mut self, ctx: &mut Context<'_>, joining: Joining) {
        let member_id = joining.member_id.clone();
        if self.pending_join.contains(&member_id) {
            // Only dynamic members have pending ids. Kafka returns the same error.
            return match joining.instance_id {
                Some(_) => {
                    let error = ctx
                        .unknown_error(&self.id, "a static member has joined with the id of a dynamic one");
                    joining.reject(ctx, error);
                }
                None => self.add(ctx, joining, member_id),
            };
        }

        if let Err(error) = self.validate(&member_id, joining.instance_id.as_ref()) {
            let response =
                JoinGroupResponse::default().with_member_id(member_id).with_error_code(error.code());
            return joining.waiting.answer(ctx, response.with_protocol_name(None));
        }

        let unchanged =
            self.members.get(&member_id).is_some_and(|member| member.protocols == joining.protocols);
        match self.state {
            // The response to its previous JoinGroup was lost.
            State::CompletingRebalance if unchanged => {
                joining.waiting.answer(ctx, self.joined_with_members(member_id));
            }
            // A leader rejoins when the partitions to assign have changed, so it is not answered here.
            State::Stable if unchanged && !self.is_leader(&member_id) => {
                joining.waiting.answer(ctx, self.joined(member_id));
            }
            _ => {
                let action =
                    if unchanged { "has rejoined as the leader" } else { "has rejoined with other metadata" };
                let cause =
                    Cause::of_member(self.name_of(&member_id), action).with_reason(joining.reason.as_ref());
                self.update(ctx, &member_id, joining);
                self.rebalance_or_complete(ctx, cause);
            }
        }
    }

    fn add(&mut self, ctx: &mut Context<'_>, joining: Joining, member_id: StrBytes) {
        if let State::PreparingRebalance(Some(initial)) = &mut self.state {
            initial.new_member_added = true;
        }
        if self.members.is_empty() {
            self.protocol_type = Some(joining.protocol_type);
        }
        let member = Member {
            instance_id: joining.instance_id,
            client_id: StrBytes::from_string(joining.caller.client_id),
            client_host: StrBytes::from_string(joining.caller.client_host),
            rebalance_timeout_ms: joining.rebalance_timeout_ms,
            session_timeout_ms: joining.session_timeout_ms,
            protocols: joining.protocols,
            assignment: Default::default(),
            is_new: true,
            awaiting_join: Some(joining.waiting),
            awaiting_sync: None,
        };
        ctx.schedule(self.session(&member_id), NEW_MEMBER_JOIN_TIMEOUT_MS);
        self.insert(member_id.clone(), member);
        self.rebalance_or_complete(ctx, Cause::of_member(self.name_of(&member_id), JOINED));
    }

    /// Updates a member that waits for the next generation. A previous JoinGroup of the same member is rejected,
    /// since its connection is probably gone; Kafka drops it without a response.
    fn update(&mut self, ctx: &mut Context<'_>, member_id: &StrBytes, joining: Joining) {
        let Some(member) = self.members.get_mut(member_id) else { return };
        let protocols = std::mem::replace(&mut member.protocols, joining.protocols.clone());
        member.rebalance_timeout_ms = joining.rebalance_timeout_ms;
        member.session_timeout_ms = joining.session_timeout_ms;
        if let Some(earlier) = member.awaiting_join.replace(joining.waiting) {
            earlier.reject(ctx, member_id.clone(), ResponseError::RebalanceInProgress);
        }
        self.remove_protocols(&protocols);
        self.add_protocols(&joining.protocols);
    }

    /// A static member has returned with a new member id, which fences the client that uses the old one. In a stable
    /// group nothing changes for the other members, so there is no rebalance.
    fn replace(&mut self, ctx: &mut Context<'_>, joining: Joining, old_id: &StrBytes, new_id: StrBytes) {
        let old_leader = self.leader.clone().unwrap_or_default();
        let version = joining.waiting.version;
        self.rename(ctx, old_id, &new_id);
        self.update(ctx, &new_id, joining);
        self.renew_session(ctx, &new_id);

        if self.state == State::Stable
            && self.select_protocol() == self.protocol_name
            && let Some(record) = self.record_within_limit(ctx)
        {
            ctx.step.records.push(record);
            self.subscribed_topics = self.topics_of_members();

            let response = if version >= 9 {
                let skip_assignment = self.is_leader(&new_id);
                self.joined_with_members(new_id.clone()).with_skip_assignment(skip_assignment)
            } else {
                // An older client cannot skip the assignment, so it must not learn that it is the leader.
                self.joined(new_id.clone()).with_leader(old_leader)
            };
            let waiting = self.members.get_mut(&new_id).and_then(|member| member.awaiting_join.take());
            if let Some(waiting) = waiting {
                waiting.answer(ctx, response);
            }
        } else {
            // The leader may be computing assignments that still use the old member id, which would be lost.
            self.rebalance_or_complete(ctx, Cause::of_member(self.name_of(&new_id), "has restarted"));
        }
    }

    fn rename(&mut self, ctx: &mut Context<'_>, old_id: &StrBytes, new_id: &StrBytes) {
        let Some(mut member) = self.members.remove(old_id) else { return };
        if let Some(waiting) = member.awaiting_join.take() {
            let error = ResponseError::FencedInstanceId.code();
            let response = JoinGroupResponse::default().with_member_id(old_id.clone()).with_error_code(error);
            waiting.answer(ctx, response.with_protocol_name(None));
        }
        member.reject_pending(ctx, old_id.clone(), ResponseError::FencedInstanceId);
        member.is_new = false;
        ctx.timers.cancel(self.session(old_id));
        if self.is_leader(old_id) {
            self.leader = Some(new_id.clone());
        }
        if self.pending_sync.remove(old_id) {
            self.pending_sync.insert(new_id.clone());
        }
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(instance_id.clone(), new_id.clone());
        }
        self.members.insert(new_id.clone(), member);
    }
}
