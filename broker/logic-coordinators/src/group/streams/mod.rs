//! A streams group (KIP-1071): the coordinator assigns the tasks of a Kafka Streams application.
//!
//! A *member* is one thread of a *process*. The application's *topology* consists of subtopologies, and a *task* is a subtopology
//! with a partition number. A member has a task as its *active* owner, or keeps a copy of its state as a *standby*.
//!
//! ```text
//!     topology and topics ──> layout ──┬──> group epoch ──> target assignment ──> each member's assignment
//!                            members ──┘
//! ```
//!
//! [Epochs, static members and revocation](super::epochs) work as in groups of the consumer protocol. So a task has at most one
//! active owner, and no process holds it twice.

mod assignor;
mod describe;
mod heartbeat;
mod layout;
mod leave;
mod request;
mod response;
mod target;
mod topology;

use std::collections::BTreeMap;

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_base_protocol::wire::streams::{SubtopologyTopics, TaskOffset};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::groups;
pub(super) use describe::describe;
pub(super) use heartbeat::heartbeat;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
pub use response::StreamsAnswer;

use self::layout::Layout;
use self::topology::Topology;
use super::context::{Context, Refusal};
use super::epochs::{self, Roster};
use super::events::MemberName;
use super::members::MemberPartitions;
use super::record::{
    Role, StreamsEpochValue, StreamsMemberValue, StreamsRecord, TargetEpochValue, TaskKey, Tasks,
};
use super::timers::Timer;
use super::{Group, GroupRecord, Groups};

