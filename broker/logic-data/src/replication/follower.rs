//! A follower of a partition.
//!
//! ```text
//!               the leader's records: append
//!                      ┌────┐
//!                      │    v
//! new leader epoch ─> Fetching ─── the logs differ ───> Truncating
//!                      ^                                    │
//!                      └──── the log is cut, and a ─────────┘
//!                            checkpoint says so
//! ```
//!
//! The log is compared with the leader's before anything else in a response is used, especially the high watermark. The
//! truncation point is found by leader epochs, never by the high watermark, which a follower learns late: it may be
//! behind what the leader has acknowledged (KIP-101).
//!
//! A log that is [incomplete](PartitionLog::is_incomplete) is replaced as soon as a leader has answered, since gaps
//! cannot be found by epochs. Such a replica fetches only once it can no longer be elected. Its old files are kept until
//! they have been compared with the new log, since the leader may be damaged, too.

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use thiserror::Error;

use super::{Answer, Fetch, FetchResult, RestartReason};
use crate::log::{PartitionLog, SnapshotError, StartState};
use crate::metadata::PartitionImage;
use crate::simulated_bug;

/// See the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    epoch: LeaderEpoch,
    /// In the state `Truncating`, the future end of the log.
    truncating_to: Option<Offset>,
    /// Whether this replica is in the ISR or the ELR.
    is_candidate: bool,
    unclean_epoch: Option<LeaderEpoch>,
    /// Whether this replica is [uncompared](crate::metadata::Crashes::uncompared).
    is_uncompared: bool,
    /// The records from this offset on are saved elsewhere, so they may be removed although they may have been acknowledged.
    pub saved_from: Option<Offset>,
    /// [`Fetch::is_full`]
    pub is_full: bool,
}

/// What to do with the leader's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Append the batches ([`PartitionLog::replicate`]), then take over the high watermark
    /// ([`PartitionLog::set_commit_limit`]) and the start of the log.
    Append,
    /// Write a `Truncate` entry with this offset and the leader's epoch to the WAL.
    Truncate(Offset),
    /// The response belongs to an outdated request.
    Ignore,
}

/// Why a replica cannot follow its leader. It keeps its records until an administrator decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FollowError {
    /// Invariant 7. This only happens after data loss, or an unclean election that is not recorded.
    #[error(
        "the leader lacks committed records: its log ends at offset {end}, but everything below {high_watermark} was committed"
    )]
    LostRecords { end: Offset, high_watermark: Offset },
    /// The high watermark here is only a lower bound of what was committed.
    #[error(
        "after an unclean election, the leader lacks the offsets {end} to {last}, which may have been acknowledged"
    )]
    UncleanElection { end: Offset, last: Offset },
    /// The replica sets the records aside, and then follows without an administrator.
    #[error(
        "the leader was elected without a comparison with this replica, and lacks the offsets from {end} on"
    )]
    Uncompared { end: Offset },
    #[error("cannot read the producer state and leader epochs that the leader has sent: {0}")]
    State(#[from] SnapshotError),
}

impl Follower {
    /// The broker `id` follows the leader of this partition, as its log does ([`PartitionLog::follow`]).
    pub fn new(id: BrokerId, partition: &PartitionImage) -> Follower {
        Follower {
            epoch: partition.leader_epoch,
            truncating_to: None,
            is_candidate: partition.is_candidate(id),
            unclean_epoch: partition.unclean_epoch,
            is_uncompared: partition.crashes.uncompared.contains_key(&id),
            saved_from: None,
            is_full: false,
        }
    }

