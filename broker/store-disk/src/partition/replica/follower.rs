//! The follower's side of replication: builds fetch requests, and applies the leader's answers to the log.
//!
//! A log is *incomplete* if it may lack committed records. To *set aside* records is to save them in `set-aside/` before they
//! are removed. A *fenced* partition is not served by this broker. An *early acknowledgement* is a response that a producer gets
//! before its records are committed.

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{BrokerId, Offset};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_logic_data::flow::bypass::AwaitedBy;
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::log::{Closed, RETRY_WINDOW_MS, Until};
use chronik_logic_data::metadata::PartitionImage;
use chronik_logic_data::replication::{Answer, Fetch, FetchResult, FollowError, RestartReason, Step, Window};
use chronik_logic_data::simulated_bug;
use chronik_logic_data::wal::format::EntryKind;

use super::{Assignment, Role, answer, notify};
use crate::partition::append::Source;
use crate::partition::disk::free_space;
use crate::partition::waiting::Confirmation;
use crate::partition::{Partition, State};

/// A replica that is behind fetches no more while so many of its entries are not flushed.
const UNFLUSHED_ENTRIES_MAX: usize = 8;

/// What a follower did with its leader's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// Records are being written. The partition is queued for its fetcher when they are flushed.
    Records,
    /// There were no records to wait for, or this replica has caught up.
    NothingToWaitFor,
    /// The answer does not continue this log. The follower fetches again when the partition is queued.
    Mismatch,
}

/// Why a follower does not append what its leader has sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendRefused {
    #[error("{}", free_space::REFUSED)]
    NoSpace,
    #[error(transparent)]
    Invalid(#[from] chronik_logic_data::log::ReplicationError),
}

/// Whether an answer still has the records that the leader has sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Records {
    AsSent,
    /// The disk has no space for them.
    Dropped,
}

/// What an answer has brought.
#[derive(Default)]
struct Received {
    has_records: bool,
    leader_high_watermark: Offset,
}

/// What a replica does as a follower. Each method checks itself whether it follows.
#[derive(Clone, Copy)]
pub struct Following<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

/// The task that fetches for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchedBy {
    /// For replicas that keep up with their leader.
    Following,
    /// For replicas that are behind: see [`Following::is_behind`].
    CatchingUp,
}

