//! The coordinators' shell, as in `broker/server/src/coordinator`. A call changes the state machine and appends its records
//! immediately. Its answer is sent when they are durable, in the order of the calls. The markers of decided
//! transactions are written afterwards ([`markers`]).

mod load;
mod machine;
mod markers;
mod members;
mod peers;
mod verification;

pub use machine::{ABORT_INTERVAL_MS, ASSIGNMENT_INTERVAL_MS, Answer, CONSUMER_SESSION_MS, Call, Machine};
pub use peers::PeerMessage;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_core::group::Ticket;
use chronik_core::ids::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use chronik_core::log::{AppendError, Appended};
use chronik_core::record_batch::{BatchBuilder, BatchLimits, BatchSummary, Origin, Verified, check_produced};
use chronik_core::txn::{Markers, Producer};
use chronik_core::wal::format::{Entry, EntryKind};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;

use super::{Broker, limits};
use crate::env::{Env, Event, Halt, Request};
use crate::history::{BatchInfo, Sent};
use crate::invariants::{self, Violation};
use crate::membership::removed_group;
use crate::network::{CoordinatorRequest, Message, RequestId, Response, TransactionalOffsets};
use crate::stats::Activity;
use machine::Step;

/// Who receives an answer.
enum Requester {
    Client(RequestId),
    /// A batch that would start a transaction in its partition, and is being verified with the coordinator.
    Batch {
        request: Request,
        profile: usize,
        verified: Verified,
    },
    /// Transactional offsets that are being verified.
    Offsets {
        from: RequestId,
        offsets: Box<TransactionalOffsets>,
        verified: Verified,
    },
    /// The marker of a decision.
    Marker {
        decision: u64,
        place: (TopicName, i32),
    },
    /// Another broker, whose request has this number.
    Broker {
        to: BrokerId,
        number: u64,
    },
    Nobody,
}

/// Answers to send, and decisions to carry out, once the log is durable up to `up_to`.
struct Release {
    up_to: Offset,
    answers: Vec<(Requester, Answer)>,
    decisions: Vec<Markers>,
}

/// One partition of a coordinator's topic.
struct Slot {
    machine: Machine,
    /// In which the broker leads the partition.
    epoch: LeaderEpoch,
    is_loaded: bool,
    last_ticket: u64,
    waiting: BTreeMap<Ticket, Requester>,
    releases: VecDeque<Release>,
    tick_at_ms: Option<i64>,
}

/// All coordinators of a broker.
#[derive(Default)]
pub(super) struct Coordinators {
    slots: BTreeMap<TopicIdPartition, Slot>,
    markers: markers::Writer,
    peers: peers::Peers,
    /// Set while answers are sent, which may cause further calls.
    releasing: bool,
}

impl Broker {
    /// A client's request has arrived.
    pub fn request_arrived(
        &mut self,
        env: &mut Env,
        from: RequestId,
        request: CoordinatorRequest,
    ) -> Result<(), Halt> {
        match request {
            CoordinatorRequest::Call(tp, call) => {
                self.call(env, tp, *call, Requester::Client(from), BatchInfo::default())
            }
            CoordinatorRequest::CommitOffsets(offsets) => self.commit_offsets(env, from, offsets),
        }
    }

    /// Fetches the offsets of a random group.
    pub fn fetch_group_offsets(&mut self, env: &mut Env) -> Result<(), Halt> {
        let groups = env.history.consumer_groups.clone();
        let Some((group, tp)) = env.rng.pick(&groups) else { return Ok(()) };
        let call = Call::Group(invariants::fetch_offsets(group));
        let no_client = RequestId { actor: usize::MAX, number: 0 };
        self.call(env, *tp, call, Requester::Client(no_client), BatchInfo::default())
    }

