//! A partition with several replicas: core's leader or follower (`core/replication`) next to its log. What they say to each
//! other is carried by the server's `replication`.
//!
//! The role is locked before the state of the log.

mod comparison;
pub mod fetchers;
mod linked;
mod moved_away;
mod set_aside;
mod takeover;
mod truncation;
mod withdrawal;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_core::compaction::Hold;
use chronik_core::controller::IsrChange;
use chronik_core::feature_level::{INTEGRITY_LEVEL, SAFE_DEFAULTS_LEVEL};
use chronik_core::internal_topics::INTERNAL_TOPICS;
use chronik_core::log::{Closed, LogError, Replicated};
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::metadata::{AckRule, PartitionImage};
use chronik_core::plant;
use chronik_core::replication::{
    Answer, Fetch, FetchResult, FollowError, Follower, IsrProposal, Leader, RestartReason, Step, Window,
};
use chronik_core::wal::format::EntryKind;
use chronik_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use chronik_protocol::record_batch::{Batches, Crc};
pub use linked::CopiedLog;
pub use withdrawal::{OwnRecords, ResyncRefused};

use self::set_aside::{Divergence, may_have_lost_records};
use super::changed::ChangedPartitions;
use super::disk::free_space;
use super::replica::fetchers::FetcherQueues;
use super::waiting::{Unconfirmed, Waiter};
use crate::clock::{now_ms, steady_ms};
use crate::partition::{Partition, State};
use crate::wal::Entry;

/// Whom the replicated partitions of this broker have something to tell.
#[derive(Debug, Default)]
pub struct ReplicaQueues {
    pub me: BrokerId,
    /// By the leader that this broker follows: partitions that have something to ask or to report, unless they are
    /// [behind](ReplicaQueues::behind).
    leaders: Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>,
    /// By follower: partitions led here that have new records, or a new high watermark.
    followers: Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>,
    /// By the leader that this broker follows: partitions that are behind. They have a single fetcher.
    behind: Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>,
    /// Partitions that have a change of their in-sync replicas to ask for.
    pub controller: Arc<ChangedPartitions>,
    /// Partitions that have records to [set aside](Partition::set_aside).
    pub set_aside: Arc<ChangedPartitions>,
    /// Partitions whose logs have to be [compared](Partition::log_report) to find a leader.
    pub comparisons: Arc<ChangedPartitions>,
    /// Brokers whose replicas are not proposed to the controller, unless they are needed.
    pub draining: ArcSwap<BTreeSet<BrokerId>>,
    /// That of the cluster.
    pub feature_level: AtomicU16,
}

impl ReplicaQueues {
    pub fn new(me: BrokerId) -> ReplicaQueues {
        ReplicaQueues { me, ..ReplicaQueues::default() }
    }

    pub fn leader(&self, id: BrokerId) -> Arc<FetcherQueues> {
        changes_for(&self.leaders, id)
    }

    pub fn follower(&self, id: BrokerId) -> Arc<FetcherQueues> {
        changes_for(&self.followers, id)
    }

    fn followers_of(&self, image: &PartitionImage) -> Vec<Arc<FetcherQueues>> {
        image.replicas.iter().filter(|id| **id != self.me).map(|id| self.follower(*id)).collect()
    }

    pub fn behind(&self, leader: BrokerId) -> Arc<FetcherQueues> {
        changes_for(&self.behind, leader)
    }

    /// Where a follower of `leader` says that it has a request to send.
    fn fetcher(&self, leader: BrokerId, is_behind: bool) -> Arc<FetcherQueues> {
        if is_behind { self.behind(leader) } else { self.leader(leader) }
    }
}

fn changes_for(all: &Mutex<HashMap<BrokerId, Arc<FetcherQueues>>>, id: BrokerId) -> Arc<FetcherQueues> {
    all.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_default().clone()
}

enum Role {
    /// There is no leader, or the log is not ready yet for what was decided.
    None,
    Leader {
        leader: Leader,
        /// The incarnation of each follower that has asked.
        followers: BTreeMap<BrokerId, BrokerEpoch>,
    },
    Follower {
        follower: Follower,
        /// It is not in sync, and has not caught up yet.
        is_behind: bool,
    },
}

