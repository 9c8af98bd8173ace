//! StreamsGroupHeartbeat: a member joins with it, reports its tasks, and receives new ones.
//!
//! A heartbeat takes three steps: it stores the member, computes a new target if one is due, and moves the member towards it.
//! Each step is written whole or not at all, and the next heartbeat continues where one was refused.

use chronik_base_protocol::wire::streams::HeartbeatRequest;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::super::context::{Context, Refusal, own};
use super::super::epochs::{
    JOIN_EPOCH, LEAVE_EPOCH, Reconciling, Requester, Roster, STATIC_LEAVE_EPOCH, invalid, plain,
};
use super::super::events::{Cause, JOINED, TOPICS_CHANGED};
use super::super::hash::Fnv;
use super::super::record::{
    self, Role, StreamsEpochValue, StreamsMemberValue, StreamsRecord, TaskKey, Tasks,
};
use super::super::{Caller, Group, GroupRecord, Groups};
use super::layout::{self, Layout};
use super::topology::{Topology, invalid_topology};
use super::{Member, StreamsAnswer, StreamsGroup, find, name_of, removal_of, request};

pub(in super::super) fn heartbeat(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    request: &HeartbeatRequest,
    caller: &Caller,
) -> StreamsAnswer {
    let answer = request::check(request).and_then(|()| match request.member_epoch {
        LEAVE_EPOCH | STATIC_LEAVE_EPOCH => find(groups, &request.group_id)?.leave(ctx, request),
        JOIN_EPOCH => join(ctx, groups, request, caller),
        _ => {
            let group = find(groups, &request.group_id)?;
            group.store_member(ctx, request, caller, Vec::new())?;
            group.continue_member(ctx, request)
        }
    });
    answer.unwrap_or_else(StreamsAnswer::refused)
}

/// Creates the group if there is none, or if the id belongs to a classic group without members. Its offsets stay.
fn join(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    request: &HeartbeatRequest,
    caller: &Caller,
) -> Result<StreamsAnswer, Refusal> {
    let id = own(&request.group_id);
    let sent = request.topology.as_ref().ok_or_else(|| invalid("The request has no topology."))?;
    check_size(ctx, StreamsRecord::Topology(Some(sent.clone())).encode(&id))?;
    let topology = Topology::checked(sent)?;

    let is_new = match groups.get(&id) {
        None => true,
        Some(Group::Classic(classic)) => classic.is_empty(),
        // Its deletion has removed the topology, and was then interrupted.
        Some(Group::Streams(group)) => group.is_empty() && group.topology == Topology::default(),
        Some(_) => false,
    };
    if is_new {
        create(ctx, groups, topology, request, caller)?;
    } else {
        let group = find(groups, &id)?;
        group.check_same_topology(&topology)?;
        group.store_member(ctx, request, caller, Vec::new())?;
    }
    find(groups, &id)?.continue_member(ctx, request)
}

fn check_size(ctx: &Context<'_>, topology: GroupRecord) -> Result<(), Refusal> {
    // The other records of a join need room, too.
    let bytes_max = ctx.config.max_batch_bytes / 10 * 9;
    if topology.size() <= bytes_max {
        return Ok(());
    }
    Err(invalid_topology(format!(
        "The topology has {} bytes, but may have {bytes_max}. Raise max.message.bytes of __consumer_offsets.",
        topology.size()
    )))
}

