//! A partition with several replicas: core's leader or follower (`core/replication`) next to its log. What they say to each
//! other is carried by [`crate::replication`].
//!
//! The role is locked before the state of the log.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_core::controller::IsrChange;
use chronik_core::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use chronik_core::log::{Closed, Effect, LogError, Replicated};
use chronik_core::metadata::PartitionImage;
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::replication::{Answer, Fetch, Follower, Found, IsrProposal, Leader, Step};
use chronik_core::wal::format::EntryKind;

use super::news::News;
use super::partition::{Partition, State};
use super::waiting::{Unconfirmed, Waiter};
use super::wal::{Entry, LoggedRun};
use super::{free_space, now_ms};
use crate::clock::steady_ms;

/// Whom the replicated partitions of this broker have something to tell.
#[derive(Debug, Default)]
pub struct Links {
    pub me: BrokerId,
    /// By the leader that this broker follows: partitions that have something to ask or to report, unless they are
    /// [behind](Links::behind).
    leaders: Mutex<HashMap<BrokerId, Arc<News>>>,
    /// By follower: partitions led here that have new records, or a new high watermark.
    followers: Mutex<HashMap<BrokerId, Arc<News>>>,
    /// Partitions that this broker follows, and that are behind.
    pub behind: Arc<News>,
    /// Partitions led here that have another in-sync replica.
    pub controller: Arc<News>,
    /// Brokers whose replicas are not proposed to the controller, unless they are needed.
    pub draining: ArcSwap<BTreeSet<BrokerId>>,
}

impl Links {
    pub fn new(me: BrokerId) -> Links {
        Links { me, ..Links::default() }
    }

    pub fn leader(&self, id: BrokerId) -> Arc<News> {
        news_of(&self.leaders, id)
    }

    pub fn follower(&self, id: BrokerId) -> Arc<News> {
        news_of(&self.followers, id)
    }

    /// Where a follower of `leader` says that it has something to ask.
    fn questions(&self, leader: BrokerId, is_behind: bool) -> Arc<News> {
        if is_behind { self.behind.clone() } else { self.leader(leader) }
    }
}

