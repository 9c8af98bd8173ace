//! The broker's storage without its threads. It makes the same decisions of core, and the same disk operations in the
//! same order, as `broker/storage/src`.

mod cleaner;
mod coordinator;
mod deletion;
mod read;
mod recovery;
mod replication;
mod segments;
mod writer;

pub use coordinator::{
    ABORT_INTERVAL_MS, ASSIGNMENT_INTERVAL_MS, Answer, CONSUMER_SESSION_MS, Call, Machine, PeerMessage,
};
pub use replication::{Refused, partition_in, replicated};
pub use segments::segment_name;
pub use writer::CHECKPOINT;

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core::ids::{DiskUuid, LeaderEpoch, Offset, TopicIdPartition, Uuid, WalPosition};
use chronik_core::log::{Appended, Closed, Effect, PartitionLog, ProducerStateMap, Replica, Until};
use chronik_core::record_batch::{
    BatchLimits, BatchSummary, Origin, TimestampType, Verified, check_produced,
};
use chronik_core::store::checkpoint::PartitionState;
use chronik_core::wal::commit::{ActiveFile, Done, GroupCommit, Step};
use chronik_core::wal::format::{BLOCK, Entry, EntryKind, FileHeader};
use chronik_core::wal::pool::Pool;
use chronik_core::wal::profile::WalProfile;
use chronik_core::wal::recovery::Hole;
use kafka_protocol::error::ResponseError;

use crate::bugs::Bugs;
use crate::disk::{DiskError, wal_name};
use crate::env::{Env, Event, Halt, Outcome, Request};
use crate::invariants::{self, Violation};
use crate::stats::{Activity, Fault};
use crate::topics::Topic;
use deletion::log_start_moved;

const WAL_ID: DiskUuid = DiskUuid(Uuid::from_u128(0xC4_201F));
const MAX_PRODUCERS: usize = 100;

/// The broker's configuration, including planted bugs.
#[derive(Clone, Debug)]
pub struct Settings {
    pub file_bytes: u64,
    pub max_files: usize,
    pub in_flight: usize,
    /// Whether groups are written with `O_DSYNC`, or else followed by `fdatasync`.
    pub dsync: bool,
    pub profiles: Vec<WalProfile>,
    /// The number of keys for which the cleaner has memory.
    pub cleaner_keys: usize,
    /// The percentage of replayed runs that stay in memory.
    pub keep_percent: u64,
    /// How many of a thousand group writes fail.
    pub write_errors_permille: u64,
    pub bugs: Bugs,
}

/// A request that waits until its batch, or the original of a duplicate, is durable.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    base_offset: Offset,
    request: Request,
}

pub struct Partition {
    pub replica: Replica<Waiter>,
    pub topic: Topic,
    segments: segments::Segments,
    /// The producer state at the end of the segments.
    producers: ProducerStateMap,
    /// Everything below has been compacted.
    cleaned_to: Offset,
}

pub struct Broker {
    pub incarnation: u64,
    settings: Settings,
    pool: Pool,
    commit: GroupCommit<TopicIdPartition, Vec<u8>>,
    in_flight: BTreeMap<u64, (u64, Vec<u8>)>,
    delivered: WalPosition,
    pub partitions: BTreeMap<TopicIdPartition, Partition>,
    /// Partitions that are not served because they have lost records.
    pub fenced: BTreeMap<TopicIdPartition, PartitionState>,
    /// The damaged parts of the log that recovery found.
    pub holes: Vec<Hole>,
    writer: writer::Writer,
    /// The current pass of the cleaner.
    cleaning: Option<cleaner::CleaningPass>,
    coordinators: coordinator::Coordinators,
    replication: replication::Replication,
    making_file: bool,
    stopping: bool,
    poll_at_us: Option<u64>,
}

fn limits(settings: &Settings, topic: &Topic) -> BatchLimits {
    BatchLimits {
        max_message_bytes: chronik_core::wal::commit::max_entry_bytes(settings.file_bytes) as usize,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
        timestamp_type: TimestampType::CreateTime,
        now_ms: 0,
        needs_keys: topic.compact,
        origin: Origin::Client,
    }
}

