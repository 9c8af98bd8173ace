//! A group of the classic protocol. Its members agree on an assignment protocol, and one of them, the leader, assigns
//! the partitions.
//!
//! ```text
//!               first member             all joined, or timeout          leader's SyncGroup
//!     Empty ────────────────> Preparing ──────────────────────> Completing ───────────────> Stable
//!       ^                      │    ^                                │                        │
//!       └── no member left ────┘    └── a member joins, changes, leaves or times out ────────┘
//! ```
//!
//! There is no state Dead as in Kafka: dead groups are removed.

pub(super) mod answers;
pub(super) mod join;
mod liveness;
mod member;
mod protocols;
mod rebalance;
mod sync;

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::simulated_bug;
pub(super) use join::protocols_of;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
pub(super) use member::Member;

use super::context::Context;
use super::events::{Cause, MemberName, Timeout};
use super::record::{self, GroupValue, MemberValue};
use super::timers::Timer;
use super::{GroupRecord, RecordError};

/// The protocol type of consumers. Their metadata contains their subscriptions.
pub(super) const CONSUMER: &str = "consumer";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Empty,
    /// Members must join. If the group was empty, the rebalance waits for further members.
    PreparingRebalance(Option<InitialRebalance>),
    /// The leader must send the assignments.
    CompletingRebalance,
    Stable,
}

/// Lasts `group.initial.rebalance.delay.ms`, and is extended while members join, up to the rebalance timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InitialRebalance {
    pub delay_ms: i32,
    pub remaining_ms: i32,
    pub new_member_added: bool,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::PreparingRebalance(_) => "PreparingRebalance",
            State::CompletingRebalance => "CompletingRebalance",
            State::Stable => "Stable",
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct ClassicGroup {
    id: StrBytes,
    state: State,
    /// `None` only for groups loaded from old records.
    state_since_ms: Option<i64>,
    /// `None` for a simple group, which only commits offsets.
    protocol_type: Option<StrBytes>,
    /// The protocol selected for this generation.
    protocol_name: Option<StrBytes>,
    generation: i32,
    leader: Option<StrBytes>,
    members: BTreeMap<StrBytes, Member>,
    /// Instance id to member id, for all static members (KIP-345).
    static_members: BTreeMap<StrBytes, StrBytes>,
    /// Member ids that were returned to new members, which must join again with them (KIP-394).
    pending_join: BTreeSet<StrBytes>,
    /// Members of this generation that have not sent a SyncGroup yet.
    pending_sync: BTreeSet<StrBytes>,
    /// The number of members that support each protocol.
    supporters: BTreeMap<StrBytes, usize>,
    /// `None` if unknown: the members are not consumers, there is no generation yet, or their metadata is invalid.
    subscribed_topics: Option<BTreeSet<StrBytes>>,
}

impl ClassicGroup {
    pub fn new(id: StrBytes, now_ms: i64) -> ClassicGroup {
        ClassicGroup {
            id,
            state: State::Empty,
            state_since_ms: Some(now_ms),
            protocol_type: None,
            protocol_name: None,
            generation: 0,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_join: BTreeSet::new(),
            pending_sync: BTreeSet::new(),
            supporters: BTreeMap::new(),
            subscribed_topics: None,
        }
    }

    pub fn id(&self) -> &StrBytes {
        &self.id
    }

    pub fn state(&self) -> State {
        self.state
    }

    pub fn state_since_ms(&self) -> Option<i64> {
        self.state_since_ms
    }

    pub fn protocol_type(&self) -> Option<&StrBytes> {
        self.protocol_type.as_ref()
    }

    pub fn protocol_name(&self) -> Option<&StrBytes> {
        self.protocol_name.as_ref()
    }

    pub fn generation(&self) -> i32 {
        self.generation
    }

    pub fn members(&self) -> &BTreeMap<StrBytes, Member> {
        &self.members
    }

    pub fn is_empty(&self) -> bool {
        self.state == State::Empty
    }

    fn is_preparing(&self) -> bool {
        matches!(self.state, State::PreparingRebalance(_))
    }

    fn transition(&mut self, ctx: &Context<'_>, state: State) {
        self.state = state;
        self.state_since_ms = Some(ctx.now_ms);
    }

    fn is_leader(&self, member_id: &StrBytes) -> bool {
        self.leader.as_ref() == Some(member_id)
    }