fn news_of(all: &Mutex<HashMap<BrokerId, Arc<News>>>, id: BrokerId) -> Arc<News> {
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

/// What the controller has decided about a partition with several replicas, and what this broker does accordingly.
pub(super) struct Assignment {
    links: Arc<Links>,
    image: PartitionImage,
    min_in_sync: usize,
    role: Role,
    /// The queues of the brokers that are notified when records become durable.
    subscribers: Vec<Arc<News>>,
}

/// What a follower did with its leader's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// Records are being written. There will be [`News`] when they are flushed.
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

impl Partition {
    fn assignment(&self) -> MutexGuard<'_, Option<Assignment>> {
        self.assignment.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The controller has decided about this partition, which has several replicas, or has had them.
    pub(super) fn decided(&self, links: &Arc<Links>, image: &PartitionImage, min_in_sync: usize) {
        let mut assignment = self.assignment();
        let (role, subscribers) = assignment
            .take()
            .map_or((Role::None, Vec::new()), |assignment| (assignment.role, assignment.subscribers));
        let (links, image) = (links.clone(), image.clone());
        self.take_role(assignment.insert(Assignment { links, image, min_in_sync, role, subscribers }));
    }

    /// The partition has no replica on this broker in this epoch: removes its records.
    pub(super) fn discard(self: &Arc<Self>, epoch: LeaderEpoch) {
        let mut assignment = self.assignment();
        let subscribers = assignment.take().map(|last| last.subscribers);
        self.paused_until_ms.store(0, Ordering::Relaxed);
        let mut state = self.state();
        let is_unused = subscribers.is_none() && state.log.leading().is_none();
        let is_empty = state.log.log_end() == 0 && state.closed().is_none();
        // Once is enough. A log that was just opened may be incomplete because of damage, but knows only older epochs.
        let is_under_way =
            state.log.is_truncating() || state.log.is_incomplete() && state.log.epoch() == epoch;
        if is_unused && (is_empty || is_under_way) {
            return;
        }
        match state.discard(epoch) {
            Ok(waiting) => {
                waiting.into_iter().for_each(|waiter| _ = waiter.send(Err(Unconfirmed::NotLeader)));
                self.submit(EntryKind::Truncate, 0..0, epoch, 0, Bytes::new());
                tracing::info!(partition = self.name(), "its replica has moved away, and is removed here");
            }
            Err(e) => tracing::error!(partition = self.name(), "cannot remove its replica: {e}"),
        }
        drop(state);
        self.listeners.wake();
        subscribers.iter().flatten().for_each(|other| other.add(self.id));
    }

    /// Leads or follows as decided, as soon as the log allows it.
    fn take_role(&self, assignment: &mut Assignment) {
        self.paused_until_ms.store(0, Ordering::Relaxed);
        let Assignment { links, image, min_in_sync, role, subscribers } = assignment;
        let (me, epoch) = (links.me, image.leader_epoch);
        let last = subscribers.clone();
        let mut state = self.state();
        let has_leader = ![me, NO_LEADER].contains(&image.leader);
        if state.closed().is_some() && !(has_leader && state.can_follow()) {
            *role = Role::None;
            return;
        }
        let taken = match role {
            Role::Leader { leader, .. } if leader.epoch() == epoch => {
                leader.decided(image);
                leader.set_min_in_sync(*min_in_sync);
                Ok(())
            }
            Role::Follower { follower, is_behind } if follower.epoch() == epoch => {
                *is_behind = !image.isr.contains(&me);
                *subscribers = vec![links.questions(image.leader, *is_behind)];
                Ok(())
            }
            _ if image.leader == me => state.log.become_leader(epoch).map(|()| {
                let leader = Leader::new(me, image, *min_in_sync, &state.log, steady_ms());
                *role = Role::Leader { leader, followers: BTreeMap::new() };
                let others = image.replicas.iter().filter(|id| **id != me);
                *subscribers = others.map(|id| links.follower(*id)).collect();
            }),
            _ if state.log.epoch() < epoch || image.leader != NO_LEADER => {
                state.follow(epoch).map(|waiting| {
                    for waiter in waiting {
                        let _ = waiter.send(Err(Unconfirmed::NotLeader));
                    }
                    // Only the leader knows what else is committed.
                    let known = state.log.high_watermark();
                    state.set_commit_limit(known, answer);
                    (*role, *subscribers) = match image.leader {
                        NO_LEADER => (Role::None, Vec::new()),
                        leader => {
                            let (follower, is_behind) = (Follower::new(epoch), !image.isr.contains(&me));
                            (Role::Follower { follower, is_behind }, vec![links.questions(leader, is_behind)])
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
        self.commit(&mut state, role, subscribers);
        drop(state);
        // A follower has something to ask, and followers may have asked before this broker knew that it leads. Whoever was asked
        // before learns that this is over.
        last.iter().chain(&*subscribers).for_each(|other| other.add(self.id));
    }

    /// The leader has learned something that may commit records.
    fn commit(&self, state: &mut State, role: &Role, subscribers: &[Arc<News>]) {
        let Role::Leader { leader, .. } = role else { return };
        let limit = leader.commit_limit(&state.log);
        if state.set_commit_limit(limit, answer) {
            self.listeners.wake();
            subscribers.iter().for_each(|follower| follower.add(self.id));
        }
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
    /// records are being removed or, if it is behind, written: there will be [`News`] afterwards.
    pub fn next_fetch(&self, leader: BrokerId, behind: bool) -> Option<Fetch> {
        let mut assignment = self.assignment();
        let Assignment { image, role: Role::Follower { follower, is_behind }, .. } = assignment.as_mut()?
        else {
            return None;
        };
        let state = self.state();
        let is_ready = (image.leader, *is_behind) == (leader, behind) && state.can_follow();
        if is_ready && (!behind || is_flushed(&state)) { follower.next(&state.log) } else { None }
    }

    /// Whether everything below `end` is flushed, or does not exist any more.
    pub fn has_flushed(&self, end: Offset) -> bool {
        let state = self.state();
        state.closed().is_some() || state.log.durable_end() >= end.min(state.log.log_end())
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
    /// The reason why this replica cannot go on at the moment.
    pub fn fetch_answered(self: &Arc<Self>, answer: Answer) -> Result<Appended, String> {
        if let Found::Records { batches, .. } = &answer.found
            && !batches.is_empty()
            && !self.disk.space.admits(batches.len() as u64)
        {
            return Err(free_space::REFUSED.to_string());
        }
        let (writes, log_start) = {
            let mut assignment = self.assignment();
            let Some(Assignment {
                links,
                image,
                role: Role::Follower { follower, is_behind },
                subscribers,
                ..
            }) = assignment.as_mut()
            else {
                return Ok(Appended::Mismatch);
            };
            let mut state = self.state();
            match follower.answered(&answer, &state.log) {
                Ok(Step::Ignore) => return Ok(Appended::Mismatch),
                Ok(Step::Truncate(end)) => {
                    let (log_end, leader) = (state.log.log_end(), image.leader);
                    let name = self.name();
                    match state.log.is_incomplete() {
                        true => tracing::warn!(
                            partition = name,
                            "committed records may be missing in this replica: it is copied anew from broker {leader}"
                        ),
                        false => tracing::info!(
                            partition = name,
                            "the log ends at offset {log_end}, but the leader's at {end}: the rest was never committed, and is removed"
                        ),
                    }
                    self.submit(EntryKind::Truncate, end..end, follower.epoch(), 0, Bytes::new());
                    return Ok(Appended::Mismatch);
                }
                Ok(Step::Append) => {
                    let (writes, high_watermark, log_start) = self.replicate(&mut state, answer.found)?;
                    if *is_behind && (!writes || state.log.log_end() >= high_watermark) {
                        // From here on, it keeps up with those that are in sync, and may join them.
                        *is_behind = false;
                        *subscribers = vec![links.questions(image.leader, false)];
                        subscribers.iter().for_each(|leader| leader.add(self.id));
                        (false, log_start)
                    } else {
                        (writes, log_start)
                    }
                }
                Err(lost) => {
                    drop(state);
                    drop(assignment);
                    let why = lost.to_string();
                    self.close(Closed::Fenced(why.clone()));
                    return Err(why);
                }
            }
        };
        if log_start > self.log_start() && !self.state().is_deleting() {
            // Nobody waits for it, and an error means that it was deleted here meanwhile.
            let _ = self.delete_before(log_start);
        }
        Ok(if writes { Appended::Records } else { Appended::NothingToWaitFor })
    }

    /// Appends what the leader has sent. Returns whether there were any records, the leader's high watermark, and the start of
    /// its log, as far as this replica has got.
    fn replicate(
        self: &Arc<Self>,
        state: &mut State,
        found: Found,
    ) -> Result<(bool, Offset, Offset), String> {
        let Found::Records { batches, high_watermark, log_start } = found else { return Ok((false, 0, 0)) };
        let entries = state.replicate(&batches, now_ms()).map_err(|e| e.to_string())?;
        for Replicated { first, last_offset, leader_epoch, records, bytes, .. } in &entries {
            let body = batches.slice(bytes.clone());
            self.submit(EntryKind::Append, *first..*last_offset, *leader_epoch, *records, body);
        }
        if state.set_commit_limit(high_watermark, answer) {
            self.listeners.wake();
        }
        Ok((!entries.is_empty(), high_watermark, log_start.min(state.log.high_watermark())))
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
    ) -> Option<Result<Offset, Found>> {
        let mut assignment = self.assignment();
        let Assignment { links, image, role, subscribers, .. } = assignment.as_mut()?;
        let Role::Leader { leader, followers } = role else { return None };
        let known = followers.entry(follower).or_insert(broker_epoch);
        if broker_epoch < *known {
            // A late request of an earlier incarnation.
            return None;
        }
        if std::mem::replace(known, broker_epoch) != broker_epoch {
            // It may have lost its disk since (KIP-903).
            leader.forget(follower);
        }
        let mut state = self.state();
        let found = leader.fetched(follower, fetch, &state.log, now_ms)?;
        let pause_ms = leader.pause_ms(follower, now_ms);
        if pause_ms > 0 {
            self.paused_until_ms.fetch_max(now_ms + pause_ms, Ordering::Relaxed);
        }
        let is_incomplete = image.isr.len() < image.replicas.len();
        if is_incomplete && leader.proposal(&state.log, now_ms, NEVER_MS, &links.draining.load()).is_some() {
            links.controller.add(self.id);
        }
        self.commit(&mut state, role, subscribers);
        Some(found)
    }

    /// The answer to a follower, with the records that were read for it. `None` if this broker was deposed meanwhile: its high
    /// watermark is that of another leader's log then.
    pub fn found(&self, to: &Fetch, batches: Bytes) -> Option<Found> {
        let state = self.state();
        (state.log.leading() == Some(to.leader_epoch)).then(|| Found::records(to, batches, &state.log))
    }

    /// Whether there are records for followers from `offset` on.
    pub fn has_beyond(&self, offset: Offset) -> bool {
        self.state().log.sealed_end() > offset
    }

    /// The high watermark and the start of the log, for followers, if this broker leads in this epoch.
    pub fn bounds(&self, epoch: LeaderEpoch) -> Option<(Offset, Offset)> {
        let state = self.state();
        (state.log.leading() == Some(epoch)).then(|| (state.log.high_watermark(), state.log.log_start()))
    }

    /// The in-sync replicas that this broker wants as the leader. `epoch_of` is for those that have not asked it yet.
    pub fn isr_change(
        &self,
        now_ms: i64,
        lag_max_ms: i64,
        epoch_of: impl Fn(BrokerId) -> BrokerEpoch,
    ) -> Option<(IsrProposal, IsrChange)> {
        let mut assignment = self.assignment();
        let Assignment { links, role, subscribers, .. } = assignment.as_mut()?;
        let Role::Leader { leader, followers } = role else { return None };
        let mut state = self.state();
        let proposal = leader.proposal(&state.log, now_ms, lag_max_ms, &links.draining.load())?;
        let epoch_of = |id: &BrokerId| followers.get(id).copied().unwrap_or_else(|| epoch_of(*id));
        let change = IsrChange {
            partition: self.id,
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            isr: proposal.isr.iter().map(|id| (*id, epoch_of(id))).collect(),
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

    /// A `Truncate` entry is durable. The segment writer calls this, so that no segment is written at the same time. Returns
    /// whether the log was cut.
    pub(super) fn truncate(&self, LoggedRun { item, position, bytes }: LoggedRun) -> bool {
        match self.change(|state| state.durable(&item, position, bytes, answer)) {
            Ok(effect) => effect == Effect::Truncated,
            Err(e) => {
                tracing::error!(partition = self.name(), "internal error: the log cannot be truncated: {e}");
                false
            }
        }
    }

    /// Cuts the segments where the log ends.
    pub(super) fn cut_segments(&self) -> io::Result<()> {
        let mut on_disk = self.on_disk();
        let (end, producers) = {
            let state = self.state();
            let end = state.log.log_end();
            (end, state.log.producers_at(end))
        };
        on_disk.segments.cut(end)?;
        if on_disk.producers.end_offset() > end {
            on_disk.producers = producers;
        }
        on_disk.cleaned_to = on_disk.cleaned_to.min(end);
        Ok(())
    }

    /// A checkpoint with this [`truncated_at`](chronik_core::log::PartitionLog::truncated_at) is durable. It may complete a
    /// truncation.
    pub(super) fn checkpointed(&self, truncated_at: chronik_core::ids::WalPosition) -> io::Result<()> {
        let is_complete = {
            let state = self.state();
            state.log.is_truncating() && state.log.truncated_at() == truncated_at
        };
        if !is_complete {
            return Ok(());
        }
        // Files with the same names may be created from here on.
        self.on_disk().segments.remove_cut()?;
        self.state().checkpointed(truncated_at);
        let mut assignment = self.assignment();
        if let Some(assignment) = assignment.as_mut() {
            self.take_role(assignment);
        }
        Ok(())
    }
}

fn is_flushed(state: &State) -> bool {
    state.log.durable_end() == state.log.log_end()
}

#[cfg(test)]
mod tests {
    use chronik_core::ids::PartitionEpoch;
    use chronik_core::record_batch::BatchBuilder;

    use super::super::testing::TestStorage;
    use super::*;

    const LEADER: BrokerId = BrokerId(2);

    fn values(storage: &TestStorage, partition: &Partition) -> Vec<String> {
        let (reader, mut values) = (storage.reader(partition.id), Vec::new());
        while (values.len() as Offset) < partition.high_watermark() {
            let read = reader.read(values.len() as Offset, partition.high_watermark(), 1 << 20, true);
            let read = storage.runtime.block_on(read).unwrap();
            let batches = chronik_client::batches(read.pieces.concat().into());
            let records = batches.flat_map(|batch| batch.unwrap().records().unwrap());
            values.extend(records.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()));
        }
        values
    }

    fn batch(offset: Offset, epoch: LeaderEpoch, value: &str) -> Bytes {
        BatchBuilder::new().at(offset, epoch).record(0, None, Some(value.as_bytes())).build().into()
    }

    /// Trap: what is not committed has to leave the log that all partitions share.
    #[test]
    fn trap_a_partition_without_its_replicas_does_not_fill_the_log() {
        let mut storage = TestStorage::new();
        let (stuck, other) = (storage.create_topic("stuck"), storage.create_topic("other"));
        storage.set_commit_limit(stuck, 0);
        let partition = storage.partition(stuck).unwrap();
        let value = "x".repeat(30_000);
        let log_bytes: u64 = 4 * storage.wal_file_bytes()[0];
        let mut written = 0;
        while written < 2 * log_bytes {
            storage.append(&partition, &batch(0, LeaderEpoch(0), &value)).unwrap();
            storage.settle();
            written += value.len() as u64;
        }
        let end = partition.state().log.durable_end();
        assert_eq!((partition.high_watermark(), end), (0, written as Offset / 30_000));
        let partition = storage.partition(other).unwrap();
        storage.append(&partition, &batch(0, LeaderEpoch(0), "a")).unwrap();
        storage.settle();
        assert_eq!(values(&storage, &partition), ["a"]);
        storage.set_commit_limit(stuck, end);
        let partition = storage.partition(stuck).unwrap();
        assert_eq!(values(&storage, &partition).len() as Offset, end, "nothing is lost");
    }

    /// This broker follows another one from now on.
    fn follow(partition: &Partition) -> PartitionImage {
        let image = PartitionImage {
            reassignment: None,
            replicas: vec![BrokerId(1), LEADER],
            isr: vec![LEADER],
            elr: Vec::new(),
            leader: LEADER,
            leader_epoch: LeaderEpoch(partition.state().log.epoch().0 + 1),
            partition_epoch: PartitionEpoch(9),
            unclean_epoch: None,
        };
        partition.decided(&Arc::new(Links::new(BrokerId(1))), &image, 1);
        image
    }

    #[test]
    fn a_replica_that_moves_away_and_back_has_only_its_new_records_after_any_crash() {
        for crash_at in 0..4 {
            let mut storage = TestStorage::new();
            let id = storage.create_topic("t");
            let step = |storage: &mut TestStorage, number| {
                storage.settle();
                if number == crash_at {
                    let durable = storage.delivered();
                    storage.crash(Default::default(), durable);
                    storage.settle();
                }
                storage.partition(id).unwrap()
            };
            // A deleted segment whose file waits for its delay, and records that are only in the WAL.
            storage.configure(id, |config| config.file_delete_delay_ms = 3_600_000);
            let partition = storage.partition(id).unwrap();
            storage.append(&partition, &batch(0, LeaderEpoch(0), "old")).unwrap();
            storage.settle();
            storage.checkpoint(true).unwrap();
            partition.delete_before(1).unwrap();
            storage.append(&partition, &batch(0, LeaderEpoch(0), "old")).unwrap();
            storage.settle();
            storage.checkpoint(false).unwrap();

            storage.move_to(id, &[LEADER]);
            step(&mut storage, 0);
            storage.checkpoint(false).unwrap();
            assert_eq!(storage.files(), Vec::<std::path::PathBuf>::new(), "crash at {crash_at}");
            step(&mut storage, 1);
            let epoch = storage.move_to(id, &[LEADER, BrokerId(1)]);
            let partition = step(&mut storage, 2);
            let to = partition.next_fetch(LEADER, true).unwrap();
            let found = Found::Records { batches: batch(0, epoch, "new"), high_watermark: 1, log_start: 0 };
            partition.fetch_answered(Answer { to, found }).unwrap();
            let partition = step(&mut storage, 3);
            storage.move_to(id, &[BrokerId(1)]);
            assert_eq!(values(&storage, &partition), ["new"], "crash at {crash_at}");
        }
    }

    /// Otherwise, two brokers could wait for each other.
    #[test]
    fn records_for_other_brokers_do_not_wait_behind_producers() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let partition = storage.partition(id).unwrap();
        let epoch = follow(&partition).leader_epoch;
        partition.disk.queue.force(u64::MAX / 2, u64::MAX / 2);
        assert!(partition.room_now(&partition.settings().profile, 1, 1).is_none(), "producers have to wait");
        let to = partition.next_fetch(LEADER, true).unwrap();
        let found = Found::Records { batches: batch(0, epoch, "a"), high_watermark: 9, log_start: 0 };
        assert_eq!(partition.fetch_answered(Answer { to, found }), Ok(Appended::Records));
        storage.settle();
        assert_eq!(partition.next_fetch(LEADER, true).map(|next| next.flushed), Some(1));
    }

    #[test]
    fn a_replica_is_behind_until_it_has_all_that_is_committed() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let partition = storage.partition(id).unwrap();
        let epoch = follow(&partition).leader_epoch;
        for (offset, taken) in
            [(0, Appended::Records), (1, Appended::Records), (2, Appended::NothingToWaitFor)]
        {
            assert_eq!(partition.is_behind(), Some((LEADER, false)));
            let to = partition.next_fetch(LEADER, true).unwrap();
            let batches = batch(offset, epoch, "a");
            let found = Found::Records { batches, high_watermark: 3, log_start: 0 };
            assert_eq!(partition.fetch_answered(Answer { to, found }), Ok(taken));
            storage.settle();
        }
        assert_eq!((partition.is_behind(), partition.next_fetch(LEADER, true)), (None, None));
        assert_eq!(partition.next_fetch(LEADER, false).map(|next| next.flushed), Some(3));
    }

    #[test]
    fn a_damaged_replica_is_replaced_by_its_leaders_records() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        storage.add_replica(id);
        let partition = storage.partition(id).unwrap();
        for value in ["a", "b", "c"] {
            storage.append(&partition, &batch(0, LeaderEpoch(0), value)).unwrap();
            storage.settle();
        }
        storage.checkpoint(true).unwrap();
        drop(partition);
        storage.damage_segment();
        storage.restart();
        let partition = storage.partition(id).unwrap();
        assert!(!partition.is_open() && !storage.reader(id).is_whole());
        assert_eq!(storage.damaged(), [id]);
        let epoch = follow(&partition).leader_epoch;
        let to = partition.next_fetch(LEADER, true).unwrap();
        assert_eq!((to.from, to.flushed), (0, -1));
        let found = |batches| Found::Records { batches, high_watermark: 1, log_start: 0 };
        let answer = Answer { to, found: found(batch(0, epoch, "whole")) };
        assert_eq!(partition.fetch_answered(answer), Ok(Appended::Mismatch));
        storage.settle();
        storage.checkpoint(false).unwrap();
        assert!(partition.is_open() && storage.reader(id).is_whole());
        assert_eq!(storage.damaged(), []);
        let to = partition.next_fetch(LEADER, true).unwrap();
        let answer = Answer { to, found: found(batch(0, epoch, "whole")) };
        assert_eq!(partition.fetch_answered(answer), Ok(Appended::NothingToWaitFor));
        storage.settle();
        drop(partition);
        for _ in 0..2 {
            let partition = storage.partition(id).unwrap();
            assert_eq!(values(&storage, &partition), ["whole"]);
            drop(partition);
            storage.restart();
        }
    }

    /// The records that it lacks may be in the middle of a segment, or fill whole ones, whose names are used again.
    #[test]
    fn a_follower_replaces_what_its_leader_does_not_have() {
        for segment_bytes in [1 << 30, 1] {
            let mut storage = TestStorage::new();
            let id = storage.create_topic("t");
            storage.configure(id, |config| config.segment_bytes = segment_bytes);
            storage.set_commit_limit(id, 0);
            let partition = storage.partition(id).unwrap();
            for value in ["a", "b", "c", "d", "e"] {
                storage.append(&partition, &batch(0, LeaderEpoch(0), value)).unwrap();
                storage.settle();
                storage.checkpoint(true).unwrap();
            }
            let own = partition.state().log.epoch();
            let image = follow(&partition);
            let to = partition.next_fetch(LEADER, true).unwrap();
            assert_eq!((to.from, to.flushed, to.last_epoch), (5, 5, Some(own)));
            let found = Found::Diverges { epoch: own, end: 2 };
            assert_eq!(partition.fetch_answered(Answer { to, found }), Ok(Appended::Mismatch));
            storage.settle();
            assert_eq!(partition.next_fetch(LEADER, true), None, "no checkpoint says so yet");
            storage.checkpoint(false).unwrap();

            let to = partition.next_fetch(LEADER, true).unwrap();
            assert_eq!(to.from, 2);
            let batches = batch(2, image.leader_epoch, "new");
            let found = Found::Records { batches, high_watermark: 3, log_start: 0 };
            assert_eq!(
                partition.fetch_answered(Answer { to, found }),
                Ok(Appended::NothingToWaitFor),
                "it has caught up"
            );
            storage.settle();
            assert_eq!(values(&storage, &partition), ["a", "b", "new"]);
            storage.checkpoint(true).unwrap();
            drop(partition);
            storage.restart();
            let partition = storage.partition(id).unwrap();
            assert_eq!(values(&storage, &partition), ["a", "b", "new"], "segments of {segment_bytes} bytes");
        }
    }
}
