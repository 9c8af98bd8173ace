//! Members that leave, or whose time has run out.

use chronik_base_protocol::wire::streams::HeartbeatRequest;
use kafka_protocol::protocol::StrBytes;

use super::super::context::{Context, Refusal, own};
use super::super::epochs::{Roster, STATIC_LEAVE_EPOCH};
use super::super::events::{Cause, LEFT, Timeout};
use super::super::record::{StreamsEpochValue, StreamsRecord, TargetEpochValue};
use super::super::timers::Timer;
use super::{StreamsAnswer, StreamsGroup, name_of, removal_of};

impl StreamsGroup {
    /// Handles a heartbeat with the epoch -1 or -2.
    pub(super) fn leave(
        &mut self,
        ctx: &mut Context<'_>,
        request: &HeartbeatRequest,
    ) -> Result<StreamsAnswer, Refusal> {
        let id = own(&request.member_id);
        let member = self.known_member(&id, request.instance_id.as_ref())?;
        if request.member_epoch == STATIC_LEAVE_EPOCH {
            let current = member.current.left_temporarily();
            self.commit(ctx, vec![StreamsRecord::Current(id.clone(), Some(current))]);
            ctx.timers.cancel(Timer::Revocation(self.id.clone(), id.clone()));
        } else {
            let cause = Cause::of_member(name_of(&id, &member.metadata), LEFT);
            self.remove(ctx, &id, cause);
        }

        if request.shutdown_application {
            self.transient.shutdown_by.get_or_insert_with(|| id.clone());
        }
        self.end_shutdown_if_done();
        let response = StreamsAnswer::blank().with_member_id(id).with_member_epoch(request.member_epoch);
        Ok(StreamsAnswer::of(response))
    }

    /// Removes a member whose timer has run out.
    pub(in super::super) fn expel(&mut self, ctx: &mut Context<'_>, id: &StrBytes, timeout: Timeout) {
        let Some(member) = self.members.get(id) else { return };
        let cause = Cause::timed_out(name_of(id, &member.metadata), timeout);
        self.remove(ctx, id, cause);
        self.end_shutdown_if_done();
    }

    fn remove(&mut self, ctx: &mut Context<'_>, id: &StrBytes, cause: Cause) {
        if self.members.get(id).is_some_and(|member| member.metadata.user_endpoint.is_some()) {
            self.endpoints_changed();
        }
        let epoch = self.stored.epoch.saturating_add(1);
        let mut records = removal_of(id).to_vec();
        records.push(StreamsRecord::Epoch(Some(StreamsEpochValue { epoch, ..self.stored })));
        // An empty group counts as assigned, so that the next member need not wait for the assignment interval.
        if self.members.len() == 1 {
            records.push(StreamsRecord::TargetEpoch(Some(TargetEpochValue { epoch, timestamp_ms: 0 })));
        }
        self.commit(ctx, records);

        self.forget_member(ctx, id);
        ctx.rebalance(&self.id, Some(epoch), cause);
    }

    /// Drops what is not stored about a member that is gone.
    pub(super) fn forget_member(&mut self, ctx: &mut Context<'_>, id: &StrBytes) {
        self.transient.local_state.remove(id);
        for timer in [Timer::Session, Timer::Revocation] {
            ctx.timers.cancel(timer(self.id.clone(), id.clone()));
        }
    }

    /// Once nobody runs any more, the application may start again.
    fn end_shutdown_if_done(&mut self) {
        if self.members.values().all(|member| member.current.epoch == STATIC_LEAVE_EPOCH) {
            self.transient.shutdown_by = None;
        }
    }
}