/// Creates a zeroed WAL file, which is durable on return.
fn create_wal_file(env: &mut Env, slot: u32, file_bytes: u64) -> Result<(), DiskError> {
    let inode = env.disk.create(&wal_name(slot), file_bytes as usize)?;
    env.disk.sync(inode)?;
    env.disk.sync_dir("wal/")
}

/// Makes `slot` the file being written, with a durable header.
fn open_generation(
    env: &mut Env,
    pool: &mut Pool,
    settings: &Settings,
    slot: u32,
    base: WalPosition,
    durable: WalPosition,
) -> Result<ActiveFile, Halt> {
    let inode = env.disk.inode(&wal_name(slot)).ok_or(DiskError::Io)?;
    let file_bytes = settings.file_bytes;
    let generation = pool.next_generation();
    let previous = pool.previous(base);
    let header = FileHeader { wal: WAL_ID, generation, base, durable, file_bytes, previous };
    let block = header.encode();
    let mut both = [0; 2 * BLOCK];
    both[..BLOCK].copy_from_slice(&block);
    both[BLOCK..].copy_from_slice(&block);
    env.disk.write(inode, 0, &both)?;
    env.disk.sync(inode)?;
    pool.open(slot, base);
    env.note("opened", &[u64::from(slot), generation, base.0]);
    env.stats.activity(Activity::WalFileOpened);
    Ok(ActiveFile { slot, generation, base, file_bytes })
}

impl Broker {
    /// Handles an event of the broker itself. Those of an earlier incarnation are ignored.
    pub fn handle(&mut self, env: &mut Env, event: Event) -> Result<(), Halt> {
        let current = self.incarnation;
        let alive = |incarnation: u64| incarnation == current;
        match event {
            Event::Poll { incarnation } if alive(incarnation) => self.pump(env),
            Event::Landed { incarnation, flight } if alive(incarnation) => self.landed(env, flight),
            Event::Synced { incarnation, flight, inode } if alive(incarnation) => {
                self.synced(env, flight, inode)
            }
            Event::FileMade { incarnation } if alive(incarnation) => self.file_made(env),
            Event::Segments { incarnation } if alive(incarnation) => self.write_segments(env),
            Event::Clean { incarnation } if alive(incarnation) => self.clean(env),
            Event::Evict { incarnation } if alive(incarnation) => {
                self.evict(env);
                let delay = env.rng.between(500, 8000);
                env.after(delay, Event::Evict { incarnation });
                Ok(())
            }
            Event::Load { incarnation, tp } if alive(incarnation) => self.load(env, tp),
            Event::Tick { incarnation, tp } if alive(incarnation) => self.tick(env, tp),
            Event::Marker { incarnation, decision } if alive(incarnation) => self.write_marker(env, decision),
            _ => Ok(()),
        }
    }

    pub fn has_failed(&self) -> bool {
        self.commit.has_failed()
    }

    /// Whether nothing is waiting or in flight, and the durable position is recorded on disk.
    pub fn is_quiet(&self) -> bool {
        self.commit.is_quiet()
    }

    /// Rejects new requests, and writes what is waiting.
    pub fn stop(&mut self, env: &mut Env) -> Result<(), Halt> {
        self.stopping = true;
        self.pump(env)
    }

    pub fn create(&mut self, env: &mut Env, tp: TopicIdPartition, topic: Topic) -> Result<(), Halt> {
        let mut replica = Replica::new(PartitionLog::empty(MAX_PRODUCERS), None);
        self.open(&topic, &mut replica)?;
        let partition = Partition {
            replica,
            topic,
            segments: segments::Segments::new(tp, Vec::new()),
            producers: ProducerStateMap::new(0, MAX_PRODUCERS),
            cleaned_to: 0,
        };
        self.partitions.insert(tp, partition);
        self.push_marker(env, EntryKind::PartitionCreated, tp, 0)
    }

    pub fn delete(&mut self, env: &mut Env, tp: TopicIdPartition) -> Result<(), Halt> {
        self.fenced.remove(&tp);
        self.partitions.remove(&tp);
        self.writer.removed.push(tp);
        self.push_marker(env, EntryKind::PartitionDeleted, tp, 0)
    }

