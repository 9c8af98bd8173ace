//! The leader of a partition: what it learns from its followers' requests, which records are committed, and which change of
//! the in-sync replicas (ISR) it proposes to the controller.
//!
//! ```text
//!            a replica is too far behind, or has caught up
//! Settled ─────────────────────────────────────────────────> Proposed
//!    ^                                                            │
//!    └──────────── the partition has a newer epoch ───────────────┘
//! ```
//!
//! A proposal may be in effect before the leader knows, and whoever is in the ISR may be elected. So replicas that are to
//! join count at once, and those that are to leave still count, until the partition epoch shows what was decided.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionEpoch};

use super::ack_rule::AckRules;
use super::{Fetch, FetchResult};
use crate::log::{EarlyLimit, PartitionLog, Replica};
use crate::metadata::{AckRule, PartitionImage};
use crate::reports::AckChange;
use crate::simulated_bug;

/// The interval at which the leader notes its log end for a lagging follower (`Progress::marks`).
const MARK_MS: i64 = 250;
/// The most marks per follower: enough for any usual `replica.lag.time.max.ms`. Beyond that, lag is measured less exactly.
const MARKS_MAX: usize = 256;
/// An in-sync follower that lags by more than `PACE_MS` makes producers wait, for at most `PAUSE_MS` after each of its
/// requests.
const PACE_MS: i64 = 1_000;
const PAUSE_MS: i64 = 500;
/// A follower that has fetched no records for this long counts as offline for compaction.
const FOLLOWER_IDLE_MS: i64 = 60_000;

/// What is known of a follower, from its requests in this leader epoch.
#[derive(Clone, Debug)]
struct Progress {
    log_start: Offset,
    flushed: Offset,
    /// Whether it has fetched since it left the ISR, or since the leader or the controller last declined to add it.
    may_join: bool,
    /// [`Fetch::is_full`]
    is_full: bool,
    /// The end of its log, flushed or not.
    end: Offset,
    end_changed_ms: i64,
    /// When it had last flushed everything that the leader had.
    in_sync_ms: i64,
    /// Samples of the leader's durable end, with their times, that the follower has not flushed yet.
    marks: VecDeque<(Offset, i64)>,
}

/// An ISR that the leader wants. The controller accepts it only for this partition epoch, and answers with a newer one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrProposal {
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub isr: BTreeSet<BrokerId>,
    pub acks: Option<AckChange>,
}

/// See the module's documentation.
#[derive(Clone, Debug)]
pub struct Leader {
    id: BrokerId,
    epoch: LeaderEpoch,
    /// Where the log ended when this broker was elected. Whatever was committed before is below.
    start: Offset,
    elected_ms: i64,
    /// How many replicas must be in sync to commit anything (`min.insync.replicas`).
    min_in_sync: usize,
    replicas: BTreeSet<BrokerId>,
    isr: BTreeSet<BrokerId>,
    partition_epoch: PartitionEpoch,
    proposed: Option<IsrProposal>,
    /// The followers that have restarted since the last proposal was made.
    restarted: BTreeSet<BrokerId>,
    ack_rules: AckRules,
    followers: BTreeMap<BrokerId, Progress>,
    unclean_epoch: Option<LeaderEpoch>,
}