fn create(
    ctx: &mut Context<'_>,
    groups: &mut Groups,
    topology: Topology,
    request: &HeartbeatRequest,
    caller: &Caller,
) -> Result<(), Refusal> {
    let id = own(&request.group_id);
    if !groups.contains_key(&id) {
        ctx.admit_new(&id)?;
    }
    let mut group = StreamsGroup { topology, ..StreamsGroup::new(id.clone()) };
    let layout = group.layout(ctx.image);
    if let Some(problem) = layout.problem.as_ref().filter(|_| layout.has_too_many_tasks) {
        return Err(invalid_topology(problem.status_detail.to_string()));
    }

    let is_classic = matches!(groups.get(&id), Some(Group::Classic(_)));
    ctx.step.records.extend(is_classic.then(|| GroupRecord { key: record::group_key(&id), value: None }));
    let first = vec![StreamsRecord::Topology(Some(group.topology.stored().clone()))];
    group.store_member(ctx, request, caller, first).inspect_err(|_| ctx.step.records.clear())?;

    if let Some(Group::Classic(classic)) = groups.remove(&id) {
        classic.close(ctx);
    }
    let bytes = size_of::<StreamsGroup>() + group.topology.memory_bytes();
    groups.insert(id.clone(), Group::Streams(Box::new(group)));
    groups.charge(&id, bytes);
    Ok(())
}

impl StreamsGroup {
    fn check_same_topology(&self, sent: &Topology) -> Result<(), Refusal> {
        if sent.epoch() < self.topology.epoch() || sent.stored() == self.topology.stored() {
            return Ok(());
        }
        Err(invalid(
            "Topology updates are not supported yet. Use another application id, or delete the group when it is empty.",
        ))
    }

    /// The layout for these topics. It is computed again only if one of them has changed.
    pub(super) fn layout(&mut self, image: &MetadataImage) -> &Layout {
        let is_current = |(offset, layout): &(u64, Layout)| {
            *offset == image.offset() || layout.hash == layout::topics_hash(&self.topology, image)
        };
        let known = self.transient.layout.take().filter(is_current);
        let layout = known.map_or_else(|| Layout::of(&self.topology, image), |(_, layout)| layout);
        &self.transient.layout.insert((image.offset(), layout)).1
    }

    /// Checks the request, and writes `records` together with what it changes about its member and the group's epoch.
    fn store_member(
        &mut self,
        ctx: &mut Context<'_>,
        request: &HeartbeatRequest,
        caller: &Caller,
        mut records: Vec<StreamsRecord>,
    ) -> Result<(), Refusal> {
        let inputs = self.assignor_inputs(ctx);
        let id = own(&request.member_id);
        let owned = request::owned(request);
        let requester =
            self.requester((&id, request.instance_id.as_ref()), request.member_epoch, owned.as_ref())?;
        let before = match requester {
            Requester::New => self.check_max_size(ctx.image).map(|()| None)?,
            Requester::Known(member) | Requester::Replacing(_, member) => Some(member),
        };
        self.check_tasks_exist(before, owned.as_ref())?;

        let unknown = StreamsMemberValue::default();
        let metadata =
            request::updated_metadata(before.map_or(&unknown, |member| &member.metadata), request, caller);
        // Only a member that joins runs no tasks, so that it can do without those that its new process holds.
        let has_moved = before.is_some_and(|member| member.metadata.process_id != metadata.process_id);
        if has_moved && request.member_epoch != JOIN_EPOCH {
            return Err(invalid("ProcessId can only change when (re-)joining."));
        }

        let cause = self.cause_of_rebalance(inputs, &id, before, &metadata);
        let has_other_endpoint = before.and_then(|member| member.metadata.user_endpoint.as_ref())
            != metadata.user_endpoint.as_ref();
        let replaced = self.add_member_records(&mut records, &id, requester, metadata);
        let epoch = self.stored.epoch.saturating_add(1);
        records.extend(
            cause.is_some().then_some(StreamsRecord::Epoch(Some(StreamsEpochValue { epoch, ..inputs }))),
        );

        let was_empty = self.is_empty();
        self.try_commit(ctx, records)?;
        if let Some(replaced) = replaced {
            self.forget_member(ctx, &replaced);
        }
        if let Some(cause) = cause {
            ctx.rebalance(&self.id, Some(epoch), cause);
        }
        if was_empty {
            let delay_ms = self.setting(ctx, "streams.initial.rebalance.delay.ms");
            self.transient.delayed_until_ms = Some(ctx.now.steady_ms + i64::from(delay_ms));
        } else if has_other_endpoint {
            self.endpoints_changed();
        }
        self.note_reports(&id, request);
        self.renew_session(ctx, &id);
        Ok(())
    }