    /// The transactions that are not complete, by what this broker knows.
    pub fn open_transactions(&self) -> Vec<String> {
        let logs = self.partitions.iter().map(|(tp, partition)| (tp, &partition.replica.log));
        let undecided = logs.filter(|(_, log)| log.last_stable_offset() < log.high_watermark());
        let undecided = undecided.map(|(tp, log)| format!("{tp} from offset {}", log.last_stable_offset()));
        let incomplete = self.coordinators.slots.iter().filter_map(|(tp, slot)| {
            let Machine::Transactions(shard) = &slot.machine else { return None };
            let counts = shard.counts();
            let open = counts.ongoing + counts.prepare_commit + counts.prepare_abort;
            (open > 0 || !slot.is_loaded).then(|| format!("{open} of the coordinator {tp}"))
        });
        undecided.chain(incomplete).collect()
    }

    /// Checks all transactional ids, as an operator's tool would list them.
    pub fn check_transactions(&mut self, env: &mut Env) -> Result<(), Halt> {
        if self.stopping || self.has_failed() {
            return Ok(());
        }
        for (tp, slot) in self.coordinators.slots.iter_mut().filter(|(_, slot)| slot.is_loaded) {
            let Machine::Transactions(shard) = &mut slot.machine else { continue };
            invariants::decisions_are_carried_out(env, &self.partitions, *tp, shard)?;
        }
        Ok(())
    }

    /// Passes a call to its state machine, and processes the result. `info` describes the records it writes.
    fn call(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        call: Call,
        requester: Requester,
        mut info: BatchInfo,
    ) -> Result<(), Halt> {
        if self.has_failed() {
            return Ok(());
        }
        let is_loaded = self.coordinators.slots.get(&tp).map(|slot| slot.is_loaded);
        match is_loaded {
            Some(true) if !self.stopping => {}
            Some(false) => {
                env.stats.activity(Activity::CoordinatorStillLoading);
                return self.reject(env, requester, ResponseError::CoordinatorLoadInProgress);
            }
            _ => return self.reject(env, requester, ResponseError::NotCoordinator),
        }
        if let Some((batch, verified)) = call.transactional()
            && let Err(e) = self.would_take(tp, &batch, verified)
        {
            return self.reject(env, requester, e.response_error());
        }
        let random = u128::from(env.rng.next()) << 64 | u128::from(env.rng.next());
        let Some(slot) = self.coordinators.slots.get_mut(&tp) else { return Ok(()) };
        slot.last_ticket += 1;
        let ticket = Ticket(slot.last_ticket);
        slot.waiting.insert(ticket, requester);
        info.commits = call.commits();
        let (group, claim) = (call.heartbeat_group(), call.claim());
        let call = call.with_planted_bugs(&mut slot.machine, env.now(), &self.settings.bugs);
        let step = slot.machine.handle(env.now(), ticket, call, random);
        for (_, answer) in &step.answers {
            invariants::offsets_returned(env, tp, answer)?;
        }
        if let Some(claim) = claim.filter(|_| !step.records.is_empty()) {
            invariants::commit_accepted(env, tp, &claim)?;
        }
        if let Some(change) = group.and_then(|group| step.member_change(&group)) {
            invariants::heartbeat_answered(env, tp, &change, !step.records.is_empty())?;
            info.members.push(change);
        }
        self.process_step(env, tp, step, info)
    }

    fn would_take(&self, tp: TopicIdPartition, batch: &[u8], verified: Verified) -> Result<(), AppendError> {
        let Some(partition) = self.partitions.get(&tp) else { return Err(AppendError::NotLeader) };
        let limits = BatchLimits { origin: Origin::Coordinator, ..limits(&self.settings, &partition.topic) };
        // Batches of the broker itself are always valid.
        let Ok(batch) = check_produced(batch, &limits) else { return Ok(()) };
        partition.replica.log.check_append(&BatchSummary { verified, ..batch })
    }