    /// Appends an entry without records.
    fn push_marker(
        &mut self,
        env: &mut Env,
        kind: EntryKind,
        tp: TopicIdPartition,
        offset: Offset,
    ) -> Result<(), Halt> {
        let entry = Entry {
            kind,
            tp,
            first: offset,
            last: offset,
            leader_epoch: LeaderEpoch(self.incarnation as i32),
            records: 0,
            patch: false,
            body: Bytes::new(),
            profile: 0,
            client: tp,
        };
        self.commit.push(entry, env.now_us);
        self.pump(env)
    }

    /// Each start begins a new leader epoch for every partition, unless a controller decides on that.
    fn open(&self, topic: &Topic, replica: &mut Replica<Waiter>) -> Result<(), Halt> {
        if topic.is_replicated {
            return Ok(());
        }
        replica.answer_duplicates_early = self.settings.bugs.answer_duplicates_early;
        let led = replica.log.become_leader(LeaderEpoch(self.incarnation as i32));
        led.map_err(|e| Violation::new("invariant_9_epochs_only_grow", e.to_string()).into())
    }

    /// A produce request has arrived.
    pub fn produce(&mut self, env: &mut Env, request: Request, profile: usize) -> Result<(), Halt> {
        if self.has_failed() || self.stopping {
            return Ok(());
        }
        let tp = env.history.sent[request.batch].tp;
        let partition = self.partitions.get(&tp);
        if partition.is_some_and(|partition| partition.topic.is_replicated) && !self.can_commit(tp) {
            let delay = env.rng.between(50, 500);
            let outcome = Outcome::Rejected(ResponseError::NotLeaderOrFollower.code());
            env.after(delay, Event::Respond(request, outcome));
            return Ok(());
        }
        let verified = if self.settings.bugs.zombie_accepted { Verified::Own } else { Verified::Not };
        if verified == Verified::Not && self.starts_verification(env, request, profile)? {
            return Ok(());
        }
        self.append_produced(env, request, profile, verified)
    }

    /// Appends a client's batch. `verified` is the result of the transaction's verification.
    fn append_produced(
        &mut self,
        env: &mut Env,
        request: Request,
        profile: usize,
        verified: Verified,
    ) -> Result<(), Halt> {
        if self.has_failed() || self.stopping {
            return Ok(());
        }
        let sent = env.history.sent[request.batch].clone();
        let Some(partition) = self.partitions.get_mut(&sent.tp) else {
            let delay = env.rng.between(50, 500);
            env.after(delay, Event::Respond(request, Outcome::Unavailable));
            return Ok(());
        };
        let batch = check_produced(&sent.bytes, &limits(&self.settings, &partition.topic))
            .map_err(|e| Violation::new("a_good_batch_is_accepted", e.to_string()))?;
        let batch = BatchSummary { verified, ..batch };
        match partition.replica.append(&batch, env.now_ms()) {
            Ok(Appended::New { base_offset, last_offset, leader_epoch, .. }) => {
                env.note("append", &[request.batch as u64, base_offset as u64]);
                invariants::assigned(env, sent.tp, request.batch, base_offset, last_offset, leader_epoch)?;
                partition.replica.wait(last_offset, Until::Committed, Waiter { base_offset, request });
                let entry = Entry {
                    kind: EntryKind::Append,
                    tp: sent.tp,
                    first: base_offset,
                    last: last_offset,
                    leader_epoch,
                    records: batch.record_count as u32,
                    patch: true,
                    body: sent.bytes,
                    profile,
                    client: sent.tp,
                };
                self.commit.push(entry, env.now_us);
                self.pump(env)
            }
            Ok(Appended::Duplicate { base_offset, last_offset, .. }) => {
                env.note("duplicate", &[request.batch as u64, base_offset as u64]);
                env.stats.activity(Activity::DuplicateRecognised);
                if partition.replica.has_reached(last_offset, Until::Committed) {
                    return answer(env, sent.tp, base_offset, request);
                }
                env.stats.activity(Activity::DuplicateInFlight);
                partition.replica.wait(last_offset, Until::Committed, Waiter { base_offset, request });
                Ok(())
            }
            Err(e) => {
                let outcome = Outcome::Rejected(e.response_error().code());
                let delay = env.rng.between(50, 500);
                env.after(delay, Event::Respond(request, outcome));
                Ok(())
            }
        }
    }