    /// Kafka's `validateMember`: checks that the member exists, and that a static member has not been replaced.
    pub fn validate(
        &self,
        member_id: &StrBytes,
        instance_id: Option<&StrBytes>,
    ) -> Result<(), ResponseError> {
        if let Some(instance_id) = instance_id {
            simulated_bug!(InstanceNotFenced if self.static_members.contains_key(instance_id) => return Ok(()));
            match self.static_members.get(instance_id) {
                None => return Err(ResponseError::UnknownMemberId),
                Some(current) if current != member_id => return Err(ResponseError::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.contains_key(member_id) { Ok(()) } else { Err(ResponseError::UnknownMemberId) }
    }

    /// A pending member has only its id.
    fn name_of<'a>(&'a self, id: &'a StrBytes) -> MemberName<'a> {
        let member = self.members.get(id);
        MemberName {
            id,
            instance_id: member.and_then(|member| member.instance_id.as_ref()),
            client_id: member.map_or("unknown", |member| member.client_id.as_str()),
            client_host: member.map_or("unknown", |member| member.client_host.as_str()),
        }
    }

    /// Removes members that are late. Returns the cause, unless there are none.
    fn expel(&mut self, ctx: &mut Context<'_>, late: &[StrBytes], timeout: Timeout) -> Option<Cause> {
        let cause = Cause::of_all(late.iter().map(|id| Cause::timed_out(self.name_of(id), timeout)));
        for member_id in late {
            self.remove(ctx, member_id);
        }
        cause
    }

    /// Adds a new member.
    fn insert(&mut self, member_id: StrBytes, member: Member) {
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(instance_id.clone(), member_id.clone());
        }
        if self.leader.is_none() {
            self.leader = Some(member_id.clone());
        }
        self.add_protocols(&member.protocols);
        self.pending_join.remove(&member_id);
        self.members.insert(member_id, member);
    }

    /// Removes a member or a pending member id. Its pending requests fail with UNKNOWN_MEMBER_ID.
    fn remove(&mut self, ctx: &mut Context<'_>, member_id: &StrBytes) {
        if let Some(mut member) = self.members.remove(member_id) {
            self.remove_protocols(&member.protocols);
            if let Some(instance_id) = &member.instance_id {
                self.static_members.remove(instance_id);
            }
            member.reject_pending(ctx, StrBytes::new(), ResponseError::UnknownMemberId);
        }
        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending_join.remove(member_id);
        self.pending_sync.remove(member_id);
        ctx.timers.cancel(self.session(member_id));
    }

    /// Cancels the timers of a group that is being deleted. An empty group has no others.
    pub fn cancel_timers(&self, ctx: &mut Context<'_>) {
        for member_id in &self.pending_join {
            ctx.timers.cancel(self.session(member_id));
        }
    }

    /// The group becomes one of the consumer protocol. Pending requests are rejected, so that the members join again.
    pub fn close(mut self, ctx: &mut Context<'_>) {
        self.cancel_timers(ctx);
        ctx.timers.cancel(Timer::Join(self.id.clone()));
        ctx.timers.cancel(Timer::Sync(self.id.clone()));
        for (member_id, mut member) in std::mem::take(&mut self.members) {
            member.reject_pending(ctx, member_id.clone(), ResponseError::RebalanceInProgress);
            ctx.timers.cancel(self.session(&member_id));
        }
    }

    fn session(&self, member_id: &StrBytes) -> Timer {
        Timer::Session(self.id.clone(), member_id.clone())
    }

    /// The group's value for its log record.
    pub fn value(&self) -> GroupValue {
        let protocol = self.protocol_name.clone().unwrap_or_default();
        let members = self.members.iter().map(|(member_id, member)| MemberValue {
            member_id: member_id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout_ms,
            subscription: member.metadata(&protocol),
            assignment: member.assignment.clone(),
        });
        GroupValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol_name.clone(),
            leader: self.leader.clone(),
            state_since_ms: self.state_since_ms,
            members: members.collect(),
        }
    }

    pub fn record(&self) -> GroupRecord {
        GroupRecord { key: record::group_key(&self.id), value: Some(self.value().encode()) }
    }

    /// The group's record; `None` if it exceeds the size limit.
    fn record_within_limit(&self, ctx: &Context<'_>) -> Option<GroupRecord> {
        Some(self.record()).filter(|record| ctx.fits(std::slice::from_ref(record)))
    }

    /// Writes a record for a group that no member has joined yet. As in Kafka, it has no protocol type.
    pub fn persist_new(&self, ctx: &mut Context<'_>) {
        let value = GroupValue {
            protocol_type: StrBytes::new(),
            generation: 0,
            protocol: None,
            leader: None,
            state_since_ms: self.state_since_ms,
            members: Vec::new(),
        };
        ctx.record(record::group_key(&self.id), Some(value.encode()));
    }

    /// Creates a classic group from a consumer group that only has members of the classic protocol left.
    pub fn with_members(
        id: StrBytes,
        generation: i32,
        now_ms: i64,
        members: impl IntoIterator<Item = (StrBytes, Member)>,
    ) -> ClassicGroup {
        let mut group = ClassicGroup::new(id, now_ms);
        group.state = State::Stable;
        group.protocol_type = Some(StrBytes::from_static_str(CONSUMER));
        group.generation = generation;
        for (member_id, member) in members {
            group.insert(member_id, member);
        }
        group.protocol_name = group.select_protocol();
        group.subscribed_topics = group.topics_of_members();
        group
    }

    /// Restores a group from a record. The members' metadata for other protocols is lost, as in Kafka.
    ///
    /// # Errors
    /// When members have no protocol, or two have the same instance id.
    pub fn load(id: StrBytes, value: GroupValue) -> Result<ClassicGroup, RecordError> {
        let mut group = ClassicGroup::new(id, 0);
        group.state = if value.members.is_empty() { State::Empty } else { State::Stable };
        group.state_since_ms = value.state_since_ms;
        group.protocol_type = (!value.protocol_type.is_empty()).then_some(value.protocol_type);
        group.generation = value.generation;
        group.leader = value.leader;
        for member in value.members {
            let name = value.protocol.clone().ok_or(RecordError::Malformed)?;
            let known = member.instance_id.as_ref().is_some_and(|id| group.static_members.contains_key(id));
            if known || group.members.contains_key(&member.member_id) {
                return Err(RecordError::Malformed);
            }
            let (member_id, member) = Member::load(member, name);
            group.insert(member_id, member);
        }
        group.protocol_name = value.protocol;
        group.subscribed_topics = group.topics_of_members();
        Ok(group)
    }
}
