//! Heartbeats, expired sessions, and members that leave.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{HeartbeatRequest, LeaveGroupResponse};
use kafka_protocol::protocol::StrBytes;

use super::super::context::Context;
use super::super::events::{Cause, LEFT, Timeout};
use super::{ClassicGroup, State};

impl ClassicGroup {
    pub(crate) fn heartbeat(
        &self,
        ctx: &mut Context<'_>,
        request: &HeartbeatRequest,
    ) -> Result<(), ResponseError> {
        self.validate(&request.member_id, request.group_instance_id.as_ref())?;
        if request.generation_id != self.generation {
            return Err(ResponseError::IllegalGeneration);
        }
        self.renew_session(ctx, &request.member_id);
        if self.is_preparing() { Err(ResponseError::RebalanceInProgress) } else { Ok(()) }
    }

    /// Whether a member may commit offsets. If so, its session is renewed. Commits without a member and generation
    /// are only allowed while the group is empty.
    pub fn offset_commit(
        &self,
        ctx: &mut Context<'_>,
        member_id: &StrBytes,
        instance_id: Option<&StrBytes>,
        generation: i32,
    ) -> Result<(), ResponseError> {
        if generation < 0 && self.is_empty() {
            return Ok(());
        }
        if generation < 0 && member_id.is_empty() && instance_id.is_none() {
            return Err(ResponseError::UnknownMemberId);
        }
        self.validate(member_id, instance_id)?;
        if generation != self.generation {
            return Err(ResponseError::IllegalGeneration);
        }
        if self.state == State::CompletingRebalance {
            return Err(ResponseError::RebalanceInProgress);
        }
        self.renew_session(ctx, member_id);
        Ok(())
    }

    /// Like [`ClassicGroup::offset_commit`], for a commit within a transaction. It does not renew the session, and is
    /// allowed in every state. Requests without member and generation are accepted, because producers could not send
    /// them before KIP-447.
    pub fn txn_offset_commit(
        &self,
        member_id: &StrBytes,
        instance_id: Option<&StrBytes>,
        generation: i32,
    ) -> Result<(), ResponseError> {
        let is_anonymous = member_id.is_empty() && instance_id.is_none();
        if generation < 0 && (is_anonymous || self.is_empty()) {
            return Ok(());
        }
        self.validate(member_id, instance_id)?;
        if generation == self.generation { Ok(()) } else { Err(ResponseError::IllegalGeneration) }
    }

    /// [`Timer::Session`](super::super::timers::Timer::Session).
    pub fn session_expired(&mut self, ctx: &mut Context<'_>, member_id: &StrBytes) {
        let pending = self.pending_join.contains(member_id);
        let expired = self.members.get(member_id).is_some_and(|member| !member.is_awaiting_response());
        if !pending && !expired {
            return;
        }

        // A pending member has never been part of the group.
        let cause = self.expel(ctx, std::slice::from_ref(member_id), Timeout::Session).filter(|_| expired);
        if self.is_preparing() {
            if let Some(cause) = cause {
                ctx.rebalance(&self.id, None, cause);
            }
            // As in Kafka, this can also end an initial rebalance.
            if self.all_have_joined() {
                self.complete_join(ctx);
            }
        } else if let Some(cause) = cause {
            self.prepare_rebalance(ctx, cause);
        }
    }

    pub(crate) fn leave(&mut self, ctx: &mut Context<'_>, leaving: &[MemberIdentity]) -> LeaveGroupResponse {
        let mut causes = Vec::new();
        let mut members = Vec::with_capacity(leaving.len());
        for identity in leaving {
            let left = self.leaving_member(identity);
            let error = left.as_ref().err().map_or(0, ResponseError::code);
            if let Ok(member_id) = left {
                causes.push(
                    Cause::of_member(self.name_of(&member_id), LEFT).with_reason(identity.reason.as_ref()),
                );
                self.remove(ctx, &member_id);
            }
            members.push(
                MemberResponse::default()
                    .with_member_id(identity.member_id.clone())
                    .with_group_instance_id(identity.group_instance_id.clone())
                    .with_error_code(error),
            );
        }
        if let Some(cause) = Cause::of_all(causes).filter(|_| !self.is_empty()) {
            self.rebalance_or_complete(ctx, cause);
        }
        LeaveGroupResponse::default().with_members(members)
    }

    /// Administrators remove static members by their instance ids, without a member id.
    fn leaving_member(&self, identity: &MemberIdentity) -> Result<StrBytes, ResponseError> {
        let MemberIdentity { member_id, group_instance_id, .. } = identity;
        if member_id.is_empty() {
            let known = group_instance_id.as_ref().and_then(|id| self.static_members.get(id));
            return known.cloned().ok_or(ResponseError::UnknownMemberId);
        }
        if !self.pending_join.contains(member_id) {
            self.validate(member_id, group_instance_id.as_ref())?;
        }
        Ok(member_id.clone())
    }
}