impl Leader {
    /// The broker `id` was elected. `log` must lead already, and have no records of this epoch.
    pub fn new(
        id: BrokerId,
        partition: &PartitionImage,
        min_in_sync: usize,
        log: &PartitionLog,
        now_ms: i64,
    ) -> Leader {
        assert_eq!(
            log.leading(),
            Some(partition.leader_epoch),
            "a leader and its log must have the same epoch (invariant 5)"
        );
        Leader {
            id,
            epoch: partition.leader_epoch,
            start: log.log_end(),
            elected_ms: now_ms,
            min_in_sync,
            replicas: partition.replicas.iter().copied().collect(),
            isr: partition.isr.iter().copied().collect(),
            partition_epoch: partition.partition_epoch,
            proposed: None,
            restarted: BTreeSet::new(),
            ack_rules: AckRules::new(partition, log),
            followers: BTreeMap::new(),
            unclean_epoch: partition.unclean_epoch,
        }
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether enough replicas are in sync to accept records with `acks=all`.
    pub fn can_commit(&self) -> bool {
        self.isr.len() >= self.min_in_sync
    }

    /// Whether this follower should lead instead: it has committed records that this log lacks, as after the disk was restored
    /// from a snapshot. Not if an unclean election explains that, or if records that only this log has may be committed.
    pub fn should_transfer_leadership(&self, follower: BrokerId, fetch: &Fetch, log: &PartitionLog) -> bool {
        let common_end = || log.leader_epochs().end_offset_for(fetch.last_epoch?, log.log_end());
        simulated_bug!(RestoredDiskLeads => return false);
        log.high_watermark() <= self.start
            && fetch.high_watermark > self.start
            && fetch.leader_epoch == self.epoch
            && fetch.last_epoch >= self.unclean_epoch
            && self.replicas.contains(&follower)
            && common_end().is_some_and(|(_, end)| end == self.start)
    }

    /// An in-sync replica whose disk is full, and without which too few would be left. Producers must be refused then.
    pub fn full_replica(&self) -> Option<BrokerId> {
        let full = || self.isr.iter().filter(|id| self.is_full(**id));
        full().next().copied().filter(|_| self.isr.len() - full().count() < self.min_in_sync)
    }

    fn is_full(&self, follower: BrokerId) -> bool {
        self.followers.get(&follower).is_some_and(|progress| progress.is_full)
    }

    /// The controller has changed the partition, and this broker still leads it in the same epoch.
    pub fn decided(&mut self, partition: &PartitionImage) {
        if partition.partition_epoch > self.partition_epoch {
            self.partition_epoch = partition.partition_epoch;
            self.replicas = partition.replicas.iter().copied().collect();
            let isr = partition.isr.iter().copied().collect();
            let before = std::mem::replace(&mut self.isr, isr);
            self.proposed = None;
            self.require_new_fetch(&before);
        }
    }

    /// `min.insync.replicas` has changed.
    pub fn set_min_in_sync(&mut self, min_in_sync: usize) {
        self.min_in_sync = min_in_sync;
    }

    /// Sets the rule that the topic's settings ask for. To be called after each change of the partition, too.
    pub fn set_ack_rule(&mut self, wanted: AckRule, partition: &PartitionImage, log: &PartitionLog) {
        self.ack_rules.update(wanted, partition, log);
    }

    /// Whether a [proposal](Self::proposal) about the rule is due, now or after some flushes.
    pub fn may_change_ack_rule(&self) -> bool {
        self.ack_rules.is_unsettled()
    }

    /// Forgets the progress of a follower that has restarted. It may have lost its disk since (KIP-903).
    pub fn forget(&mut self, follower: BrokerId) {
        self.followers.remove(&follower);
        self.restarted.insert(follower);
    }

    /// Whether a follower has restarted since the current proposal was made, which says nothing of its new incarnation.
    pub fn has_restarted_since_proposal(&self, follower: BrokerId) -> bool {
        self.restarted.contains(&follower)
    }

    /// The controller has refused a proposal, which is not in effect then.
    pub fn refused(&mut self, proposal: &IsrProposal) {
        if proposal.partition_epoch == self.partition_epoch {
            self.proposed = None;
            self.require_new_fetch(&proposal.isr);
        }
    }

    /// Lets those of `followers` that are not in the ISR join only after another fetch. They may be down, and commits
    /// would wait for them if they were proposed.
    pub fn require_new_fetch(&mut self, followers: &BTreeSet<BrokerId>) {
        for (id, progress) in &mut self.followers {
            if followers.contains(id) && !self.isr.contains(id) {
                progress.may_join = false;
            }
        }
    }

    /// How many records the slowest other replica has not flushed yet.
    pub fn lag(&self, log: &PartitionLog) -> Offset {
        let others = self.replicas.iter().filter(|id| **id != self.id);
        let flushed = others.map(|id| self.followers.get(id).map_or(log.log_start(), |f| f.flushed)).min();
        flushed.map_or(0, |flushed| (log.durable_end() - flushed.max(log.log_start())).max(0))
    }

    /// The highest log start of the followers that have fetched.
    pub fn highest_start(&self) -> Offset {
        self.followers.values().map(|progress| progress.log_start).max().unwrap_or(0)
    }

    /// Handles a follower's request. Returns the offset from which to read its records ([`FetchResult::records`]), or
    /// the response if its log diverges. `None` if it follows the leader of another epoch.
    pub fn fetched(
        &mut self,
        follower: BrokerId,
        fetch: &Fetch,
        log: &PartitionLog,
        now_ms: i64,
    ) -> Option<Result<Offset, FetchResult>> {
        if fetch.leader_epoch != self.epoch || !self.replicas.contains(&follower) {
            return None;
        }
        // A log that cannot be compared must not count as progress. The response tells it to resynchronize.
        if fetch.unproven_from(log).is_some() {
            return Some(Ok(log.log_start()));
        }

        // The logs are the same if the follower's last epoch exists here, and reaches at least as far.
        let log_end = log.log_end();
        let (epoch, end) = match fetch.last_epoch {
            Some(last) => log.leader_epochs().end_offset_for(last, log_end)?,
            None => (self.epoch, log_end),
        };
        if fetch.last_epoch.is_some_and(|last| last != epoch) || fetch.from > end {
            return Some(Err(FetchResult::Diverges { epoch, end }));
        }

        // From here on, the follower's log is a prefix of the leader's.
        assert!(
            fetch.from <= log_end,
            "a follower must not count for records that its leader lacks (invariant 6)"
        );
        let progress =
            self.followers.entry(follower).or_insert(Progress::new(fetch, self.elected_ms, now_ms));
        progress.fetched(fetch, log.durable_end(), now_ms);
        Some(Ok(fetch.from.max(log.log_start())))
    }

    /// How long producers should wait now, whatever their `acks`, so that this follower keeps up and stays in sync under load. A
    /// follower that sends no more requests delays nobody.
    pub fn pause_ms(&self, follower: BrokerId, now_ms: i64) -> i64 {
        let progress = self.followers.get(&follower).filter(|_| self.isr.contains(&follower));
        let lacks_since = progress.and_then(|progress| progress.marks.front());
        let lag_ms = lacks_since.map_or(0, |(_, since_ms)| now_ms - since_ms);
        if lag_ms > PACE_MS { PAUSE_MS } else { 0 }
    }

    /// The replica from which a consumer should read `offset` instead, if this broker is not near to it, and others are
    /// (KIP-392): of those that are in sync and have the offset, the most caught-up one.
    pub fn preferred_read_replica(
        &self,
        offset: Offset,
        is_near: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        if is_near(self.id) {
            return None;
        }
        let suitable = self.followers.iter().filter(|(id, progress)| {
            let has_offset = (progress.log_start..=progress.flushed).contains(&offset);
            has_offset && self.isr.contains(id) && is_near(**id)
        });
        suitable.max_by_key(|(id, progress)| (progress.flushed, progress.in_sync_ms, **id)).map(|(id, _)| *id)
    }

    /// The offset up to which the other replicas allow a commit, for [`PartitionLog::set_commit_limit`]: the lowest end
    /// offset that any current or proposed ISR member has flushed (invariant 3).
    pub fn commit_limit(&self, log: &PartitionLog) -> Offset {
        if !self.can_commit() {
            return log.high_watermark();
        }
        self.lowest(|progress| progress.flushed)
    }

    /// The lowest value among the followers that are in the ISR or proposed for it.
    fn lowest(&self, value: impl Fn(&Progress) -> Offset) -> Offset {
        let joining = self.proposed.iter().flat_map(|proposal| &proposal.isr);
        let counting = self.isr.iter().chain(joining).filter(|id| **id != self.id);
        counting.map(|id| self.followers.get(id).map_or(0, &value)).min().unwrap_or(Offset::MAX)
    }

    /// The offsets up to which the followers allow early acknowledgements, if at all (invariant 25).
    fn early_limit(&self) -> Option<EarlyLimit> {
        let rule = self.ack_rules.in_effect(self.proposed.as_ref().and_then(|proposal| proposal.acks));
        if rule == AckRule::Durable || !self.can_commit() || self.isr.len() < 2 {
            return None;
        }
        let received = self.lowest(|progress| progress.end);
        let mut flushes = match rule {
            AckRule::Quorum => self.min_in_sync.max(self.replicas.len() / 2 + 1),
            _ => 0,
        };
        simulated_bug!(QuorumOfOne if rule == AckRule::Quorum => flushes = 1);
        Some(EarlyLimit {
            epoch_start: self.start,
            without_own_flush: received.min(self.flushed_by(flushes)),
            with_own_flush: received.min(self.flushed_by(flushes.saturating_sub(1))),
            is_readable: rule == AckRule::Quorum,
        })
    }

    /// The highest end that `count` followers in the ISR have flushed. Proposed members do not count, because they may
    /// never be considered in an election.
    fn flushed_by(&self, count: usize) -> Offset {
        let ends =
            || self.isr.iter().filter_map(|id| self.followers.get(id)).map(|progress| progress.flushed);
        let has_enough = |end: &Offset| ends().filter(|other| other >= end).count() >= count;
        if count == 0 { Offset::MAX } else { ends().filter(has_enough).max().unwrap_or(0) }
    }

    /// Commits the records and deletions that the followers allow, and answers the requests that waited for them.
    /// Returns whether more can be read.
    pub fn commit<W>(&self, replica: &mut Replica<W>, mut answer: impl FnMut(W)) -> bool {
        let before = replica.log.high_watermark();
        let limit = self.commit_limit(&replica.log);
        let has_committed = replica.set_commit_limit(limit, &mut answer);
        let after = replica.log.high_watermark();
        assert!(
            before <= after && after <= before.max(limit),
            "the high watermark has moved from {before} to {after}, but the followers allow {limit} (invariant 4)"
        );
        let has_more_to_read = replica.set_early_limit(self.early_limit(), &mut answer);

        let mut start_limit = if self.can_commit() { self.lowest(|progress| progress.log_start) } else { 0 };
        simulated_bug!(DeletionNotReplicated => start_limit = Offset::MAX);
        replica.set_start_limit(start_limit, answer);

        // Compaction keeps tombstones for all replicas, also for those outside the ISR.
        let others = self.replicas.iter().filter(|id| **id != self.id);
        let needed =
            others.map(|id| self.followers.get(id).map_or(0, |known| known.needs_from(&replica.log)));
        replica.log.set_held_from(needed.min().unwrap_or(Offset::MAX));
        has_committed || has_more_to_read
    }

    /// The first offset from which followers that are not idle still need all tombstones and markers.
    pub fn needed_from(&self, log: &PartitionLog, now_ms: i64) -> Offset {
        let active =
            self.followers.values().filter(|progress| now_ms - progress.end_changed_ms < FOLLOWER_IDLE_MS);
        active.map(|progress| progress.needs_from(log)).min().unwrap_or(Offset::MAX)
    }

    /// The ISR to propose to the controller, the same one again if there was no response. A replica leaves when it has
    /// not caught up for `lag_max_ms` (`replica.lag.time.max.ms`). One on a `draining` broker joins only if nothing can
    /// be committed without it, and one whose disk is full is in the ISR only then. As in Kafka, a replica joins only on a
    /// fetch of its own.
    pub fn proposal(
        &mut self,
        log: &PartitionLog,
        now_ms: i64,
        lag_max_ms: i64,
        draining: &BTreeSet<BrokerId>,
    ) -> Option<IsrProposal> {
        if self.proposed.is_some() {
            return self.proposed.clone();
        }

        let wanted = self.wanted_isr(log, now_ms - lag_max_ms, draining);
        for (id, joining) in self.followers.iter_mut().filter(|(id, _)| !self.isr.contains(id)) {
            // It may be gone by the time that it is wanted.
            joining.may_join &= wanted.contains(id);
            // Once it is in the ISR, it has the whole time to fetch what is not committed yet.
            joining.in_sync_ms = now_ms;
        }

        // Another rule for acknowledgements depends on what this ISR has flushed, so it is not proposed with another ISR.
        let flushed = self.lowest(|progress| progress.flushed).min(log.durable_end());
        let acks = self.ack_rules.change(flushed, log).filter(|_| wanted == self.isr);

        if wanted != self.isr || acks.is_some() {
            self.restarted.clear();
            self.proposed = Some(IsrProposal {
                leader_epoch: self.epoch,
                partition_epoch: self.partition_epoch,
                isr: wanted,
                acks,
            });
        }
        self.proposed.clone()
    }

    /// The replicas that belong in the ISR by the rules of [`Leader::proposal`], if members must have caught up at
    /// `since_ms` or later.
    fn wanted_isr(
        &self,
        log: &PartitionLog,
        since_ms: i64,
        draining: &BTreeSet<BrokerId>,
    ) -> BTreeSet<BrokerId> {
        let stays_out = |id: &BrokerId| draining.contains(id) && !self.isr.contains(id) && self.can_commit();
        let is_wanted =
            |id: &BrokerId| *id == self.id || (!stays_out(id) && self.is_in_sync(*id, log, since_ms));
        let mut wanted: BTreeSet<BrokerId> = self.replicas.iter().copied().filter(is_wanted).collect();

        // Replicas outside the ISR are dropped first, so that two full replicas do not take turns.
        for id in self.replicas.difference(&self.isr).chain(&self.isr) {
            if wanted.len() > self.min_in_sync && self.is_full(*id) {
                wanted.remove(id);
            }
        }
        wanted
    }

    fn is_in_sync(&self, follower: BrokerId, log: &PartitionLog, since_ms: i64) -> bool {
        let progress = self.followers.get(&follower);
        if self.isr.contains(&follower) {
            return progress.map_or(self.elected_ms, |progress| progress.in_sync_ms) >= since_ms;
        }
        // The high watermark of a new leader may be behind what its predecessor has committed.
        let start = self.start.max(log.high_watermark());
        progress.is_some_and(|known| {
            let has_records = known.flushed >= start && known.end >= log.acknowledged_end();
            known.may_join && has_records && known.log_start >= log.log_start()
        })
    }
}

impl Progress {
    /// For a follower's first request in this epoch. Its lag counts from the election.
    fn new(fetch: &Fetch, elected_ms: i64, now_ms: i64) -> Progress {
        Progress {
            log_start: fetch.log_start,
            flushed: fetch.flushed.min(fetch.from),
            may_join: true,
            is_full: false,
            end: fetch.from,
            end_changed_ms: now_ms,
            in_sync_ms: elected_ms,
            marks: VecDeque::new(),
        }
    }