    /// The group's record as it would be with the current topics and settings.
    fn assignor_inputs(&mut self, ctx: &Context<'_>) -> StreamsEpochValue {
        let (standbys, topology_epoch) =
            (self.setting(ctx, "streams.num.standby.replicas"), self.topology.epoch());
        let layout = self.layout(ctx.image);
        let mut hash = Fnv::default();
        hash.add(&layout.hash.to_be_bytes());
        hash.add(&standbys.to_be_bytes());

        let validated_topology_epoch = if layout.is_ready() { topology_epoch } else { -1 };
        StreamsEpochValue { metadata_hash: hash.finish(), validated_topology_epoch, ..self.stored }
    }

    fn cause_of_rebalance(
        &self,
        inputs: StreamsEpochValue,
        id: &StrBytes,
        before: Option<&Member>,
        metadata: &StreamsMemberValue,
    ) -> Option<Cause> {
        let of_member = |action| Some(Cause::of_member(name_of(id, metadata), action));
        match before {
            None => of_member(JOINED),
            Some(before) if before.metadata.process_id != metadata.process_id => {
                of_member("has moved to another process")
            }
            Some(_) if inputs != self.stored => {
                Some(Cause::of_group(format!("{TOPICS_CHANGED}, or its number of standbys")))
            }
            Some(_) => None,
        }
    }

    /// Adds the records of a member that is new or has changed. Returns the id of the static member that it replaces.
    fn add_member_records(
        &self,
        records: &mut Vec<StreamsRecord>,
        id: &StrBytes,
        requester: Requester<'_, Member>,
        metadata: StreamsMemberValue,
    ) -> Option<StrBytes> {
        let (old_id, old, mut current) = match requester {
            Requester::Known(known) if known.metadata == metadata => return None,
            Requester::New => {
                records.push(StreamsRecord::Member(id.clone(), Some(metadata)));
                return None;
            }
            Requester::Known(known) => (id, known, known.current.clone()),
            Requester::Replacing(old_id, old) => {
                records.extend(removal_of(old_id));
                let target = self.target.get(old_id).cloned().unwrap_or_default();
                records.push(StreamsRecord::Target(id.clone(), Some(target)));
                (old_id, old, old.current.inherited())
            }
        };

        // Its new process may hold some of its tasks already.
        if old.metadata.process_id != metadata.process_id {
            for (key, partitions) in &mut current.assigned {
                partitions.retain(|partition, _| !self.is_held_against((old_id, &metadata), key, *partition));
            }
            current.assigned.retain(|_, partitions| !partitions.is_empty());
        }
        records.push(StreamsRecord::Member(id.clone(), Some(metadata)));
        records.push(StreamsRecord::Current(id.clone(), Some(current)));
        (old_id != id).then(|| old_id.clone())
    }

    fn check_max_size(&self, image: &MetadataImage) -> Result<(), Refusal> {
        let max: usize = settings::GROUP_STREAMS_MAX_SIZE.get(image);
        if self.members.len() < max {
            return Ok(());
        }
        let message = format!("The streams group has reached its maximum capacity of {max} members.");
        Err(Refusal::new(ResponseError::GroupMaxSizeReached, message))
    }

    /// A member may still report a task that a topic has taken away.
    fn check_tasks_exist(&self, member: Option<&Member>, owned: Option<&Tasks>) -> Result<(), Refusal> {
        let Some((_, layout)) = self.transient.layout.as_ref().filter(|(_, layout)| layout.is_ready()) else {
            return Ok(());
        };
        for (key @ (_, subtopology), partitions) in owned.into_iter().flatten() {
            let Some(count) = self.topology.index_of(subtopology).and_then(|index| layout.tasks.get(index))
            else {
                return Err(invalid(&format!("Subtopology {subtopology} does not exist in the topology.")));
            };
            let is_held =
                |partition| member.is_some_and(|member| member.current.held_since(key, partition).is_some());
            if let Some(task) =
                partitions.iter().find(|task| !(0..*count).contains(*task) && !is_held(**task))
            {
                return Err(invalid(&format!(
                    "Task {task} for subtopology {subtopology} is invalid. Number of tasks for this subtopology: {count}"
                )));
            }
        }
        Ok(())
    }

