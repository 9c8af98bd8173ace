//! Replicated partitions: core's leader or follower (`core/src/replication`) around each log. The messages between brokers
//! are carried by [`crate::cluster`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_core::compaction::Hold;
use chronik_core::controller::IsrChange;
use chronik_core::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use chronik_core::log::{Appended, LogError, PartitionLog, ReadRequest, ReadUpTo, Until};
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::metadata::{MetadataImage, PartitionImage, TopicImage};
use chronik_core::record_batch::check_produced;
use chronik_core::replication::{Answer, Fetch, Follower, Found, IsrProposal, Leader, RestartReason, Step};
use chronik_core::wal::format::{Entry, EntryKind};

use super::{Broker, Waiter, limits};
use crate::env::{Env, Halt, Request};
use crate::invariants::Violation;
use crate::stats::Activity;
use crate::topics::{DATA_TOPIC, partition_of};

/// `replica.lag.time.max.ms`, in the time of the records.
const LAG_MAX_MS: i64 = 6000;

/// What the broker is to the partition.
#[derive(Default)]
enum Role {
    #[default]
    None,
    Leader {
        leader: Leader,
        /// The incarnation of each follower that has asked.
        followers: BTreeMap<BrokerId, BrokerEpoch>,
    },
    Follower(Follower),
}

/// A replica on this broker.
#[derive(Default)]
struct Assigned {
    role: Role,
    /// What the controller has decided last about the partition, as far as this broker knows.
    partition: Option<PartitionImage>,
    /// For the planted bug: the epoch in which the log was truncated to the high watermark.
    cut_in: LeaderEpoch,
}

#[derive(Default)]
pub struct Replication {
    pub(super) id: BrokerId,
    replicas: BTreeMap<TopicIdPartition, Assigned>,
    /// The metadata, as far as this broker has applied it.
    pub(super) image: Option<Arc<MetadataImage>>,
    /// The epoch of the broker's last incarnation. What was decided for that one does not count.
    last_epoch: Option<BrokerEpoch>,
    /// Requests whose records are durable or committed, whichever they wait for.
    pub(super) answered: Vec<(TopicIdPartition, Waiter)>,
}

/// Why a produce request is not accepted here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The broker does not lead the partition, or too few replicas are in sync.
    NotNow,
    /// The log does not accept the batch. That is right only if another broker leads already.
    ByTheLog(String),
}

/// The partition of plain producers.
pub fn replicated() -> TopicIdPartition {
    partition_of(DATA_TOPIC, 0)
}

fn broken(invariant: &'static str, why: impl ToString) -> Halt {
    Violation::new(invariant, why.to_string()).into()
}

/// The entry that truncates a log to `end`.
fn truncation(tp: TopicIdPartition, end: Offset, leader_epoch: LeaderEpoch) -> Entry<TopicIdPartition> {
    Entry {
        kind: EntryKind::Truncate,
        tp,
        first: end,
        last: end,
        leader_epoch,
        records: 0,
        patch: false,
        body: Bytes::new(),
        profile: 0,
        client: tp,
    }
}

/// A partition in the metadata.
pub fn partition_in(image: &MetadataImage, tp: TopicIdPartition) -> Option<(&TopicImage, &PartitionImage)> {
    let topic = image.topic_by_id(tp.topic_id)?;
    Some((topic, topic.partition(tp.partition)?))
}

/// Whether a log has had no other replicas since it was opened, so that it commits by itself.
fn is_alone(decided: &PartitionImage, log: &PartitionLog) -> bool {
    decided.replicas.len() == 1 && !log.has_other_replicas()
}

fn epoch_of(image: &MetadataImage, id: BrokerId) -> Option<BrokerEpoch> {
    image.broker(id).map(|broker| broker.broker_epoch)
}