impl Following<'_> {
    /// The next fetch request, if this replica follows `leader`, and `task` is the one that fetches for it. `None` during a
    /// truncation, or while a replica that is behind has much to flush: the partition is queued for its fetcher afterwards.
    pub fn next_fetch(self, leader: BrokerId, task: FetchedBy) -> Option<Fetch> {
        let behind = task == FetchedBy::CatchingUp;
        let mut assignment = self.partition.assignment();
        let Assignment { image, role: Role::Follower { follower, is_behind }, .. } = assignment.as_mut()?
        else {
            return None;
        };
        let state = self.partition.state();
        let is_ready = (image.leader, *is_behind) == (leader, behind) && state.can_follow();
        // The flush of a log that is to be replaced may wait for the WAL files that this log holds.
        if is_ready
            && (!behind || state.unflushed_entries() < UNFLUSHED_ENTRIES_MAX || state.log.is_incomplete())
        {
            follower.next(&state.log)
        } else {
            None
        }
    }

    /// Whether everything below `end` is flushed, or does not exist any more.
    pub fn has_flushed(self, end: Offset) -> bool {
        let state = self.partition.state();
        state.closed().is_some() || state.log.durable_end() >= end.min(state.log.log_end())
    }

    /// Resolves when all records so far are flushed, or the replica has another role. `None` if they are flushed already.
    pub fn until_flushed(self) -> Option<Confirmation> {
        let mut state = self.partition.state();
        let last_offset = state.log.log_end() - 1;
        (!state.has_reached(last_offset, Until::Durable)).then(|| {
            let (waiter, flushed) = Confirmation::begin(false);
            state.wait(last_offset, Until::Durable, waiter);
            flushed
        })
    }

    /// What the brake has to count for an answer: its records, unless they are going to bypass the write-ahead log.
    pub fn braked_bytes(self, answer: &Answer, task: FetchedBy) -> usize {
        let awaited_by = match task {
            FetchedBy::Following => self.partition.bypass().producers(),
            FetchedBy::CatchingUp => AwaitedBy::Nobody,
        };
        let bytes = answer.record_bytes();
        if self.partition.disk.is_bypassed(bytes as u64, || awaited_by) { 0 } else { bytes }
    }

    /// How many bytes a follower takes beyond its window before it has flushed them, so that its disk delays no early
    /// acknowledgement.
    pub fn unflushed_bytes_max(self) -> usize {
        let settings = self.partition.settings();
        let profile = &settings.topic.wal_profile;
        let bytes = settings.profile.slack_bytes().min(profile.max_queue_bytes).min(Window::BYTES_MAX as u64);
        if profile.ack.is_early() { bytes as usize } else { 0 }
    }

    /// For a replica that is behind: its leader, and whether the partition has too few replicas in sync.
    pub fn is_behind(self) -> Option<(BrokerId, bool)> {
        let assignment = self.partition.assignment();
        let Assignment { image, min_in_sync, role: Role::Follower { is_behind: true, .. }, .. } =
            assignment.as_ref()?
        else {
            return None;
        };
        Some((image.leader, image.isr.len() < *min_in_sync))
    }

    /// Applies the leader's answer to a fetch request.
    ///
    /// # Errors
    /// The reason why this replica cannot continue at the moment.
    pub fn fetch_answered(self, mut answer: Answer) -> Result<Appended, AppendRefused> {
        if let FetchResult::Records { batches, .. } = &mut answer.found
            && !batches.is_empty()
            && !self.has_space_for(batches)
        {
            // A later start of the log still applies, and may free the space.
            batches.clear();
            return self.apply_answer(answer, Records::Dropped).and(Err(AppendRefused::NoSpace));
        }
        self.apply_answer(answer, Records::AsSent)
    }

    /// Whether a follower takes these records. If its disk is full, it tells the leader, which continues without it or refuses
    /// producers. Until then, and if `min.insync.replicas` depends on it, it uses the disk reserve. Markers, like
    /// the records of internal topics, need no free space: the write-ahead log is preallocated.
    fn has_space_for(self, batches: &[u8]) -> bool {
        let bytes = batches.len() as u64;
        // Without a lock, since it may ask the file system.
        if self.partition.disk.space.admits(bytes) {
            return true;
        }

        let mut assignment = self.partition.assignment();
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
        if INTERNAL_TOPICS.contains(&&*self.partition.topic) {
            return is_in_sync && !self.partition.disk.is_exhausted()
                || self.partition.disk.space.admits_from_reserve(bytes);
        }

        if !std::mem::replace(&mut follower.is_full, true) {
            notify(subscribers, self.partition.id);
        }

        let are_markers =
            || Batches::new(batches, Crc::Skip).flatten().all(|(header, _)| header.is_control());
        (is_in_sync || image.isr.len() < *min_in_sync)
            && (are_markers() || self.partition.disk.space.admits_from_reserve(bytes))
    }

    /// Tells the leader if this replica has space again. To be called regularly.
    pub fn check_space(self) {
        if let Some(Assignment { role: Role::Follower { follower, .. }, subscribers, .. }) =
            self.partition.assignment().as_mut()
            && follower.is_full
            && !self.partition.disk.space.has_refused()
        {
            follower.is_full = false;
            notify(subscribers, self.partition.id);
        }
    }

    /// Appends the answer's records if it continues this log. Otherwise the log has to be truncated, or, if that would lose
    /// committed records, set aside or fenced.
    ///
    /// In all cases but an append, the result is `Mismatch`.
    fn apply_answer(self, answer: Answer, records: Records) -> Result<Appended, AppendRefused> {
        let partition = self.partition;
        let mut assignment_guard = partition.assignment();
        let Some(assignment) = assignment_guard.as_mut() else { return Ok(Appended::Mismatch) };
        let Assignment { queues, image, role, matched_in, subscribers, .. } = &mut *assignment;
        let Role::Follower { follower, is_behind } = role else { return Ok(Appended::Mismatch) };
        let mut state = partition.state();

        match follower.answered(&answer, &mut state.log, now_ms()) {
            Ok(Step::Ignore) => Ok(Appended::Mismatch),
            Ok(Step::Truncate(end)) => {
                self.log_truncation(&state, &answer.found, end, image.leader);
                // The WAL entry has only the new end of the log: 0 records, and an empty body.
                partition.appender().submit(EntryKind::Truncate, end..end, follower.epoch(), 0, Bytes::new());
                Ok(Appended::Mismatch)
            }
            Ok(Step::Append) => {
                *matched_in = Some(image.leader_epoch);
                let source = if *is_behind { Source::CatchUp } else { Source::Leader };
                let Received { has_records, leader_high_watermark } =
                    self.replicate(&mut state, answer.found, source)?;

                // `is_behind` means outside the ISR and not caught up yet. An answer whose records were dropped for lack of
                // disk space is empty, too, but does not show that this replica has caught up.
                let has_caught_up = !has_records || state.log.log_end() >= leader_high_watermark;
                if *is_behind && records == Records::AsSent && has_caught_up {
                    // From here on, it fetches like an in-sync replica, and may join the ISR.
                    *is_behind = false;
                    *subscribers = vec![queues.leader(image.leader)];
                    notify(subscribers, partition.id);
                    return Ok(Appended::NothingToWaitFor);
                }

                // For early acknowledgements, the leader needs to know of the records before they are flushed.
                let mut reports_receipt = has_records && !*is_behind && !image.early_acks.is_none();
                simulated_bug!(UnflushedEndsCounted => reports_receipt = true);
                if reports_receipt {
                    notify(subscribers, partition.id);
                }
                Ok(if has_records { Appended::Records } else { Appended::NothingToWaitFor })
            }
            Err(why @ (FollowError::UncleanElection { end, .. } | FollowError::Uncompared { end }))
                if self.may_set_aside(why, image) =>
            {
                assignment.begin_set_aside(partition.id, end);
                Ok(Appended::Mismatch)
            }
            Err(why) => {
                // The log cannot follow this leader, so the partition is fenced. It is queued in case this replica has to ask
                // the controller to exclude it from the ISR and from elections.
                queues.controller.add(partition.id);
                drop(state);
                drop(assignment_guard);
                self.fence(&why);
                Ok(Appended::Mismatch)
            }
        }
    }

    /// Whether the records that the leader lacks may be removed without an administrator, once they are saved.
    fn may_set_aside(self, why: FollowError, image: &PartitionImage) -> bool {
        if matches!(why, FollowError::Uncompared { .. }) {
            return true;
        }
        self.partition.settings().topic.unclean_election || image.is_loss_accepted
    }

    /// No lock may be held.
    fn fence(self, why: &FollowError) {
        tracing::error!(
            partition = self.partition.name(),
            "this replica is fenced and keeps its records: {why}. To set them aside and resynchronize it from the leader, \
             run `chronik cluster recopy`"
        );
        self.partition.close(Closed::Fenced(why.to_string()));
    }

    fn log_truncation(self, state: &State, found: &FetchResult, end: Offset, leader: BrokerId) {
        let partition = self.partition.name();
        let log_end = state.log.log_end();

        let why = match found {
            FetchResult::Deleted { restart, .. } => restart.why,
            _ if state.log.is_incomplete() => RestartReason::Incomplete,
            FetchResult::Records { .. } | FetchResult::Diverges { .. } => {
                return tracing::info!(
                    partition,
                    "truncating the log from offset {log_end} to {end} to match the leader"
                );
            }
        };

        match why {
            RestartReason::Incomplete => {
                tracing::warn!(
                    partition,
                    "resynchronizing this replica from broker {leader}, because it may lack committed records"
                );
            }
            _ if log_end == 0 => tracing::debug!(partition, "this replica begins at offset {end}"),
            _ => {
                tracing::info!(partition, "resynchronizing this replica from broker {leader}, because {why}")
            }
        }
    }

    /// Appends what the leader has sent, and follows its high watermark and the start of its log.
    fn replicate(
        self,
        state: &mut State,
        found: FetchResult,
        source: Source,
    ) -> Result<Received, AppendRefused> {
        let FetchResult::Records { batches, high_watermark, log_start, .. } = found else {
            return Ok(Received::default());
        };

        let written_ms = if source == Source::CatchUp { written_in_the_past_ms(&batches) } else { now_ms() };
        let entries = state.replicate(&batches, written_ms)?;
        self.partition.appender().submit_all(&batches, &entries, source);
        if state.set_commit_limit(high_watermark, answer) {
            self.partition.listeners.wake();
        }

        let log_start = log_start.min(state.log.high_watermark());
        // An error means that the partition was closed.
        let _ = self.partition.deleter().begin_deletion(state, log_start);
        Ok(Received { has_records: !entries.is_empty(), leader_high_watermark: high_watermark })
    }
}

/// When the producers of batches that a replica copies from the leader's history count as having written them.
///
/// If all of them counted as recent, they would fill the budget, and the broker would refuse new producers. But clients choose the
/// timestamps, so an old one makes a producer only just old enough to be forgotten when its memory is needed.
fn written_in_the_past_ms(batches: &[u8]) -> i64 {
    let now_ms = now_ms();
    let timestamps = Batches::new(batches, Crc::Skip).flatten().map(|(header, _)| header.max_timestamp);
    timestamps.max().map_or(now_ms, |newest_ms| newest_ms.clamp(now_ms - RETRY_WINDOW_MS, now_ms))
}