    /// Appends the records of a step, and keeps its answers until they are durable.
    fn process_step(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        step: Step,
        mut info: BatchInfo,
    ) -> Result<(), Halt> {
        let bugs = self.settings.bugs;
        let early = bugs.answer_before_durable || bugs.epochs_before_durable && step.answers_heartbeat();
        info.members = step.member_changes(info.members);
        let Step { records, producer, marker, answers, decisions } = step;
        records
            .iter()
            .filter_map(removed_group)
            .for_each(|group| env.history.group_removed(&group, env.now_us));
        let unwritten = |e: AppendError| Violation::new("what_a_coordinator_does_is_written", e.to_string());
        if !records.is_empty() {
            let build = |time_ms: i64| {
                let builder = records.iter().fold(own_batch(producer), |builder, record| {
                    builder.record(time_ms, Some(&record.key), record.value.as_deref())
                });
                builder.build()
            };
            self.append_own(env, tp, info, build)?.map_err(unwritten)?;
        }
        if let Some(marker) = marker {
            let info = BatchInfo { marker: Some(marker), ..BatchInfo::default() };
            self.append_own(env, tp, info, |time_ms| marker.batch(time_ms))?.map_err(unwritten)?;
        }
        let up_to = self.partitions.get(&tp).filter(|_| !early).map_or(0, |p| p.replica.log.log_end());
        let Some(slot) = self.coordinators.slots.get_mut(&tp) else { return Ok(()) };
        let answers: Vec<_> =
            answers.into_iter().filter_map(|(t, answer)| Some((slot.waiting.remove(&t)?, answer))).collect();
        slot.releases.push_back(Release { up_to, answers, decisions });
        self.schedule_tick(env, tp);
        self.pump(env)?;
        self.release(env)
    }