impl Broker {
    /// The logs are open, and the metadata has everything that was committed before.
    pub fn opened_with(&mut self, id: BrokerId, image: &Arc<MetadataImage>) {
        let replicated = self.partitions.iter().filter(|(_, partition)| partition.topic.is_replicated);
        let replicas = replicated.map(|(tp, _)| (*tp, Assigned::default())).collect();
        let (image, last_epoch) = (Some(image.clone()), epoch_of(image, id));
        self.replication = Replication { id, replicas, image, last_epoch, ..Replication::default() };
    }

    /// The metadata has changed.
    pub fn decided(&mut self, env: &mut Env, image: &Arc<MetadataImage>) -> Result<(), Halt> {
        self.replication.image = Some(image.clone());
        if epoch_of(image, self.replication.id) == self.replication.last_epoch {
            return Ok(());
        }
        let id = self.replication.id;
        for tp in Vec::from_iter(self.replication.replicas.keys().copied()) {
            let Some((_, decided)) = partition_in(image, tp) else { continue };
            if self.known(tp) == Some(decided) {
                continue;
            }
            let before = self.replication.replicas.entry(tp).or_default().partition.replace(decided.clone());
            let was_here = before.is_some_and(|before| before.replicas.contains(&id));
            match decided.replicas.contains(&id) {
                true => self.take_role(env, tp)?,
                false => self.discard(env, tp, decided.leader_epoch, was_here)?,
            }
        }
        Ok(())
    }

