//! SyncGroup: the leader sends the assignments, and the other members request theirs.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::SyncGroupRequest;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::protocol::StrBytes;

use super::super::context::{Context, own_bytes};
use super::super::events::Cause;
use super::super::timers::Timer;
use super::super::{Answer, Ticket};
use super::answers::sync_error;
use super::{ClassicGroup, State};

impl ClassicGroup {
    pub(crate) fn sync(&mut self, ctx: &mut Context<'_>, ticket: Ticket, request: &SyncGroupRequest) {
        if let Err(error) = self.validate_sync(request) {
            ctx.answer(ticket, Answer::SyncGroup(sync_error(error)));
            return;
        }
        self.remove_pending_sync(ctx, &request.member_id);
        if self.state == State::Stable {
            return self.answer_sync(ctx, &request.member_id, ticket);
        }
        let Some(member) = self.members.get_mut(&request.member_id) else { return };
        // A previous SyncGroup of the same member is rejected, since its connection is probably gone.
        if let Some(earlier) = member.awaiting_sync.replace(ticket) {
            ctx.answer(earlier, Answer::SyncGroup(sync_error(ResponseError::RebalanceInProgress)));
        }
        if self.is_leader(&request.member_id) {
            self.assign(ctx, &request.assignments);
        }
    }

    fn validate_sync(&self, request: &SyncGroupRequest) -> Result<(), ResponseError> {
        self.validate(&request.member_id, request.group_instance_id.as_ref())?;
        if request.generation_id != self.generation {
            return Err(ResponseError::IllegalGeneration);
        }
        let differs = |requested: &Option<StrBytes>, selected: &Option<StrBytes>| {
            requested.is_some() && selected.is_some() && requested != selected
        };
        if differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol_name, &self.protocol_name)
        {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        if self.is_preparing() { Err(ResponseError::RebalanceInProgress) } else { Ok(()) }
    }

    fn remove_pending_sync(&mut self, ctx: &mut Context<'_>, member_id: &StrBytes) {
        self.pending_sync.remove(member_id);
        if self.pending_sync.is_empty() {
            ctx.timers.cancel(Timer::Sync(self.id.clone()));
        }
    }

    /// Members that the leader does not list get an empty assignment.
    fn assign(&mut self, ctx: &mut Context<'_>, assignments: &[SyncGroupRequestAssignment]) {
        let given: BTreeMap<&StrBytes, &Bytes> =
            assignments.iter().map(|given| (&given.member_id, &given.assignment)).collect();
        for (member_id, member) in &mut self.members {
            member.assignment = given.get(member_id).map(|given| own_bytes(given)).unwrap_or_default();
        }
        self.transition(ctx, State::Stable);
        let Some(record) = self.record_within_limit(ctx) else {
            let refusal = ctx.too_large(&self.id);
            self.reset_assignments(ctx, refusal.error);
            return self.prepare_rebalance(ctx, Cause::of_group(refusal.message));
        };
        ctx.step.records.push(record);
        for (member_id, ticket) in self.take_pending_syncs() {
            self.answer_sync(ctx, &member_id, ticket);
            self.renew_session(ctx, &member_id);
        }
    }

    fn answer_sync(&self, ctx: &mut Context<'_>, member_id: &StrBytes, ticket: Ticket) {
        if let Some(member) = self.members.get(member_id) {
            ctx.answer(ticket, Answer::SyncGroup(self.synced(member)));
        }
    }

    /// Abandons the assignments of this generation.
    pub(super) fn reset_assignments(&mut self, ctx: &mut Context<'_>, error: ResponseError) {
        for member in self.members.values_mut() {
            member.assignment = Bytes::new();
        }
        for (member_id, ticket) in self.take_pending_syncs() {
            ctx.answer(ticket, Answer::SyncGroup(sync_error(error)));
            self.renew_session(ctx, &member_id);
        }
    }

    fn take_pending_syncs(&mut self) -> Vec<(StrBytes, Ticket)> {
        let waiting = self
            .members
            .iter_mut()
            .filter_map(|(id, member)| member.awaiting_sync.take().map(|ticket| (id.clone(), ticket)));
        waiting.collect()
    }
}