impl Role {
    /// Makes this replica, which is the image's leader, lead.
    fn lead(state: &mut State, image: &PartitionImage, min_in_sync: usize) -> Result<Role, LogError> {
        state.log.become_leader(image.leader_epoch)?;
        let leader = Leader::new(image.leader, image, min_in_sync, &state.log, steady_ms());
        Ok(Role::Leader { leader, followers: BTreeMap::new() })
    }
}

/// What the controller has decided about a partition with several replicas, and what this broker does accordingly.
pub(crate) struct Assignment {
    queues: Arc<ReplicaQueues>,
    image: PartitionImage,
    min_in_sync: usize,
    role: Role,
    /// A follower that has committed records which this replica lacks. Until the controller has decided about that, this broker
    /// does not lead, in whichever epoch it is elected.
    successor: Option<(BrokerId, BrokerEpoch)>,
    /// In this epoch, the leader lacks the records from this offset on, which are being saved. Meanwhile, this replica asks nothing.
    to_set_aside: Option<Divergence>,
    /// The last epoch in which this replica has led, or has found that the leader has all its records, or they were saved or given up.
    matched_in: Option<LeaderEpoch>,
    /// The queues of the brokers that are notified when records become durable.
    subscribers: Vec<Arc<FetcherQueues>>,
}

/// What a follower did with its leader's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// Records are being written. There will be [`ChangedPartitions`] when they are flushed.
    Records,
    /// There were no records to wait for, or this replica has caught up.
    NothingToWaitFor,
    /// The answer does not continue this log. The follower has to ask again, when there is news.
    Mismatch,
}

/// Beyond any time for which a replica may be out of sync.
const NEVER_MS: i64 = i64::MAX / 2;

fn answer(waiter: Waiter) {
    // Sending fails if the request was cancelled.
    let _ = waiter.send(Ok(()));
}

fn not_leader(waiter: Waiter) {
    let _ = waiter.send(Err(Unconfirmed::NotLeader));
}

/// Why a follower does not append what its leader has sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendRefused {
    #[error("{}", free_space::REFUSED)]
    NoSpace,
    #[error(transparent)]
    Invalid(#[from] chronik_core::log::ReplicationError),
}

impl Partition {
    fn assignment(&self) -> MutexGuard<'_, Option<Assignment>> {
        self.assignment.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The controller has decided about this partition, which has several replicas, or has had them.
    pub(crate) fn decided(&self, queues: &Arc<ReplicaQueues>, image: &PartitionImage, min_in_sync: usize) {
        let mut assignment = self.assignment();
        let mut next = Assignment {
            queues: queues.clone(),
            image: image.clone(),
            min_in_sync,
            role: Role::None,
            successor: None,
            to_set_aside: None,
            matched_in: None,
            subscribers: Vec::new(),
        };
        if let Some(last) = assignment.take() {
            // Another leader compares the logs by itself, and an unclean election is the administrator's choice.
            let still_counts = [queues.me, NO_LEADER].contains(&image.leader)
                && image.unclean_epoch == last.image.unclean_epoch;
            next.successor = last.successor.filter(|_| still_counts);
            next.to_set_aside = last
                .to_set_aside
                .filter(|found| found.epoch == image.leader_epoch && image.replicas.contains(&queues.me));
            (next.role, next.subscribers, next.matched_in) = (last.role, last.subscribers, last.matched_in);
        }
        self.take_role(assignment.insert(next));
    }