type Member = epochs::Member<StreamsMemberValue, TaskKey>;
/// A subtopology and a partition number.
type Task = (StrBytes, i32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Empty,
    /// Topics are missing, or have the wrong number of partitions.
    NotReady,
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
            State::NotReady => "NotReady",
            State::Assigning => "Assigning",
            State::Reconciling => "Reconciling",
            State::Stable => "Stable",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct StreamsGroup {
    id: StrBytes,
    stored: StreamsEpochValue,
    topology: Topology,
    assigned: TargetEpochValue,
    members: BTreeMap<StrBytes, Member>,
    /// Instance id to member id.
    static_members: BTreeMap<StrBytes, StrBytes>,
    target: BTreeMap<StrBytes, Tasks>,
    /// The members that have each task, or have not revoked it yet. While a compacted log is loaded, two may be active.
    holders: BTreeMap<Task, Vec<(Role, StrBytes)>>,
    transient: Transient,
}

/// What is not stored, and begins anew with another coordinator.
#[derive(Clone, Debug, Default, PartialEq)]
struct Transient {
    /// With the offset of the metadata for which it was last checked.
    layout: Option<(u64, Layout)>,
    /// Until then, by the steady clock, a group that was empty waits for more members.
    delayed_until_ms: Option<i64>,
    /// Changes with the members' endpoints and their tasks.
    endpoints_epoch: i32,
    /// The member that has asked the whole application to shut down.
    shutdown_by: Option<StrBytes>,
    local_state: BTreeMap<StrBytes, LocalState>,
    /// When the next attempt to create the internal topics is due, by the steady clock, and why the last one has failed.
    creation_due_ms: Option<i64>,
    creation_failure: Option<String>,
}

/// What a member has reported about its state stores.
#[derive(Clone, Debug, Default, PartialEq)]
struct LocalState {
    offsets: Vec<TaskOffset>,
    end_offsets: Vec<TaskOffset>,
}

impl Roster for StreamsGroup {
    type Metadata = StreamsMemberValue;
    type Key = TaskKey;
    const KIND: &'static str = "streams";

    fn id(&self) -> &StrBytes {
        &self.id
    }

    fn members(&self) -> &BTreeMap<StrBytes, Member> {
        &self.members
    }

    fn static_members(&self) -> &BTreeMap<StrBytes, StrBytes> {
        &self.static_members
    }

    fn key_for_commit(&self, _: &MetadataImage, topic: &StrBytes) -> Option<TaskKey> {
        self.topology.reader_of(topic).map(|subtopology| (Role::Active, subtopology.clone()))
    }
}

impl StreamsGroup {
    fn new(id: StrBytes) -> StreamsGroup {
        // Kafka's groups begin with 1, too. A member that got the epoch 0 would seem to join with each heartbeat.
        StreamsGroup {
            id,
            stored: StreamsEpochValue { epoch: 1, metadata_hash: 0, validated_topology_epoch: -1 },
            topology: Topology::default(),
            assigned: TargetEpochValue { epoch: 1, timestamp_ms: 0 },
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            target: BTreeMap::new(),
            holders: BTreeMap::new(),
            transient: Transient::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Takes time in proportion to the number of members.
    pub fn state(&self) -> State {
        if self.is_empty() {
            State::Empty
        } else if self.stored.validated_topology_epoch != self.topology.epoch() {
            State::NotReady
        } else if self.stored.epoch > self.assigned.epoch {
            State::Assigning
        } else if self.members.values().all(|member| member.current.is_reconciled_to(self.assigned.epoch)) {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    pub fn is_subscribed_to(&self, topic: &StrBytes) -> bool {
        !self.is_empty() && self.topology.reader_of(topic).is_some()
    }

    /// The members, with the partitions that their active tasks read.
    pub fn member_partitions(&self, image: &MetadataImage) -> Vec<MemberPartitions<'_>> {
        let members = self.members.iter().map(|(id, member)| {
            let mut partitions = Vec::new();
            for ((_, subtopology), partition) in
                member.current.held().filter(|((role, _), _)| *role == Role::Active)
            {
                let inputs =
                    self.topology.subtopology(subtopology).into_iter().flat_map(|found| found.inputs());
                let topics = inputs
                    .filter_map(|name| image.topic(name))
                    .filter(|topic| topic.partition(partition).is_some());
                partitions.extend(topics.map(|topic| TopicIdPartition { topic_id: topic.id, partition }));
            }
            (name_of(id, &member.metadata), partitions)
        });
        members.collect()
    }

    /// The state without what is not stored.
    #[cfg(test)]
    pub fn as_loaded(&self) -> StreamsGroup {
        StreamsGroup { transient: Transient::default(), ..self.clone() }
    }

    /// Applies a record, either a new one or one that is being loaded. Nothing is validated: compaction may have removed any
    /// record that has a successor.
    fn apply(&mut self, record: StreamsRecord) {
        match record {
            StreamsRecord::Epoch(value) => self.stored = value.unwrap_or(self.stored),
            StreamsRecord::Topology(value) => self.topology = value.map(Topology::new).unwrap_or_default(),
            StreamsRecord::TargetEpoch(value) => self.assigned = value.unwrap_or(self.assigned),
            StreamsRecord::Target(id, Some(tasks)) => _ = self.target.insert(id, tasks),
            StreamsRecord::Target(id, None) => _ = self.target.remove(&id),

            StreamsRecord::Member(id, Some(metadata)) => {
                self.change_member(id, |member| member.metadata = metadata)
            }
            StreamsRecord::Member(id, None) => _ = self.take_member(&id),
            StreamsRecord::Current(id, Some(current)) => {
                self.change_member(id, |member| member.current = current)
            }
            // The tombstone for the member's metadata follows.
            StreamsRecord::Current(_, None) => {}
        }
    }

    /// Changes or adds a member, and keeps `static_members` and `holders` in step.
    fn change_member(&mut self, id: StrBytes, change: impl FnOnce(&mut Member)) {
        let mut member = self.take_member(&id).unwrap_or_default();
        change(&mut member);

        if let Some(instance_id) = &member.metadata.instance_id {
            self.static_members.insert(instance_id.clone(), id.clone());
        }
        for ((role, subtopology), partition) in member.current.held() {
            let holders = self.holders.entry((subtopology.clone(), partition)).or_default();
            holders.push((*role, id.clone()));
            holders.sort();
        }
        self.members.insert(id, member);
    }

    fn take_member(&mut self, id: &StrBytes) -> Option<Member> {
        let member = self.members.remove(id)?;
        if let Some(instance_id) = &member.metadata.instance_id
            && self.static_members.get(instance_id) == Some(id)
        {
            self.static_members.remove(instance_id);
        }
        for ((_, subtopology), partition) in member.current.held() {
            let task = (subtopology.clone(), partition);
            let Some(holders) = self.holders.get_mut(&task) else { continue };
            holders.retain(|(_, holder)| holder != id);
            if holders.is_empty() {
                self.holders.remove(&task);
            }
        }
        Some(member)
    }

    /// Writes and applies records, unless they do not fit into the batch of this request.
    fn try_commit(&mut self, ctx: &mut Context<'_>, records: Vec<StreamsRecord>) -> Result<(), Refusal> {
        let encoded: Vec<GroupRecord> = records.iter().map(|record| record.encode(&self.id)).collect();
        if !ctx.fits(ctx.step.records.iter().chain(&encoded)) {
            return Err(ctx.too_large(&self.id));
        }
        ctx.step.records.extend(encoded);
        for record in records {
            self.apply(record);
        }
        Ok(())
    }

    /// Writes and applies records that take away more than they add.
    fn commit(&mut self, ctx: &mut Context<'_>, records: Vec<StreamsRecord>) {
        for record in records {
            ctx.step.records.push(record.encode(&self.id));
            self.apply(record);
        }
    }

    /// Tombstones for all records of a group without members.
    pub fn tombstones(&self) -> Vec<GroupRecord> {
        let records =
            [StreamsRecord::TargetEpoch(None), StreamsRecord::Topology(None), StreamsRecord::Epoch(None)];
        records.iter().map(|record| record.encode(&self.id)).collect()
    }

    /// Called after loading: starts the sessions.
    pub fn loaded(&mut self, ctx: &mut Context<'_>) {
        // A count that began at 0 again could meet the stale value of a member, which would then miss the endpoints.
        let scattered = ctx.now_ms.wrapping_mul(0x9e37_79b9) as i32;
        self.transient.endpoints_epoch = scattered & i32::MAX;

        for (id, member) in &self.members {
            self.renew_session(ctx, id);
            self.watch_revocation(ctx, id, member);
        }
    }

    /// Keeps the reason why internal topics were not created, for the next responses.
    pub fn creation_ended(&mut self, failure: Option<String>) {
        self.transient.creation_failure = failure;
    }

    fn setting(&self, ctx: &Context<'_>, name: &str) -> i32 {
        groups::number(ctx.image, &self.id, name)
    }

    fn renew_session(&self, ctx: &mut Context<'_>, id: &StrBytes) {
        let timeout_ms = self.setting(ctx, "streams.session.timeout.ms");
        ctx.schedule(Timer::Session(self.id.clone(), id.clone()), timeout_ms);
    }

    /// Starts or cancels the timeout for revoking tasks.
    fn watch_revocation(&self, ctx: &mut Context<'_>, id: &StrBytes, member: &Member) {
        let timer = Timer::Revocation(self.id.clone(), id.clone());
        if member.current.is_revoking() {
            ctx.schedule(timer, member.metadata.rebalance_timeout_ms);
        } else {
            ctx.timers.cancel(timer);
        }
    }

    /// Makes the members fetch the endpoints again.
    fn endpoints_changed(&mut self) {
        self.transient.endpoints_epoch = self.transient.endpoints_epoch.wrapping_add(1) & i32::MAX;
    }
}

/// Applies a record while loading.
pub(super) fn replay(groups: &mut Groups, id: StrBytes, record: StreamsRecord, is_tombstone: bool) {
    let is_known = matches!(groups.get(&id), Some(Group::Streams(_)));
    if is_known && record == StreamsRecord::Epoch(None) {
        groups.remove(&id);
        return;
    }
    // The id may belong to a group that has only committed offsets so far.
    if !is_known && !is_tombstone {
        groups.insert(id.clone(), Group::Streams(Box::new(StreamsGroup::new(id.clone()))));
    }

    let Some(Group::Streams(group)) = groups.get_mut(&id) else { return };
    group.apply(record);
    let topology_bytes = group.topology.memory_bytes();
    groups.charge(&id, size_of::<StreamsGroup>() + topology_bytes);
}

fn find<'a>(groups: &'a mut Groups, id: &StrBytes) -> Result<&'a mut StreamsGroup, Refusal> {
    let why = match groups.get_mut(id) {
        Some(Group::Streams(group)) => return Ok(group),
        Some(_) => "is not a streams group",
        None => "not found",
    };
    Err(Refusal::new(ResponseError::GroupIdNotFound, format!("Group {id} {why}.")))
}

fn name_of<'a>(id: &'a StrBytes, metadata: &'a StreamsMemberValue) -> MemberName<'a> {
    let StreamsMemberValue { instance_id, client_id, client_host, .. } = metadata;
    MemberName { id, instance_id: instance_id.as_ref(), client_id, client_host }
}

/// The tombstones for all records of a member.
fn removal_of(id: &StrBytes) -> [StreamsRecord; 3] {
    [
        StreamsRecord::Current(id.clone(), None),
        StreamsRecord::Target(id.clone(), None),
        StreamsRecord::Member(id.clone(), None),
    ]
}