    /// Appends a batch of the broker itself. Returns its offset.
    fn append_own(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        info: BatchInfo,
        build: impl FnOnce(i64) -> Vec<u8>,
    ) -> Result<Result<Offset, AppendError>, Halt> {
        let time_ms = env.fresh_time_ms();
        let bytes = Bytes::from(build(time_ms));
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(Err(AppendError::NotLeader)) };
        let limits = BatchLimits { origin: Origin::Coordinator, ..limits(&self.settings, &partition.topic) };
        let batch = check_produced(&bytes, &limits)
            .map_err(|e| Violation::new("a_good_batch_is_accepted", e.to_string()))?;
        let appended = match partition.replica.append(&batch, env.now_ms()) {
            Ok(appended) => appended,
            Err(e) => return Ok(Err(e)),
        };
        // These batches have no sequence numbers, so they cannot be duplicates.
        let Appended::New { base_offset, last_offset, leader_epoch, .. } = appended else {
            return Ok(Ok(-1));
        };
        let number = env.history.sent.len();
        env.note("own", &[number as u64, base_offset as u64]);
        let sent = Sent { tp, bytes: bytes.clone(), idempotent: false, time_ms, records: Vec::new(), info };
        env.history.sent.push(sent);
        invariants::assigned(env, tp, number, base_offset, last_offset, leader_epoch)?;
        let entry = Entry {
            kind: EntryKind::Append,
            tp,
            first: base_offset,
            last: last_offset,
            leader_epoch,
            records: batch.record_count as u32,
            patch: true,
            body: bytes,
            profile: 0,
            client: tp,
        };
        self.commit.push(entry, env.now_us);
        Ok(Ok(last_offset))
    }

    /// Sends all answers whose records are durable.
    pub fn release(&mut self, env: &mut Env) -> Result<(), Halt> {
        if std::mem::replace(&mut self.coordinators.releasing, true) {
            return Ok(());
        }
        loop {
            self.markers_committed(env)?;
            let Some((tp, release)) = self.next_release() else { break };
            for (requester, answer) in release.answers {
                invariants::answered(env, tp, release.up_to, &answer)?;
                self.send_answer(env, requester, answer)?;
            }
            for decision in release.decisions {
                self.begin_markers(env, tp, decision)?;
            }
        }
        self.coordinators.releasing = false;
        Ok(())
    }

    fn next_release(&mut self) -> Option<(TopicIdPartition, Release)> {
        let Broker { coordinators, partitions, .. } = self;
        coordinators.slots.iter_mut().find_map(|(tp, slot)| {
            let high_watermark = partitions.get(tp)?.replica.log.high_watermark();
            Some((*tp, slot.releases.pop_front_if(|release| release.up_to <= high_watermark)?))
        })
    }

    fn send_answer(&mut self, env: &mut Env, requester: Requester, answer: Answer) -> Result<(), Halt> {
        match requester {
            Requester::Client(to) => reply(env, to, Ok(answer)),
            Requester::Batch { request, profile, verified } => match verification::result(answer) {
                Ok(()) => return self.append_produced(env, request, profile, verified),
                Err(error) => verification::reject_batch(env, request, error),
            },
            Requester::Offsets { from, offsets, verified } => match verification::result(answer) {
                Ok(()) => return self.forward_offsets(env, from, offsets, verified),
                Err(error) => reply(env, from, Err(error)),
            },
            Requester::Marker { decision, .. } => return self.marker_done(env, decision),
            Requester::Broker { to, number } => self.answer_peer(to, number, Ok(answer)),
            Requester::Nobody => {}
        }
        Ok(())
    }

    fn reject(&mut self, env: &mut Env, requester: Requester, error: ResponseError) -> Result<(), Halt> {
        match requester {
            Requester::Client(to) => reply(env, to, Err(error)),
            Requester::Batch { request, .. } => verification::reject_batch(env, request, error),
            Requester::Offsets { from, .. } => reply(env, from, Err(error)),
            Requester::Marker { decision, place } => {
                return self.marker_rejected(env, decision, place, error);
            }
            Requester::Broker { to, number } => self.answer_peer(to, number, Err(error)),
            Requester::Nobody => {}
        }
        Ok(())
    }

    /// Another broker may lead a partition from now on. Whatever was not committed may be lost.
    pub(super) fn resigned(&mut self, env: &mut Env, tp: TopicIdPartition) -> Result<(), Halt> {
        let Coordinators { slots, markers, .. } = &mut self.coordinators;
        let mut waiting = markers.lost(tp);
        if let Some(Slot { waiting: called, releases, .. }) = slots.remove(&tp) {
            waiting.extend(called.into_values());
            waiting.extend(releases.into_iter().flat_map(|release| release.answers).map(|(to, _)| to));
        }
        waiting.into_iter().try_for_each(|to| self.reject(env, to, ResponseError::NotCoordinator))
    }

    /// Handles a coordinator's timers.
    pub fn tick(&mut self, env: &mut Env, tp: TopicIdPartition) -> Result<(), Halt> {
        let now = env.now();
        let now_ms = now.steady_ms;
        let is_stopped = self.stopping || self.has_failed();
        let Some(slot) = self.coordinators.slots.get_mut(&tp).filter(|_| !is_stopped) else {
            return Ok(());
        };
        if slot.tick_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            slot.tick_at_ms = None;
        }
        if slot.is_loaded && slot.machine.next_tick_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            let step = slot.machine.tick(now);
            if !step.decisions.is_empty() {
                env.stats.activity(Activity::TransactionTimedOut);
            }
            return self.process_step(env, tp, step, BatchInfo::default());
        }
        self.schedule_tick(env, tp);
        Ok(())
    }

    fn schedule_tick(&mut self, env: &mut Env, tp: TopicIdPartition) {
        let (now_ms, incarnation) = (env.now().steady_ms, self.incarnation);
        let Some(slot) = self.coordinators.slots.get_mut(&tp) else { return };
        let Some(next_ms) = slot.machine.next_tick_ms() else { return };
        if slot.tick_at_ms.is_none_or(|at_ms| next_ms < at_ms) {
            slot.tick_at_ms = Some(next_ms);
            env.after(next_ms.saturating_sub(now_ms).max(1) as u64, Event::Tick { incarnation, tp });
        }
    }
}

/// An empty batch of the broker itself, or of a producer's transaction.
fn own_batch(producer: Option<Producer>) -> BatchBuilder {
    match producer {
        Some(Producer { id, epoch }) => BatchBuilder::new().producer(id, epoch, -1).transactional(),
        None => BatchBuilder::new(),
    }
}

fn reply(env: &mut Env, to: RequestId, response: Response) {
    let delay_us = env.rng.between(50, 500);
    env.send(delay_us, Message::ToClient { to, response: Box::new(response) });
}