    /// Leads or follows as decided, as soon as the log allows it.
    fn take_role(&self, assignment: &mut Assignment) {
        self.paused_until_ms.store(0, Ordering::Relaxed);
        self.has_full_replica.store(false, Ordering::Relaxed);
        let Assignment { queues, image, min_in_sync, role, successor, to_set_aside, matched_in, subscribers } =
            assignment;
        let (me, epoch) = (queues.me, image.leader_epoch);
        let last = subscribers.clone();
        let mut state = self.state();
        if successor.is_some() || withdrawal::must_withdraw(&state, image, me) {
            queues.controller.add(self.id);
        }
        if image.awaits_comparison() {
            queues.comparisons.add(self.id);
        }
        let has_leader = ![me, NO_LEADER].contains(&image.leader);
        if state.closed().is_some() && !(has_leader && state.can_follow()) {
            *role = Role::None;
            return;
        }
        let taken = match role {
            _ if to_set_aside.is_some() || image.leader == me && successor.is_some() => Ok(()),
            _ if !image.replicas.contains(&me) => state.follow(epoch).map(|waiting| {
                waiting.into_iter().for_each(not_leader);
                (*role, *subscribers) = (Role::None, Vec::new());
            }),
            Role::Leader { leader, .. } if leader.epoch() == epoch => {
                leader.decided(image);
                leader.set_min_in_sync(*min_in_sync);
                Ok(())
            }
            Role::Follower { follower, is_behind } if follower.epoch() == epoch => {
                follower.decided(me, image);
                *is_behind = !image.isr.contains(&me);
                *subscribers = vec![queues.fetcher(image.leader, *is_behind)];
                Ok(())
            }
            _ if image.leader == me && state.log.awaits_tier() => {
                (*role, *subscribers) = (Role::None, Vec::new());
                // The tier's batches are of earlier epochs.
                let before = LeaderEpoch(epoch.0 - 1).max(state.log.epoch());
                let known = state.log.high_watermark();
                state.set_commit_limit(known, answer);
                state.follow(before).map(drop)
            }
            _ if image.leader == me => Role::lead(&mut state, image, *min_in_sync).map(|leading| {
                (*role, *matched_in, *subscribers) = (leading, Some(epoch), queues.followers_of(image));
            }),
            _ if state.log.epoch() < epoch || image.leader != NO_LEADER => {
                state.follow(epoch).map(|waiting| {
                    waiting.into_iter().for_each(not_leader);
                    // Only the leader knows what else is committed.
                    let known = state.log.high_watermark();
                    state.set_commit_limit(known, answer);
                    (*role, *subscribers) = match image.leader {
                        NO_LEADER => (Role::None, Vec::new()),
                        leader => {
                            let (follower, is_behind) = (Follower::new(me, image), !image.isr.contains(&me));
                            (Role::Follower { follower, is_behind }, vec![queues.fetcher(leader, is_behind)])
                        }
                    };
                })
            }
            _ => Ok(()),
        };
        match taken {
            Ok(()) => {}
            // This is tried again when the truncation is complete.
            Err(LogError::Truncating) => *role = Role::None,
            Err(e) => tracing::error!(partition = self.name(), "cannot take its role: {e}"),
        }
        if let Role::Leader { leader, .. } = role {
            leader.set_ack_rule(
                AckRule::wanted(&self.topic, &self.settings().topic, image),
                image,
                &state.log,
            );
            if leader.may_change_ack_rule() {
                queues.controller.add(self.id);
            }
        }
        self.abort_copied_transactions(&mut state);
        self.commit(&mut state, role, subscribers);
        drop(state);
        // A follower has something to ask, and followers may have asked before this broker knew that it leads. Whoever was asked
        // before learns that this is over.
        last.iter().chain(&*subscribers).for_each(|other| other.add(self.id));
    }

    /// The leader has learned something that may commit records.
    fn commit(&self, state: &mut State, role: &Role, subscribers: &[Arc<FetcherQueues>]) {
        let Role::Leader { leader, .. } = role else { return };
        self.has_full_replica.store(leader.full_replica().is_some(), Ordering::Relaxed);
        let committed = state.log.high_watermark();
        if leader.commit(state, answer) {
            self.listeners.wake();
        }
        if state.log.high_watermark() > committed {
            subscribers.iter().for_each(|follower| follower.add(self.id));
        }
        self.acknowledges_early.store(state.log.acknowledges_early(), Ordering::Relaxed);
    }

    /// There are new records, something has become durable, or the partition was closed.
    pub fn notify_subscribers(&self) {
        let assignment = self.assignment();
        let Some(Assignment { role, subscribers, .. }) = assignment.as_ref() else { return };
        // One that is behind reports when it has flushed everything, and asks for more at the same time.
        if matches!(role, Role::Follower { is_behind: true, .. }) {
            let state = self.state();
            if state.closed().is_none() && !is_flushed(&state) {
                return;
            }
        }
        subscribers.iter().for_each(|other| other.add(self.id));
    }

