//! A group of the consumer protocol (KIP-848). The coordinator assigns the partitions, and each member moves to its
//! new assignment at its own pace, by heartbeats.
//!
//! ```text
//!     subscriptions and topic metadata ──> group epoch ──> target assignment ──> each member's assignment
//! ```
//!
//! Each change of the subscriptions or topics gives the group a new *epoch*, for which a *target* assignment is
//! computed. Each member first revokes the partitions that it loses. Then it reaches the new epoch, and gets
//! the partitions that are free. So a partition never has two owners at the same time.
//!
//! Requests are first translated to records, without changing the group. The records are then written and applied
//! ([`ConsumerGroup::apply`]), in the same way as when they are loaded.

mod assignor;
mod classic;
mod describe;
mod heartbeat;
mod leave;
mod member;
mod migrate;
mod regex;
mod request;
mod target;
mod update;
mod updated_group;

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{TopicId, TopicIdPartition};
use chronik_logic_data::metadata::MetadataImage;
pub(super) use classic::{join, leave_group};
pub(super) use describe::describe;
pub(super) use heartbeat::heartbeat;
use kafka_protocol::protocol::StrBytes;
pub(super) use leave::expel;
pub(super) use member::Member;

use super::context::Context;
use super::context::Refusal;
use super::epochs::{MemberState, Roster, STATIC_LEAVE_EPOCH, plain};
use super::record::{ConsumerMemberValue, ConsumerRecord, EpochValue, Partitions, RegexValue};
use super::timers::Timer;
use super::{GroupRecord, overrides};

/// Resolved regular expressions.
type Regexes = BTreeMap<StrBytes, RegexValue>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// There are no members.
    Empty,
    /// There is no target assignment for the group's epoch yet.
    Assigning,
    /// Not all members have reached their target assignment.
    Reconciling,
    Stable,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Assigning => "Assigning",
            State::Reconciling => "Reconciling",
            State::Stable => "Stable",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ConsumerGroup {
    id: StrBytes,
    /// 1 for a new group, as in Kafka. The first subscription raises it.
    epoch: i32,
    metadata_hash: i64,
    /// The epoch of the target assignment.
    assignment_epoch: i32,
    assignment_ms: i64,
    members: BTreeMap<StrBytes, Member>,
    /// Instance id to member id.
    static_members: BTreeMap<StrBytes, StrBytes>,
    target: BTreeMap<StrBytes, Partitions>,
    /// The member that owns each partition, or has not revoked it yet.
    owners: BTreeMap<TopicIdPartition, StrBytes>,
    /// The number of members subscribed to each topic by its name.
    topic_subscribers: BTreeMap<StrBytes, usize>,
    regexes: Regexes,
    /// The number of members subscribed to each regular expression, resolved or not.
    regex_subscribers: BTreeMap<StrBytes, usize>,
    /// Whether the log has a record of a type that Kafka wrote before 4.1.
    has_partition_metadata: bool,
    /// The offset of the metadata for which the hash was last computed. Not persisted.
    hashed: Option<u64>,
    /// When the regular expressions were last matched. Not persisted.
    regexes_matched: Option<Matched>,
}

/// The offset of the metadata, and the time by [`Now::steady_ms`](chronik_logic_data::clock::Now::steady_ms).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Matched {
    version: u64,
    at_ms: i64,
}