    /// Keeps what a request reports without changing a record.
    fn note_reports(&mut self, id: &StrBytes, request: &HeartbeatRequest) {
        if request.shutdown_application {
            self.transient.shutdown_by.get_or_insert_with(|| id.clone());
        }
        if let Some(offsets) = &request.task_offsets {
            self.transient.local_state.entry(id.clone()).or_default().offsets =
                self.topology.known_offsets(offsets);
        }
        if let Some(offsets) = &request.task_end_offsets {
            self.transient.local_state.entry(id.clone()).or_default().end_offsets =
                self.topology.known_offsets(offsets);
        }
    }

    /// Computes a new target if one is due, and takes the member one step towards its target.
    fn continue_member(
        &mut self,
        ctx: &mut Context<'_>,
        request: &HeartbeatRequest,
    ) -> Result<StreamsAnswer, Refusal> {
        let id = own(&request.member_id);
        let delay = self.refresh_target(ctx)?;
        let owned = request::owned(request);
        let is_reassigned = self.reconcile(ctx, &id, owned.as_ref())?;

        // A member that reports other tasks than it should have may have missed a response.
        let member = self.member(&id)?;
        let assigned = plain(&member.current.assigned);
        let sends_tasks = request.member_epoch == JOIN_EPOCH
            || is_reassigned
            || owned.is_some_and(|owned| owned != assigned);
        let (epoch, topology_epoch) = (member.current.epoch, member.metadata.topology_epoch);
        if is_reassigned && member.metadata.user_endpoint.is_some() {
            self.endpoints_changed();
        }
        Ok(self.answer(ctx, request, (epoch, topology_epoch), sends_tasks.then_some(&assigned), delay))
    }

    /// Returns whether the member's assigned tasks have changed.
    fn reconcile(
        &mut self,
        ctx: &mut Context<'_>,
        id: &StrBytes,
        owned: Option<&Tasks>,
    ) -> Result<bool, Refusal> {
        let member = self.member(id)?;
        let nothing = Tasks::new();
        let reconciling = Reconciling {
            current: &member.current,
            target_epoch: self.assigned.epoch,
            target: self.target.get(id).unwrap_or(&nothing),
            is_subscribed: &|_| true,
            subscription_changed: false,
            owned,
            is_owned_by_others: &|key, partition| {
                self.is_held_against((id, &member.metadata), key, partition)
            },
        };
        let Some(next) = reconciling.step()? else { return Ok(false) };

        let is_reassigned = plain(&next.assigned) != plain(&member.current.assigned);
        self.try_commit(ctx, vec![StreamsRecord::Current(id.clone(), Some(next))])?;
        self.watch_revocation(ctx, id, self.member(id)?);
        Ok(is_reassigned)
    }

    /// Whether another member keeps this one from getting a task: as its active owner, or as a thread of the same process.
    fn is_held_against(
        &self,
        (id, metadata): (&StrBytes, &StreamsMemberValue),
        (role, subtopology): &TaskKey,
        partition: i32,
    ) -> bool {
        simulated_bug!(TasksGrantedEarly => return false);
        let holders = self.holders.get(&(subtopology.clone(), partition)).into_iter().flatten();
        holders.filter(|(_, holder)| holder != id).any(|(its_role, holder)| {
            let is_same_process = self
                .members
                .get(holder)
                .is_some_and(|holder| holder.metadata.process_id == metadata.process_id);
            is_same_process || (*role, *its_role) == (Role::Active, Role::Active)
        })
    }
}