    /// What to ask the leader, if that is `leader`, and if this replica [is behind](Self::is_behind), or is not. `None` while
    /// records are being removed or, if it is behind, written: there will be [`ChangedPartitions`] afterwards.
    pub fn next_fetch(&self, leader: BrokerId, behind: bool) -> Option<Fetch> {
        let mut assignment = self.assignment();
        let Assignment { image, role: Role::Follower { follower, is_behind }, .. } = assignment.as_mut()?
        else {
            return None;
        };
        let state = self.state();
        let is_ready = (image.leader, *is_behind) == (leader, behind) && state.can_follow();
        // The flush of a log that is to be replaced may wait for the WAL files that this log holds.
        if is_ready && (!behind || is_flushed(&state) || state.log.is_incomplete()) {
            follower.next(&state.log)
        } else {
            None
        }
    }

    /// Whether everything below `end` is flushed, or does not exist any more.
    pub fn has_flushed(&self, end: Offset) -> bool {
        let state = self.state();
        state.closed().is_some() || state.log.durable_end() >= end.min(state.log.log_end())
    }

    /// How many bytes a follower takes beyond its window before it has flushed them, so that its disk delays no early acknowledgement.
    pub fn unflushed_bytes_max(&self) -> usize {
        let profile = &self.settings().topic.wal_profile;
        let bytes = usize::try_from(profile.max_queue_bytes).unwrap_or(usize::MAX);
        if profile.ack.is_early() { bytes.min(Window::BYTES_MAX) } else { 0 }
    }

    /// For a replica that is behind: its leader, and whether the partition has too few replicas in sync.
    pub fn is_behind(&self) -> Option<(BrokerId, bool)> {
        let assignment = self.assignment();
        let Assignment { image, min_in_sync, role: Role::Follower { is_behind: true, .. }, .. } =
            assignment.as_ref()?
        else {
            return None;
        };
        Some((image.leader, image.isr.len() < *min_in_sync))
    }

    /// The leader's answer has arrived.
    ///
    /// # Errors
    /// The reason why this replica cannot continue at the moment.
    pub fn fetch_answered(self: &Arc<Self>, mut answer: Answer) -> Result<Appended, AppendRefused> {
        if let FetchResult::Records { batches, .. } = &mut answer.found
            && !batches.is_empty()
            && !self.has_space_for(batches)
        {
            // A later start of the log still applies, and may free the space.
            batches.clear();
            return self.apply_answer(answer, true).and(Err(AppendRefused::NoSpace));
        }
        self.apply_answer(answer, false)
    }

    /// Whether a follower takes these records. If its disk is full, it tells the leader, which continues without it or refuses
    /// producers. Until then, and where the partition depends on it, it takes them from the reserve. Markers, like
    /// the records of internal topics, need no free space: the write-ahead log is preallocated.
    fn has_space_for(&self, batches: &[u8]) -> bool {
        let bytes = batches.len() as u64;
        // Without a lock, since it may ask the file system.
        if self.disk.space.admits(bytes) {
            return true;
        }
        let mut assignment = self.assignment();
        let Some(Assignment {
            queues,
            image,
            min_in_sync,
            role: Role::Follower { follower, .. },
            subscribers,
            ..
        }) = assignment.as_mut()
        else {
            return false;
        };
        let is_in_sync = image.isr.contains(&queues.me);
        if INTERNAL_TOPICS.contains(&&*self.topic) {
            return is_in_sync && !self.disk.is_exhausted() || self.disk.space.admits_from_reserve(bytes);
        }
        if !std::mem::replace(&mut follower.is_full, true) {
            subscribers.iter().for_each(|leader| leader.add(self.id));
        }
        let are_markers =
            || Batches::new(batches, Crc::Skip).flatten().all(|(header, _)| header.is_control());
        (is_in_sync || image.isr.len() < *min_in_sync)
            && (are_markers() || self.disk.space.admits_from_reserve(bytes))
    }