    /// The partition has no replica on this broker in this epoch: removes its records.
    fn discard(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        epoch: LeaderEpoch,
        was_here: bool,
    ) -> Result<(), Halt> {
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(()) };
        let log = &partition.replica.log;
        let is_under_way = log.is_truncating() || log.is_incomplete() && log.epoch() == epoch;
        if !was_here && (log.log_end() == 0 || is_under_way) {
            return Ok(());
        }
        env.note("discard", &[epoch.0 as u64, log.log_end() as u64]);
        env.stats.activity(Activity::ReplicaDiscarded);
        self.replication.replicas.entry(tp).or_default().role = Role::None;
        partition.replica.discard(epoch).map_err(|e| broken("invariant_5_epochs_only_grow", e))?;
        self.commit.push(truncation(tp, 0, epoch), env.now_us);
        self.resigned(env, tp)?;
        self.pump(env)
    }

    /// Leads or follows as decided, as soon as the log allows it.
    pub fn take_role(&mut self, env: &mut Env, tp: TopicIdPartition) -> Result<(), Halt> {
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(()) };
        let Replication { id, replicas, image: Some(image), .. } = &mut self.replication else {
            return Ok(());
        };
        let Some(Assigned { role, partition: Some(decided), .. }) = replicas.get_mut(&tp) else {
            return Ok(());
        };
        if !decided.replicas.contains(id) {
            return Ok(());
        }
        let min_in_sync = partition_in(image, tp).map_or(1, |(topic, p)| topic.min_in_sync(p));
        let (replica, epoch) = (&mut partition.replica, decided.leader_epoch);
        match role {
            Role::Leader { leader, .. } if leader.epoch() == epoch => {
                leader.decided(decided);
                leader.set_min_in_sync(min_in_sync);
            }
            Role::Follower(follower) if follower.epoch() == epoch => follower.decided(*id, decided),
            _ if decided.leader == *id => match replica.log.become_leader(epoch) {
                Ok(()) => {
                    env.note("leads", &[epoch.0 as u64, replica.log.log_end() as u64]);
                    let leader = Leader::new(*id, decided, min_in_sync, &replica.log, env.now_ms());
                    *role = Role::Leader { leader, followers: BTreeMap::new() };
                    self.resigned(env, tp)?;
                    self.open_coordinator(env, tp, epoch)?;
                }
                Err(LogError::Truncating) => {
                    *role = Role::None;
                    return self.resigned(env, tp);
                }
                Err(e) => return Err(broken("invariant_5_epochs_only_grow", e)),
            },
            _ if is_alone(decided, &replica.log) => {
                replica.resign();
                *role = Role::None;
            }
            _ if replica.log.epoch() < epoch || decided.leader != NO_LEADER => {
                if replica.log.is_incomplete() {
                    env.stats.activity(Activity::ReplicaBackWhileDiscarded);
                }
                if matches!(role, Role::Leader { .. }) {
                    env.stats.activity(Activity::LeaderOvertaken);
                }
                // Whoever waited finds out by a timeout.
                replica.follow(epoch).map_err(|e| broken("invariant_5_epochs_only_grow", e))?;
                // Only the leader knows what else is committed.
                let known = replica.log.high_watermark();
                replica.set_commit_limit(known, drop);
                env.note("follows", &[epoch.0 as u64, replica.log.log_end() as u64]);
                *role = match decided.leader {
                    NO_LEADER => Role::None,
                    _ => Role::Follower(Follower::new(*id, decided)),
                };
                self.resigned(env, tp)?;
            }
            _ => {}
        }
        self.commit_replicated(tp);
        Ok(())
    }

    /// The leader has learned something that may commit records.
    fn commit_replicated(&mut self, tp: TopicIdPartition) {
        let Replication { replicas, answered, .. } = &mut self.replication;
        if let Some(partition) = self.partitions.get_mut(&tp)
            && let Some(Assigned { role: Role::Leader { leader, .. }, partition: Some(decided), .. }) =
                replicas.get(&tp)
            && !is_alone(decided, &partition.replica.log)
        {
            leader.commit(&mut partition.replica, |waiter| answered.push((tp, waiter)));
            if self.settings.bugs.deletion_not_replicated {
                partition.replica.set_start_limit(Offset::MAX, drop);
            }
        }
    }

    /// The tombstones and markers that compaction has to keep for other replicas.
    pub(super) fn hold(&self, env: &mut Env, tp: TopicIdPartition) -> Hold {
        let Some(partition) = self.partitions.get(&tp) else { return Hold::NOTHING };
        let log = &partition.replica.log;
        let needed_from = match self.replication.replicas.get(&tp).map(|replica| &replica.role) {
            // A run is too short for a follower to count as away. Replicas must stay alike without this, too.
            Some(Role::Leader { leader, .. }) if env.rng.percent(20) => leader.needed_from(log, env.now_ms()),
            _ => Offset::MAX,
        };
        Hold::of(log, partition.topic.delete_retention_ms, needed_from)
    }

    /// The epoch in which this broker leads a partition.
    pub fn led_epoch(&self, tp: TopicIdPartition) -> Option<LeaderEpoch> {
        match &self.replication.replicas.get(&tp)?.role {
            Role::Leader { leader, .. } => Some(leader.epoch()),
            _ => None,
        }
    }

    /// Whether this broker leads a partition, and enough replicas are in sync to commit records.
    pub fn can_commit(&self, tp: TopicIdPartition) -> bool {
        let replica = self.replication.replicas.get(&tp);
        replica.is_some_and(
            |replica| matches!(&replica.role, Role::Leader { leader, .. } if leader.can_commit()),
        )
    }

    /// The partition, as far as this broker knows.
    pub fn known(&self, tp: TopicIdPartition) -> Option<&PartitionImage> {
        self.replication.replicas.get(&tp)?.partition.as_ref()
    }

    /// The requests to answer, with the partitions and offsets of their batches.
    pub fn take_answered(&mut self) -> Vec<(TopicIdPartition, Offset, Request)> {
        let answered = std::mem::take(&mut self.replication.answered);
        answered.into_iter().map(|(tp, waiter)| (tp, waiter.base_offset, waiter.request)).collect()
    }

    /// A producer's batch has arrived.
    pub fn produce_replicated(
        &mut self,
        env: &mut Env,
        bytes: &Bytes,
        request: Request,
        until: Until,
    ) -> Result<Result<(), Refused>, Halt> {
        let tp = replicated();
        let leads = self.led_epoch(tp).is_some();
        if !leads || self.stopping || until == Until::Committed && !self.can_commit(tp) {
            return Ok(Err(Refused::NotNow));
        }
        let bugs = self.settings.bugs;
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(Err(Refused::NotNow)) };
        let batch = check_produced(bytes, &limits(&self.settings, &partition.topic))
            .map_err(|e| broken("a_good_batch_is_accepted", e))?;
        let appended = match partition.replica.append(&batch, env.now_ms()) {
            Ok(appended) => appended,
            Err(e) => return Ok(Err(Refused::ByTheLog(e.to_string()))),
        };
        let (base_offset, last_offset, until) = match appended {
            Appended::New { base_offset, last_offset, leader_epoch, .. } => {
                self.commit.push(
                    Entry {
                        kind: EntryKind::Append,
                        tp,
                        first: base_offset,
                        last: last_offset,
                        leader_epoch,
                        records: batch.record_count as u32,
                        patch: true,
                        body: bytes.clone(),
                        profile: 0,
                        client: tp,
                    },
                    env.now_us,
                );
                let early = bugs.acks_all_at_the_leaders_flush;
                (base_offset, last_offset, if early { Until::Durable } else { until })
            }
            Appended::Duplicate { base_offset, last_offset, .. } => {
                env.stats.activity(Activity::DuplicateRecognised);
                let early = bugs.duplicates_not_committed;
                (base_offset, last_offset, if early { Until::Durable } else { until })
            }
        };
        env.note("append", &[request.batch as u64, base_offset as u64]);
        let waiter = Waiter { base_offset, request };
        match partition.replica.has_reached(last_offset, until) {
            true => self.replication.answered.push((tp, waiter)),
            false => partition.replica.wait(last_offset, until, waiter),
        }
        self.pump(env)?;
        Ok(Ok(()))
    }

    /// The request that this broker sends as a follower of a partition, to whom, and with which epoch of its own.
    pub fn next_fetch(&mut self, tp: TopicIdPartition) -> Option<(BrokerId, BrokerEpoch, Fetch)> {
        let log = &self.partitions.get(&tp)?.replica.log;
        let Replication { id, replicas, image, .. } = &mut self.replication;
        let Assigned { role: Role::Follower(follower), partition, .. } = replicas.get_mut(&tp)? else {
            return None;
        };
        let fetch = follower.next(log)?;
        let flushed = if self.settings.bugs.unflushed_ends_counted { fetch.from } else { fetch.flushed };
        let epoch = epoch_of(image.as_ref()?, *id)?;
        Some((partition.as_ref()?.leader, epoch, Fetch { flushed, ..fetch }))
    }

    /// A follower's request has arrived.
    pub fn fetched(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        (from, epoch): (BrokerId, BrokerEpoch),
        to: Fetch,
    ) -> Result<Option<Answer>, Halt> {
        let Some(partition) = self.partitions.get(&tp) else { return Ok(None) };
        let log = &partition.replica.log;
        let replica = self.replication.replicas.get_mut(&tp);
        let Some(Assigned { role: Role::Leader { leader, followers }, .. }) = replica else {
            return Ok(None);
        };
        if followers.insert(from, epoch).is_some_and(|last| last != epoch)
            && !self.settings.bugs.stale_incarnation_in_sync
        {
            // It may have lost its disk since (KIP-903).
            leader.forget(from);
        }
        let found = match leader.fetched(from, &to, log, env.now_ms()) {
            None => return Ok(None),
            Some(Err(found)) => found,
            Some(Ok(at)) => {
                let max_bytes = env.rng.between(1, 1 << 15) as usize;
                let up_to = ReadUpTo::SealedEnd;
                let request = ReadRequest { from: at, max_bytes, at_least_one: true, up_to };
                let batches = self.read(env, tp, &request)?.concat().into();
                let found = Found::records(&to, batches, log);
                match &found {
                    Found::Deleted { restart: Some(restart), .. } if to.from > 0 => match restart.why {
                        RestartReason::Compacted => env.stats.activity(Activity::CompactedBeforeReplicated),
                        RestartReason::Deleted => env.stats.activity(Activity::DeletedBeforeReplicated),
                        RestartReason::WithinBatch
                            if to.from > log.log_start() && !partition.topic.compact =>
                        {
                            return Err(broken("invariant_6_replicas_are_alike", restart.why));
                        }
                        _ => {}
                    },
                    _ => {}
                }
                found
            }
        };
        self.commit_replicated(tp);
        Ok(Some(Answer { to, found }))
    }

    /// The leader's answer has arrived.
    pub fn fetch_answered(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        mut answer: Answer,
    ) -> Result<(), Halt> {
        let Some(partition) = self.partitions.get_mut(&tp) else { return Ok(()) };
        let replica = self.replication.replicas.get_mut(&tp);
        let Some(Assigned { role: Role::Follower(follower), cut_in, .. }) = replica else { return Ok(()) };
        let (replica, epoch) = (&mut partition.replica, follower.epoch());
        if self.settings.bugs.truncated_by_high_watermark
            && std::mem::replace(cut_in, epoch) != epoch
            && let Some(last) = replica.log.last_epoch()
        {
            answer.found = Found::Diverges { epoch: last, end: replica.log.high_watermark() };
        }
        if let Found::Deleted { restart: Some(restart), .. } = &mut answer.found
            && self.settings.bugs.start_state_dropped
        {
            restart.state.producers.clear();
        }
        let step = follower.answered(&answer, &mut replica.log, env.now_ms());
        match step.map_err(|e| broken("invariant_7_nothing_committed_is_truncated", e))? {
            Step::Ignore => {}
            Step::Truncate(end) => {
                env.note("truncate", &[end as u64, replica.log.log_end() as u64]);
                env.stats.activity(Activity::LogTruncated);
                self.commit.push(truncation(tp, end, epoch), env.now_us);
            }
            Step::Append => {
                let Found::Records { batches, high_watermark, log_start, .. } = answer.found else {
                    return Ok(());
                };
                let entries = replica.replicate(&batches, env.now_ms());
                for entry in entries.map_err(|e| broken("invariant_6_replicas_are_alike", e))? {
                    let entry = Entry {
                        kind: EntryKind::Append,
                        tp,
                        first: entry.first,
                        last: entry.last_offset,
                        leader_epoch: entry.leader_epoch,
                        records: entry.records,
                        patch: false,
                        body: batches.slice(entry.bytes),
                        profile: 0,
                        client: tp,
                    };
                    self.commit.push(entry, env.now_us);
                }
                replica.set_commit_limit(high_watermark, drop);
                let log_start = log_start.min(replica.log.high_watermark());
                self.delete_before(env, tp, log_start)?;
            }
        }
        self.pump(env)
    }

    /// The change of the in-sync replicas that this broker wants as the leader of a partition.
    pub fn isr_change(&mut self, env: &Env, tp: TopicIdPartition) -> Option<(IsrProposal, IsrChange)> {
        let log = &self.partitions.get(&tp)?.replica.log;
        let Replication { replicas, image, .. } = &mut self.replication;
        let Assigned { role: Role::Leader { leader, followers }, .. } = replicas.get_mut(&tp)? else {
            return None;
        };
        let (image, bugs) = (image.as_ref()?, self.settings.bugs);
        let proposal = leader.proposal(log, env.now_ms(), LAG_MAX_MS, &image.draining())?;
        let epoch_of = |id: &BrokerId| match followers.get(id) {
            Some(epoch) if !bugs.stale_incarnation_in_sync => *epoch,
            _ => epoch_of(image, *id).unwrap_or_default(),
        };
        let change = IsrChange {
            partition: tp,
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            isr: proposal.isr.iter().map(|id| (*id, epoch_of(id))).collect(),
        };
        self.commit_replicated(tp);
        Some((proposal, change))
    }

    /// The controller has refused such a change.
    pub fn isr_refused(&mut self, tp: TopicIdPartition, proposal: &IsrProposal) {
        let replica = self.replication.replicas.get_mut(&tp);
        if let Some(Assigned { role: Role::Leader { leader, .. }, .. }) = replica {
            leader.refused(proposal);
            self.commit_replicated(tp);
        }
    }
}