    /// Takes over what a request says. `durable_end` is the leader's.
    fn fetched(&mut self, fetch: &Fetch, durable_end: Offset, now_ms: i64) {
        let flushed = fetch.flushed.min(fetch.from);

        // Under load, a follower never has everything. It is in sync as of the last mark that it has reached.
        while let Some((_, then_ms)) = self.marks.pop_front_if(|(end, _)| *end <= flushed) {
            self.in_sync_ms = self.in_sync_ms.max(then_ms);
        }
        if flushed >= durable_end {
            self.in_sync_ms = now_ms;
        } else if self.is_mark_due(now_ms) {
            self.marks.push_back((durable_end, now_ms));
        }

        if self.end != fetch.from {
            self.end = fetch.from;
            self.end_changed_ms = now_ms;
        }
        self.may_join = true;
        self.is_full = fetch.is_full;
        // It is lower than before if the log was replaced.
        self.log_start = fetch.log_start;
        self.flushed = self.flushed.max(flushed);
    }

    fn is_mark_due(&self, now_ms: i64) -> bool {
        self.marks.back().is_none_or(|(_, last_ms)| now_ms - last_ms >= MARK_MS)
            && self.marks.len() < MARKS_MAX
    }

    /// From where the follower needs all tombstones and markers. Until it has reached the exact part of the log, any
    /// removal restarts its resynchronization.
    fn needs_from(&self, log: &PartitionLog) -> Offset {
        if self.flushed < log.removals().exact_from { 0 } else { self.flushed }
    }
}