    /// The controller has changed the partition within the same leader epoch.
    pub fn decided(&mut self, id: BrokerId, partition: &PartitionImage) {
        self.is_candidate = partition.is_candidate(id);
        self.is_uncompared = partition.crashes.uncompared.contains_key(&id);
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The request to send now; the same one again if there was no response. `None` while truncating, or waiting for
    /// the controller.
    pub fn next(&mut self, log: &PartitionLog) -> Option<Fetch> {
        let is_cut = self.truncating_to.is_none_or(|end| end == log.log_end() && !log.is_incomplete());
        if !is_cut || log.awaits_replacement() || log.is_truncating() {
            return None;
        }
        self.truncating_to = None;

        let fetch = Fetch { leader_epoch: self.epoch, is_full: self.is_full, ..Fetch::default() };
        if log.is_incomplete() {
            let may_count = self.is_candidate || log.is_withdrawn_in(self.epoch);
            // `flushed: -1` keeps the replica out of the ISR, even if the leader's log is empty.
            return (!may_count).then_some(Fetch { flushed: -1, ..fetch });
        }

        let mut flushed = log.durable_end();
        simulated_bug!(UnflushedEndsCounted => flushed = log.log_end());
        Some(Fetch {
            from: log.log_end(),
            last_epoch: log.last_epoch(),
            flushed,
            log_start: log.log_start(),
            high_watermark: log.high_watermark(),
            copy_of: log.copy_of(),
            ..fetch
        })
    }

    /// Decides what to do with the leader's response. If the log is to be replaced, it is prepared for that.
    ///
    /// # Errors
    /// See [`FollowError`]: the partition must not be served here any more.
    pub fn answered(
        &mut self,
        answer: &Answer,
        log: &mut PartitionLog,
        now_ms: i64,
    ) -> Result<Step, FollowError> {
        let is_current = self.next(log).is_some_and(|now| asks_for_the_same(&answer.to, &now));
        if !is_current {
            return Ok(Step::Ignore);
        }

        match &answer.found {
            // `Deleted` means that this log cannot be continued, and is replaced by an empty one that starts at `begins`.
            FetchResult::Deleted { begins, restart } => {
                if let RestartReason::Unproven { known_from } = restart.why {
                    self.check_cut(known_from, log)?;
                }
                self.replace(log, *begins, &restart.state, now_ms)
            }
            // An incomplete log may lack committed records, so it is never continued, whatever the response says.
            _ if log.is_incomplete() => self.replace(log, 0, &StartState::default(), now_ms),
            FetchResult::Records { high_watermark, held_from, .. } => {
                simulated_bug!(TruncatedByHighWatermark
                    if log.last_epoch() < Some(self.epoch) && log.high_watermark() < log.log_end()
                    => return Ok(self.truncate(log.high_watermark())));
                // Compaction keeps tombstones and markers from `held_from` on, since not all replicas have them. The leader
                // sends this offset only if it is below the high watermark.
                log.set_held_from(held_from.unwrap_or(*high_watermark));
                Ok(Step::Append)
            }
            FetchResult::Diverges { epoch, end } => {
                // The logs can be the same only as far as both have this epoch. `check_cut` fails if the records after that,
                // which are to be truncated, may have been committed.
                let own = log.leader_epochs().end_offset_for(*epoch, log.log_end());
                let end = own.map_or(log.log_end(), |(_, own_end)| own_end).min(*end);
                self.check_cut(end, log)?;
                assert!(
                    (log.high_watermark()..=log.log_end()).contains(&end),
                    "a truncation must be within the uncommitted records (invariant 7)"
                );
                Ok(self.truncate(end))
            }
        }
    }

    /// Begins to replace the log by an empty one that starts at `offset`.
    fn replace(
        &mut self,
        log: &mut PartitionLog,
        offset: Offset,
        state: &StartState,
        now_ms: i64,
    ) -> Result<Step, FollowError> {
        log.replace_at(offset, state, now_ms)?;
        Ok(self.truncate(offset))
    }

    fn truncate(&mut self, end: Offset) -> Step {
        self.truncating_to = Some(end);
        Step::Truncate(end)
    }

    /// Checks that the records from `end` on, which the leader lacks, were never committed.
    fn check_cut(&self, end: Offset, log: &PartitionLog) -> Result<(), FollowError> {
        let high_watermark = log.high_watermark();
        let last = log.log_end() - 1;
        let is_saved = self.saved_from.is_some_and(|saved_from| saved_from <= end);
        if end <= last && !is_saved && log.leader_epochs().epoch_for(end) < self.unclean_epoch {
            return Err(FollowError::UncleanElection { end, last });
        }
        if end <= last && !is_saved && self.is_uncompared {
            return Err(FollowError::Uncompared { end });
        }
        if end < high_watermark {
            return Err(FollowError::LostRecords { end, high_watermark });
        }
        Ok(())
    }
}

/// Whether a response to the request `sent` also answers the one that the follower would send `now`. The log may have been
/// flushed further meanwhile, and old records deleted, but its end must not have changed.
fn asks_for_the_same(sent: &Fetch, now: &Fetch) -> bool {
    let is_incomplete = |fetch: &Fetch| fetch.flushed < 0;
    let has_same_end = sent.leader_epoch == now.leader_epoch
        && sent.from == now.from
        && sent.last_epoch == now.last_epoch
        && is_incomplete(sent) == is_incomplete(now);
    let is_same_copy = now.copy_of.is_none_or(|id| sent.copy_of == Some(id));
    has_same_end && is_same_copy
}