    /// Tells the leader if this replica has space again. To be called regularly.
    pub fn check_space(&self) {
        if let Some(Assignment { role: Role::Follower { follower, .. }, subscribers, .. }) =
            self.assignment().as_mut()
            && follower.is_full
            && !self.disk.space.has_refused()
        {
            follower.is_full = false;
            subscribers.iter().for_each(|leader| leader.add(self.id));
        }
    }

    fn apply_answer(
        self: &Arc<Self>,
        answer: Answer,
        lacks_records: bool,
    ) -> Result<Appended, AppendRefused> {
        let mut assignment = self.assignment();
        let Some(Assignment { queues, image, role, to_set_aside, matched_in, subscribers, .. }) =
            assignment.as_mut()
        else {
            return Ok(Appended::Mismatch);
        };
        let Role::Follower { follower, is_behind } = role else { return Ok(Appended::Mismatch) };
        let mut state = self.state();
        if state.log.is_incomplete() && may_have_lost_records(&state.log, *matched_in, image) {
            let end = state.log.log_start();
            (*role, *to_set_aside) =
                (Role::None, Some(Divergence { epoch: image.leader_epoch, end, common_end: end }));
            queues.set_aside.add(self.id);
            return Ok(Appended::Mismatch);
        }
        match follower.answered(&answer, &mut state.log, now_ms()) {
            Ok(Step::Ignore) => Ok(Appended::Mismatch),
            Ok(Step::Truncate(end)) => {
                self.log_truncation(&state, &answer.found, end, image.leader);
                self.submit(EntryKind::Truncate, end..end, follower.epoch(), 0, Bytes::new());
                Ok(Appended::Mismatch)
            }
            Ok(Step::Append) => {
                *matched_in = Some(image.leader_epoch);
                let (writes, high_watermark) = self.replicate(&mut state, answer.found)?;
                if *is_behind && !lacks_records && (!writes || state.log.log_end() >= high_watermark) {
                    // From here on, it keeps up with those that are in sync, and may join them.
                    *is_behind = false;
                    *subscribers = vec![queues.fetcher(image.leader, false)];
                    subscribers.iter().for_each(|leader| leader.add(self.id));
                    return Ok(Appended::NothingToWaitFor);
                }
                let mut reports_receipt = writes && !*is_behind && !image.early_acks.is_none();
                plant!(UnflushedEndsCounted => reports_receipt = true);
                if reports_receipt {
                    subscribers.iter().for_each(|leader| leader.add(self.id));
                }
                Ok(if writes { Appended::Records } else { Appended::NothingToWaitFor })
            }
            Err(FollowError::UncleanElection { end, .. })
                if self.settings().topic.unclean_election
                    && queues.feature_level.load(Ordering::Relaxed) >= SAFE_DEFAULTS_LEVEL =>
            {
                let common_end = Follower::common_end(&answer.found, end, &state.log);
                (*role, *to_set_aside) =
                    (Role::None, Some(Divergence { epoch: image.leader_epoch, end, common_end }));
                queues.set_aside.add(self.id);
                Ok(Appended::Mismatch)
            }
            Err(why) => {
                queues.controller.add(self.id);
                drop(state);
                drop(assignment);
                tracing::error!(
                    partition = self.name(),
                    "this replica is fenced and keeps its records: {why}. `chronik cluster recopy` replaces them by the leader's"
                );
                self.close(Closed::Fenced(why.to_string()));
                Ok(Appended::Mismatch)
            }
        }
    }

    fn log_truncation(&self, state: &State, found: &FetchResult, end: Offset, leader: BrokerId) {
        let (partition, log_end) = (self.name(), state.log.log_end());
        let why = match found {
            FetchResult::Deleted { restart: Some(restart), .. } => restart.why,
            _ if state.log.is_incomplete() => RestartReason::Incomplete,
            FetchResult::Deleted { restart: None, .. } => RestartReason::Deleted,
            FetchResult::Records { .. } | FetchResult::Diverges { .. } => {
                return tracing::info!(
                    partition,
                    "the log ends at offset {log_end}, but the leader's at {end}: the rest was never committed, and is removed"
                );
            }
        };
        match why {
            RestartReason::Incomplete => {
                tracing::warn!(
                    partition,
                    "committed records may be missing in this replica: it is copied anew from broker {leader}"
                );
            }
            _ if log_end == 0 => tracing::debug!(partition, "this replica begins at offset {end}"),
            _ => tracing::info!(partition, "this replica is copied anew from broker {leader}, since {why}"),
        }
    }