impl ConsumerGroup {
    pub fn new(id: StrBytes) -> ConsumerGroup {
        ConsumerGroup {
            id,
            epoch: 1,
            metadata_hash: 0,
            assignment_epoch: 0,
            assignment_ms: 0,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            target: BTreeMap::new(),
            owners: BTreeMap::new(),
            topic_subscribers: BTreeMap::new(),
            regexes: Regexes::new(),
            regex_subscribers: BTreeMap::new(),
            has_partition_metadata: false,
            hashed: None,
            regexes_matched: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The group's state. Takes time in proportion to the number of members.
    pub fn state(&self) -> State {
        if self.members.is_empty() {
            State::Empty
        } else if self.epoch > self.assignment_epoch {
            State::Assigning
        } else if self.members.values().all(|member| member.current.is_reconciled_to(self.assignment_epoch)) {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    #[cfg(test)]
    pub fn owners(&self) -> &BTreeMap<TopicIdPartition, StrBytes> {
        &self.owners
    }

    /// The state without the fields that are not persisted.
    #[cfg(test)]
    pub fn as_loaded(&self) -> ConsumerGroup {
        ConsumerGroup { hashed: None, regexes_matched: None, ..self.clone() }
    }

    /// Whether any member is subscribed to the topic, by name or by regular expression.
    pub fn is_subscribed_to(&self, topic: &StrBytes) -> bool {
        self.topic_subscribers.contains_key(topic)
            || self.regexes.values().any(|regex| regex.topics.contains(topic))
    }

    /// Applies a record, either a new one or one that is being loaded. A value of `None` is a tombstone.
    pub fn apply(&mut self, record: ConsumerRecord) {
        match record {
            ConsumerRecord::Epoch(Some(value)) => {
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            // The group is deleted: the caller removes it.
            ConsumerRecord::Epoch(None) => {}
            ConsumerRecord::PartitionMetadata(exists) => self.has_partition_metadata = exists,

            // A member's metadata. `static_members` and the numbers of subscribers follow it: `unregister` takes the old one out.
            ConsumerRecord::Member(id, Some(value)) => {
                self.unregister(&id);
                if let Some(instance_id) = &value.instance_id {
                    self.static_members.insert(instance_id.clone(), id.clone());
                }
                if !value.subscribed_regex.is_empty() {
                    *self.regex_subscribers.entry(value.subscribed_regex.clone()).or_default() += 1;
                }
                for topic in &value.subscribed_topics {
                    *self.topic_subscribers.entry(topic.clone()).or_default() += 1;
                }
                self.members.entry(id).or_default().metadata = value;
            }
            ConsumerRecord::Member(id, None) => {
                self.unregister(&id);
                if let Some(member) = self.members.remove(&id) {
                    self.release(&id, &member);
                }
            }

            // The target assignment: what the members should have.
            ConsumerRecord::TargetEpoch(value) => {
                // Without a target assignment, the epoch is -1, which is older than any epoch of the group.
                self.assignment_epoch = value.map_or(-1, |value| value.epoch);
                self.assignment_ms = value.map_or(0, |value| value.timestamp_ms);
            }
            ConsumerRecord::Target(id, Some(value)) => {
                self.target.insert(id, value);
            }
            ConsumerRecord::Target(id, None) => {
                self.target.remove(&id);
            }

            // What a member has now. `owners` follows it, so that no partition is given to two members.
            ConsumerRecord::Current(id, Some(value)) => {
                let mut member = self.members.remove(&id).unwrap_or_default();
                self.release(&id, &member);
                member.current = value;
                for partition in member.partitions() {
                    self.owners.insert(partition, id.clone());
                }
                self.members.insert(id, member);
            }
            // The member itself is removed by the tombstone for its metadata, which follows.
            ConsumerRecord::Current(id, None) => {
                if let Some(mut member) = self.members.remove(&id) {
                    self.release(&id, &member);
                    member.current = Default::default();
                    self.members.insert(id, member);
                }
            }

            ConsumerRecord::Regex(regex, Some(value)) => {
                self.regexes.insert(regex, value);
            }
            ConsumerRecord::Regex(regex, None) => {
                self.regexes.remove(&regex);
            }
        }
    }

    /// Removes the references to a member's metadata.
    fn unregister(&mut self, id: &StrBytes) {
        let Some(member) = self.members.get(id) else { return };
        if let Some(instance_id) = &member.metadata.instance_id
            && self.static_members.get(instance_id) == Some(id)
        {
            self.static_members.remove(instance_id);
        }
        remove_subscriber(&mut self.regex_subscribers, &member.metadata.subscribed_regex);
        for topic in &member.metadata.subscribed_topics {
            remove_subscriber(&mut self.topic_subscribers, topic);
        }
    }

    /// Removes the member's ownership of partitions. In a compacted log, the record of a former owner may follow that
    /// of the current one, so the owner is compared.
    fn release(&mut self, id: &StrBytes, member: &Member) {
        for partition in member.partitions() {
            if self.owners.get(&partition) == Some(id) {
                self.owners.remove(&partition);
            }
        }
    }

    /// Writes and applies records.
    fn commit(&mut self, ctx: &mut Context<'_>, records: Vec<ConsumerRecord>) {
        ctx.step.records.extend(records.iter().map(|record| record.encode(&self.id)));
        self.apply_all(ctx, records);
    }

    /// Applies records that have been written, and cancels the timers of removed members.
    fn apply_all(&mut self, ctx: &mut Context<'_>, records: Vec<ConsumerRecord>) {
        for record in records {
            let removed = match &record {
                ConsumerRecord::Member(id, None) => Some(id.clone()),
                _ => None,
            };
            self.apply(record);
            if let Some(id) = removed {
                self.cancel_timers(ctx, &id);
            }
        }
    }

    /// Tombstones for all records of the group.
    pub fn tombstones(&self) -> Vec<GroupRecord> {
        let ids = || self.members.keys().cloned();
        let mut records: Vec<_> = ids().map(|id| ConsumerRecord::Current(id, None)).collect();
        records.extend(ids().map(|id| ConsumerRecord::Target(id, None)));
        records.push(ConsumerRecord::TargetEpoch(None));
        records.extend(ids().map(|id| ConsumerRecord::Member(id, None)));
        records.extend(self.regexes.keys().map(|regex| ConsumerRecord::Regex(regex.clone(), None)));
        records.push(ConsumerRecord::PartitionMetadata(false));
        records.push(ConsumerRecord::Epoch(None));
        records.iter().map(|record| record.encode(&self.id)).collect()
    }

    /// Called after loading: starts the sessions.
    pub fn loaded(&self, ctx: &mut Context<'_>) {
        for (id, member) in &self.members {
            self.renew_session(ctx, id, member);
            if member.current.is_revoking() {
                self.watch_revocation(ctx, id, member);
            }
        }
    }

    /// Restarts a member's session timeout.
    fn renew_session(&self, ctx: &mut Context<'_>, id: &StrBytes, member: &Member) {
        let timeout_ms = match &member.metadata.classic {
            Some(classic) => classic.session_timeout_ms,
            None => overrides::session_timeout_ms(ctx.image, ctx.config, &self.id),
        };
        ctx.schedule(Timer::Session(self.id.clone(), id.clone()), timeout_ms);
    }

    /// Starts or cancels the timeout for revoking partitions. Members of the classic protocol have a timeout for
    /// joining instead.
    fn watch_revocation(&self, ctx: &mut Context<'_>, id: &StrBytes, member: &Member) {
        let timer = Timer::Revocation(self.id.clone(), id.clone());
        if member.metadata.classic.is_none() && member.current.state == MemberState::UnrevokedPartitions {
            ctx.schedule(timer, member.metadata.rebalance_timeout_ms);
        } else {
            ctx.timers.cancel(timer);
        }
    }

    fn cancel_timers(&self, ctx: &mut Context<'_>, id: &StrBytes) {
        for timer in [Timer::Session, Timer::Revocation, Timer::MemberJoin, Timer::MemberSync] {
            ctx.timers.cancel(timer(self.id.clone(), id.clone()));
        }
    }
}

impl Roster for ConsumerGroup {
    type Metadata = ConsumerMemberValue;
    type Key = TopicId;
    const KIND: &'static str = "consumer";

    fn id(&self) -> &StrBytes {
        &self.id
    }

    fn members(&self) -> &BTreeMap<StrBytes, Member> {
        &self.members
    }

    fn static_members(&self) -> &BTreeMap<StrBytes, StrBytes> {
        &self.static_members
    }

    fn key_for_commit(&self, image: &MetadataImage, topic: &StrBytes) -> Option<TopicId> {
        image.topic(topic).map(|topic| topic.id)
    }

    fn is_classic(member: &ConsumerMemberValue) -> bool {
        member.classic.is_some()
    }
}

fn remove_subscriber(subscribers: &mut BTreeMap<StrBytes, usize>, name: &StrBytes) {
    if let Some(count) = subscribers.get_mut(name) {
        *count -= 1;
        if *count == 0 {
            subscribers.remove(name);
        }
    }
}

/// The group's next epoch, with the record for it.
fn next_epoch(epoch: i32, metadata_hash: i64) -> (i32, ConsumerRecord) {
    let epoch = epoch.saturating_add(1);
    (epoch, ConsumerRecord::Epoch(Some(EpochValue { epoch, metadata_hash })))
}