    /// Writes groups until the log must wait.
    pub fn pump(&mut self, env: &mut Env) -> Result<(), Halt> {
        loop {
            match self.commit.poll(env.now_us, self.stopping) {
                Step::Write => self.write_group(env)?,
                Step::Roll { base, .. } => {
                    if !self.roll(env, base)? {
                        return Ok(());
                    }
                }
                Step::Wait { until_us } => {
                    if let Some(until) = until_us
                        && self.poll_at_us.is_none_or(|at| at > until || at <= env.now_us)
                    {
                        self.poll_at_us = Some(until);
                        env.after(
                            until.saturating_sub(env.now_us).max(1),
                            Event::Poll { incarnation: self.incarnation },
                        );
                    }
                    return Ok(());
                }
            }
        }
    }

    fn write_group(&mut self, env: &mut Env) -> Result<(), Halt> {
        let s = self.commit.take(env.now_us, |len| vec![0xAA; len]);
        let fails = match env.rng.below(1000) < self.settings.write_errors_permille {
            true if env.rng.percent(30) => Some(DiskError::Full),
            true => Some(DiskError::Io),
            false => None,
        };
        for run in self.commit.newest_runs() {
            let partition = self.partitions.get_mut(&run.client);
            let Some(partition) = partition.filter(|partition| partition.topic.is_replicated) else {
                continue;
            };
            let body = &s.buf[run.item.body_at as usize..][..run.item.body_len as usize];
            partition.replica.sealed(&run.item, run.position, Bytes::copy_from_slice(body));
        }
        let inode = env.disk.inode(&wal_name(s.slot)).ok_or(DiskError::Io)?;
        env.history.submitted(&s.buf, s.slot, s.file_offset);
        let flight = env.disk.submit(inode, s.file_offset, s.buf.clone(), fails)?;
        env.note("group", &[s.sequence, u64::from(s.slot), s.file_offset, s.len as u64]);
        env.stats.activity(Activity::GroupWritten);
        let is_slow = env.rng.percent(5);
        if is_slow {
            env.stats.fault(Fault::SlowWrite);
        }
        let latency_us = env.rng.between(40, 400) * if is_slow { 20 } else { 1 } * env.slowness;
        env.after(latency_us, Event::Landed { incarnation: self.incarnation, flight });
        if self.settings.bugs.ack_before_flush {
            let done = self.commit.written(s.sequence, s.buf, env.now_us);
            self.in_flight.insert(flight, (u64::MAX, Vec::new()));
            return self.deliver(env, done);
        }
        self.in_flight.insert(flight, (s.sequence, s.buf));
        Ok(())
    }

    /// The write of a group has completed.
    pub fn landed(&mut self, env: &mut Env, flight: u64) -> Result<(), Halt> {
        match env.disk.land(flight, self.settings.dsync, &mut env.rng) {
            Ok(_) if self.settings.dsync => self.completed(env, flight),
            Ok(inode) => {
                let delay = env.rng.between(20, 300);
                env.after(delay, Event::Synced { incarnation: self.incarnation, flight, inode });
                Ok(())
            }
            Err(DiskError::Crashed) => Err(Halt::Crashed),
            Err(error) => {
                let full = error == DiskError::Full;
                env.stats.fault(if full { Fault::NoSpaceForGroup } else { Fault::WriteError });
                self.fail(env);
                Ok(())
            }
        }
    }

    /// The write of a group is followed by `fdatasync`.
    pub fn synced(&mut self, env: &mut Env, flight: u64, inode: u64) -> Result<(), Halt> {
        env.disk.sync(inode)?;
        self.completed(env, flight)
    }

    fn completed(&mut self, env: &mut Env, flight: u64) -> Result<(), Halt> {
        let Some((sequence, buf)) = self.in_flight.remove(&flight) else { return Ok(()) };
        let done = self.commit.written(sequence, buf, env.now_us);
        self.deliver(env, done)?;
        self.pump(env)
    }