    /// Appends what the leader has sent, and follows the start of its log. Returns whether there were any records, and the leader's
    /// high watermark.
    fn replicate(
        self: &Arc<Self>,
        state: &mut State,
        found: FetchResult,
    ) -> Result<(bool, Offset), AppendRefused> {
        let FetchResult::Records { batches, high_watermark, log_start, .. } = found else {
            return Ok((false, 0));
        };
        let entries = state.replicate(&batches, now_ms())?;
        self.submit_all(&batches, &entries);
        if state.set_commit_limit(high_watermark, answer) {
            self.listeners.wake();
        }
        let log_start = log_start.min(state.log.high_watermark());
        // An error means that the partition was closed.
        let _ = self.begin_deletion(state, log_start);
        Ok((!entries.is_empty(), high_watermark))
    }

    fn submit_all(self: &Arc<Self>, batches: &Bytes, entries: &[Replicated]) {
        for Replicated { first, last_offset, leader_epoch, records, bytes, .. } in entries {
            self.submit(
                EntryKind::Append,
                *first..*last_offset,
                *leader_epoch,
                *records,
                batches.slice(bytes.clone()),
            );
        }
    }

    /// Writes an entry for which no producer waits.
    fn submit(
        self: &Arc<Self>,
        kind: EntryKind,
        Range { start: first, end: last }: Range<Offset>,
        leader_epoch: LeaderEpoch,
        records: u32,
        body: Bytes,
    ) {
        let profile = self.settings().profile.clone();
        // Followers never wait for room: the leader's producers have waited already.
        self.room_for_own(&profile, u64::from(records), body.len() as u64).queued();
        self.disk.wal.submit(Entry {
            kind,
            tp: self.id,
            first,
            last,
            leader_epoch,
            records,
            patch: false,
            body,
            profile: profile.index,
            client: self.clone(),
        });
    }

    /// A follower says what it has. The result is where its next records begin, or where the logs differ. `None` if this broker
    /// does not lead the partition in the follower's epoch.
    pub fn fetched(
        &self,
        (follower, broker_epoch): (BrokerId, BrokerEpoch),
        fetch: &Fetch,
        now_ms: i64,
    ) -> Option<Result<Offset, FetchResult>> {
        let mut assignment = self.assignment();
        let assignment = assignment.as_mut()?;
        let Assignment { queues, image, role, successor, subscribers, .. } = assignment;
        let Role::Leader { leader, followers } = role else { return None };
        let known = followers.entry(follower).or_insert(broker_epoch);
        if broker_epoch < *known {
            // A late request of an earlier incarnation.
            return None;
        }
        plant!(StaleIncarnationInSync => *known = broker_epoch);
        if std::mem::replace(known, broker_epoch) != broker_epoch {
            // It may have lost its disk since (KIP-903).
            leader.forget(follower);
        }
        let mut state = self.state();
        if leader.should_hand_over(follower, fetch, &state.log)
            && queues.feature_level.load(Ordering::Relaxed) >= INTEGRITY_LEVEL
        {
            // Under this lock, so that nothing is committed any more.
            state.resign().into_iter().for_each(not_leader);
            let known = state.log.high_watermark();
            state.set_commit_limit(known, answer);
            drop(state);
            tracing::warn!(
                partition = self.name(),
                "broker {follower} has committed records that this replica lacks, and is to lead instead"
            );
            (*role, *successor) = (Role::None, Some((follower, broker_epoch)));
            self.take_role(assignment);
            return None;
        }
        let found = leader.fetched(follower, fetch, &state.log, now_ms)?;
        let pause_ms = leader.pause_ms(follower, now_ms);
        if pause_ms > 0 {
            self.paused_until_ms.fetch_max(now_ms + pause_ms, Ordering::Relaxed);
        }
        let may_change =
            image.isr.len() < image.replicas.len() || fetch.is_full || leader.may_change_ack_rule();
        if may_change && leader.proposal(&state.log, now_ms, NEVER_MS, &queues.draining.load()).is_some() {
            queues.controller.add(self.id);
        }
        self.commit(&mut state, role, subscribers);
        Some(found)
    }

