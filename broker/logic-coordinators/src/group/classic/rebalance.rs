//! The transition from one generation to the next.

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::context::Context;
use super::super::events::{Cause, Timeout};
use super::super::timers::Timer;
use super::{ClassicGroup, InitialRebalance, Member, State};

/// The minimum delay before a group without joined members checks again. The regular delay is its rebalance timeout,
/// which clients choose.
const RETRY_MIN_MS: i32 = 100;

impl ClassicGroup {
    /// The longest rebalance timeout of all members.
    pub(super) fn rebalance_timeout_ms(&self) -> i32 {
        self.members.values().map(|member| member.rebalance_timeout_ms).max().unwrap_or(0).max(0)
    }

    pub(super) fn all_have_joined(&self) -> bool {
        self.pending_join.is_empty() && self.members.values().all(Member::has_joined)
    }

    /// Something has changed: start a rebalance, or end the current one if all members have joined.
    pub(super) fn rebalance_or_complete(&mut self, ctx: &mut Context<'_>, cause: Cause) {
        if self.is_preparing() { self.maybe_complete_join(ctx) } else { self.prepare_rebalance(ctx, cause) }
    }

    /// Ends the join phase if all members have joined. An initial rebalance waits for its timer instead.
    pub(super) fn maybe_complete_join(&mut self, ctx: &mut Context<'_>) {
        if self.state == State::PreparingRebalance(None) && self.all_have_joined() {
            self.complete_join(ctx);
        }
    }

    pub fn prepare_rebalance(&mut self, ctx: &mut Context<'_>, cause: Cause) {
        ctx.rebalance(&self.id, Some(self.generation.saturating_add(1)), cause);
        if self.state == State::CompletingRebalance {
            self.reset_assignments(ctx, ResponseError::RebalanceInProgress);
        }
        self.pending_sync.clear();
        ctx.timers.cancel(Timer::Sync(self.id.clone()));
        if self.is_empty() {
            let delay_ms = ctx.config.initial_rebalance_delay_ms;
            let remaining_ms = self.rebalance_timeout_ms().saturating_sub(delay_ms).max(0);
            ctx.schedule(Timer::Join(self.id.clone()), delay_ms);
            let initial = InitialRebalance { delay_ms, remaining_ms, new_member_added: false };
            self.transition(ctx, State::PreparingRebalance(Some(initial)));
            return;
        }
        self.transition(ctx, State::PreparingRebalance(None));
        if self.all_have_joined() {
            self.complete_join(ctx);
        } else {
            ctx.schedule(Timer::Join(self.id.clone()), self.rebalance_timeout_ms());
        }
    }

    /// [`Timer::Join`].
    pub fn join_timed_out(&mut self, ctx: &mut Context<'_>) {
        let State::PreparingRebalance(initial) = &mut self.state else { return };
        match initial {
            Some(initial) if initial.new_member_added && initial.remaining_ms > 0 => {
                initial.new_member_added = false;
                let delay_ms = ctx.config.initial_rebalance_delay_ms.min(initial.remaining_ms);
                initial.remaining_ms = initial.remaining_ms.saturating_sub(initial.delay_ms).max(0);
                initial.delay_ms = delay_ms;
                ctx.schedule(Timer::Join(self.id.clone()), delay_ms);
            }
            _ => self.complete_join(ctx),
        }
    }

    /// Starts the next generation with the members that have joined, and with static members, which may return later.
    pub(super) fn complete_join(&mut self, ctx: &mut Context<'_>) {
        ctx.timers.cancel(Timer::Join(self.id.clone()));
        let absent = self.members.iter().filter(|(_, member)| !member.has_joined() && !member.is_static());
        let absent: Vec<StrBytes> = absent.map(|(id, _)| id.clone()).collect();
        if let Some(cause) = self.expel(ctx, &absent, Timeout::Join) {
            ctx.rebalance(&self.id, None, cause);
        }

        if !self.elect_joined_leader() && !self.members.is_empty() {
            // Only static members are left, and none has joined. The group waits until they return or their sessions
            // expire.
            let retry_ms = self.rebalance_timeout_ms().max(RETRY_MIN_MS);
            ctx.schedule(Timer::Join(self.id.clone()), retry_ms);
            return;
        }
        self.next_generation(ctx);
        if self.is_empty() {
            ctx.step.records.push(self.record());
        } else {
            self.answer_joins(ctx);
            ctx.schedule(Timer::Sync(self.id.clone()), self.rebalance_timeout_ms());
        }
    }

    /// Ensures that the leader is a member that has joined. Returns false if there is none.
    fn elect_joined_leader(&mut self) -> bool {
        let Some(leader) = &self.leader else { return false };
        if self.members.get(leader).is_some_and(Member::has_joined) {
            return true;
        }
        let joined = self.members.iter().find(|(_, member)| member.has_joined());
        let Some((elected, _)) = joined else { return false };
        self.leader = Some(elected.clone());
        true
    }

    fn next_generation(&mut self, ctx: &Context<'_>) {
        self.generation = self.generation.checked_add(1).unwrap_or(0);
        self.protocol_name = self.select_protocol();
        self.subscribed_topics = self.topics_of_members();
        self.pending_sync = self.members.keys().cloned().collect();
        let next = if self.members.is_empty() { State::Empty } else { State::CompletingRebalance };
        self.transition(ctx, next);
    }

    fn answer_joins(&mut self, ctx: &mut Context<'_>) {
        let mut waiting = Vec::new();
        for (member_id, member) in &mut self.members {
            member.is_new = false;
            ctx.schedule(Timer::Session(self.id.clone(), member_id.clone()), member.session_timeout_ms);
            waiting.extend(member.awaiting_join.take().map(|waiting| (waiting, member_id.clone())));
        }
        for (waiting, member_id) in waiting {
            waiting.answer(ctx, self.joined_with_members(member_id));
        }
    }

    /// Handles [`Timer::Sync`]: removes members that have not requested their assignment.
    pub fn sync_timed_out(&mut self, ctx: &mut Context<'_>) {
        let expected = matches!(self.state, State::CompletingRebalance | State::Stable);
        if !expected {
            return;
        }
        let late: Vec<StrBytes> = self.pending_sync.iter().cloned().collect();
        if let Some(cause) = self.expel(ctx, &late, Timeout::Sync) {
            self.prepare_rebalance(ctx, cause);
        }
    }

    /// Called after loading: starts the sessions, and a rebalance if the group exceeds the current size limit.
    pub fn loaded(&mut self, ctx: &mut Context<'_>) {
        for (member_id, member) in &self.members {
            ctx.schedule(self.session(member_id), member.session_timeout_ms);
        }
        if self.members.len() > ctx.config.max_size {
            self.prepare_rebalance(ctx, Cause::of_group("it has more members than group.max.size"));
        }
    }

    /// Restarts a member's session timeout.
    pub fn renew_session(&self, ctx: &mut Context<'_>, member_id: &StrBytes) {
        if let Some(member) = self.members.get(member_id) {
            ctx.schedule(self.session(member_id), member.session_timeout_ms);
        }
    }
}