    /// Nothing is retried, and nothing is acknowledged any more (invariant 12).
    fn fail(&mut self, env: &mut Env) {
        env.note("failed", &[]);
        env.history.write_failed = true;
        self.commit.fail();
        for partition in self.partitions.values_mut() {
            partition.replica.close(Closed::Failed);
        }
    }

    fn deliver(&mut self, env: &mut Env, groups: Vec<Done<TopicIdPartition, Vec<u8>>>) -> Result<(), Halt> {
        for group in groups {
            let bytes = Bytes::from(group.buf);
            for run in group.runs {
                let item = run.item;
                let Some(partition) = self.partitions.get_mut(&item.tp) else { continue };
                let from = item.body_at as usize;
                let body = bytes.slice(from..from + item.body_len as usize);
                let mut answered = Vec::new();
                let effect = partition
                    .replica
                    .durable(&item, run.position, body, |waiter| answered.push(waiter))
                    .map_err(|e| {
                        Violation::new("invariant_9_the_log_becomes_durable_in_order", e.to_string())
                    })?;
                if effect == Effect::LogStart {
                    log_start_moved(env, partition, item.tp)?;
                    self.writer.has_obsolete_files = true;
                }
                if partition.topic.is_replicated {
                    self.replication.answered.extend(answered.drain(..).map(|waiter| (item.tp, waiter)));
                }
                for Waiter { base_offset, request } in answered {
                    answer(env, item.tp, base_offset, request)?;
                }
                if effect == Effect::Truncated {
                    self.cut_segments(env, item.tp)?;
                }
            }
            self.delivered = group.end;
        }
        self.release(env)
    }

    /// Continues in the next file. Returns false if there is none yet.
    fn roll(&mut self, env: &mut Env, base: WalPosition) -> Result<bool, Halt> {
        let Some(slot) = self.pool.free_slot() else {
            env.stats.activity(Activity::WalFileWaitedFor);
            self.make_file(env, true);
            return Ok(false);
        };
        let durable = self.commit.durable();
        let file = open_generation(env, &mut self.pool, &self.settings, slot, base, durable)?;
        self.commit.rolled(file, durable);
        self.make_spare(env);
        Ok(true)
    }

    /// No spare file is needed while the log stops.
    fn make_spare(&mut self, env: &mut Env) {
        self.make_file(env, !self.stopping);
    }

    fn make_file(&mut self, env: &mut Env, needed: bool) {
        let possible = self.pool.free() == 0 && self.pool.slot_to_add(false).is_some();
        if needed && possible && !self.making_file {
            self.making_file = true;
            let delay = env.rng.between(200, 3000);
            env.after(delay, Event::FileMade { incarnation: self.incarnation });
        }
    }

    /// The thread that creates files has finished one.
    pub fn file_made(&mut self, env: &mut Env) -> Result<(), Halt> {
        self.making_file = false;
        let Some(slot) = self.pool.slot_to_add(false) else { return Ok(()) };
        if env.rng.percent(5) {
            // This is not an error of the log, which continues with its existing files or waits for space.
            env.stats.fault(Fault::NoSpaceForFile);
            return self.pump(env);
        }
        create_wal_file(env, slot, self.settings.file_bytes)?;
        self.pool.add_free(slot);
        self.pump(env)
    }

    /// Frees memory.
    pub fn evict(&mut self, env: &mut Env) {
        for partition in self.partitions.values_mut() {
            let bytes = env.rng.below(1 << 16) as usize;
            partition.replica.log.evict(bytes);
        }
    }
}

/// Acknowledges a batch to its producer. From now on it must not be lost.
fn answer(env: &mut Env, tp: TopicIdPartition, base_offset: Offset, request: Request) -> Result<(), Halt> {
    env.note("answer", &[request.batch as u64, base_offset as u64]);
    invariants::acknowledged(env, tp, base_offset, request.batch)?;
    let delay = env.rng.between(50, 500);
    env.after(delay, Event::Respond(request, Outcome::Stored));
    Ok(())
}