    /// The answer to a follower, with the records that were read for it. `None` if this broker was deposed meanwhile: its high
    /// watermark is that of another leader's log then.
    pub fn found(&self, to: &Fetch, batches: Bytes) -> Option<FetchResult> {
        let (level, state) = (self.disk.live.load().feature_level, self.state());
        (state.log.leading() == Some(to.leader_epoch))
            .then(|| FetchResult::records(to, batches, &state.log, level))
    }

    /// Whether there are records for followers from `offset` on.
    pub fn has_beyond(&self, offset: Offset) -> bool {
        self.state().log.sealed_end() > offset
    }

    /// The answer to a follower that has all records, if this broker leads in this epoch.
    pub fn bounds(&self, epoch: LeaderEpoch) -> Option<FetchResult> {
        let state = self.state();
        (state.log.leading() == Some(epoch)).then(|| FetchResult::bounds(Bytes::new(), &state.log))
    }

    /// The tombstones and markers that compaction has to keep for other replicas, and for the tier.
    pub(crate) fn hold(&self, wait_ms: i64) -> Hold {
        let assignment = self.assignment();
        let state = self.state();
        let needed_from = match assignment.as_ref().map(|assignment| &assignment.role) {
            Some(Role::Leader { leader, .. }) => leader.needed_from(&state.log, steady_ms()),
            _ => Offset::MAX,
        };
        Hold::of(&state.log, wait_ms, needed_from.min(self.needed_by_tier(&state.log)))
    }

    /// The in-sync replicas that this broker wants as the leader. `epoch_of` is for those that have not asked it yet.
    pub fn isr_change(
        &self,
        now_ms: i64,
        lag_max_ms: i64,
        epoch_of: impl Fn(BrokerId) -> BrokerEpoch,
    ) -> Option<(IsrProposal, IsrChange)> {
        let mut assignment = self.assignment();
        let Assignment { queues, role, subscribers, .. } = assignment.as_mut()?;
        let Role::Leader { leader, followers } = role else { return None };
        let mut state = self.state();
        let proposal = leader.proposal(&state.log, now_ms, lag_max_ms, &queues.draining.load())?;
        let epoch_of = |id: &BrokerId| followers.get(id).copied().unwrap_or_else(|| epoch_of(*id));
        let change = IsrChange {
            partition: self.id,
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            isr: proposal.isr.iter().map(|id| (*id, epoch_of(id))).collect(),
            acks: proposal.acks,
        };
        self.commit(&mut state, role, subscribers);
        Some((proposal, change))
    }

    /// The controller has refused such a change.
    pub fn isr_refused(&self, proposal: &IsrProposal) {
        let mut assignment = self.assignment();
        let Some(Assignment { role, subscribers, .. }) = assignment.as_mut() else { return };
        if let Role::Leader { leader, .. } = role {
            leader.refused(proposal);
            self.commit(&mut self.state(), role, subscribers);
        }
    }

    /// As [`Leader::preferred_read_replica`], if this broker leads the partition.
    pub fn preferred_read_replica(
        &self,
        offset: Offset,
        is_near: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        let assignment = self.assignment();
        let Role::Leader { leader, .. } = &assignment.as_ref()?.role else { return None };
        leader.preferred_read_replica(offset, is_near)
    }

    /// How many records the slowest other replica has not flushed yet, if this broker leads the partition.
    pub fn replica_lag(&self) -> Option<Offset> {
        let assignment = self.assignment();
        let Role::Leader { leader, .. } = &assignment.as_ref()?.role else { return None };
        Some(leader.lag(&self.state().log))
    }
}

fn is_flushed(state: &State) -> bool {
    state.log.durable_end() == state.log.log_end()
}

#[cfg(test)]
mod tests;
