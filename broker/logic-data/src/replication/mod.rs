//! Replication of a partition: the messages between leader and followers, and the state machines of both.
//!
//! A follower asks the leader for the records after its own ([`Fetch`]), and says in the same request up to where it has
//! flushed its log. Only that moves the high watermark at the leader ([`leader`]). The
//! [`Answer`] has the next records, or says where the two logs differ ([`follower`]). The records may be on their way to the
//! leader's disk, too, so that all replicas flush at the same time.
//!
//! A [`Restart`] is about a follower's log, not its process: the log is replaced by an empty one. The *tier* is the object store
//! to which leaders upload their logs.

mod ack_rule;
mod credit;
mod fetcher;
pub mod follower;
pub mod leader;
pub mod order;
mod repair;
#[cfg(test)]
mod tests;
mod throttle;
mod window;

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc};
pub use credit::Credit;
pub use fetcher::{FETCHERS_MAX, Fetcher};
pub use follower::{FollowError, Follower, Step};
pub use leader::{IsrProposal, Leader};
pub use repair::{RepairAnswer, RepairRequest, SourceLog};
use serde::{Deserialize, Serialize};
pub use throttle::{Throttle, Throttles};
pub use window::Window;

use crate::log::{PartitionLog, StartState};
use crate::simulated_bug;

/// A follower's request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The epoch of the leader that it follows.
    pub leader_epoch: LeaderEpoch,
    /// The end of the follower's log, flushed or not.
    pub from: Offset,
    /// The epoch of its last record; `None` without records.
    pub last_epoch: Option<LeaderEpoch>,
    /// The end of the follower's flushed log; -1 if the log is incomplete.
    pub flushed: Offset,
    /// The follower's log start offset.
    pub log_start: Offset,
    /// The follower's high watermark.
    pub high_watermark: Offset,
    /// [`PartitionLog::copy_of`]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<u64>,
    /// Whether the follower's disk had no space for the last records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
}

impl Fetch {
    /// Whether the follower may lack committed records. It then sends -1 as its flushed end.
    fn has_incomplete_log(&self) -> bool {
        self.flushed < 0
    }

    /// The offset at which the leader's known epochs begin, if the follower's last epoch is too old to compare the two logs.
    fn unproven_from(&self, log: &PartitionLog) -> Option<Offset> {
        log.leader_epochs().forgotten_until(self.last_epoch?)
    }
}

/// The leader's response. Messages may be lost, delayed and reordered, so it includes the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub to: Fetch,
    pub found: FetchResult,
}

impl Answer {
    /// The size of [`FetchResult::bytes`].
    pub fn record_bytes(&self) -> usize {
        self.found.bytes().map_or(0, Bytes::len)
    }

    /// The follower's next request, if this response has records. The leader continues from there without waiting for
    /// that request.
    pub fn next(&self) -> Option<Fetch> {
        let FetchResult::Records { batches, .. } = &self.found else { return None };
        let (last, _) = Batches::new(batches, Crc::Skip).map_while(Result::ok).last()?;
        Some(Fetch { from: last.next_offset(), last_epoch: Some(last.leader_epoch), ..self.to })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FetchResult {
    /// The follower's log is a prefix of the leader's. These are the next batches, if there are any.
    Records {
        /// Sent as raw bytes, outside of the serialized message.
        #[serde(skip)]
        batches: Bytes,
        high_watermark: Offset,
        log_start: Offset,
        /// [`PartitionLog::held_from`], if that is below the high watermark.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        held_from: Option<Offset>,
    },
    /// The leader does not have the follower's last records. `epoch` is the leader's latest epoch that is not after the
    /// follower's last one, and ends at `end` (KIP-279, KIP-320).
    Diverges { epoch: LeaderEpoch, end: Offset },
    /// The follower's log cannot be continued, and is replaced by an empty one that begins here.
    Deleted { begins: Offset, restart: Box<Restart> },
}

/// Tells a follower to resynchronize: why, and with which state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    pub why: RestartReason,
    pub state: StartState,
}

/// Why a follower's log cannot be continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RestartReason {
    #[error("this replica may lack committed records")]
    Incomplete,
    /// The follower's records from `known_from` on are not the leader's.
    #[error("the leader no longer knows the leader epoch of this replica's last record")]
    Unproven { known_from: Offset },
    #[error("the leader has deleted records that this replica lacks")]
    Deleted,
    #[error("the leader has compacted away tombstones or transaction markers that this replica lacks")]
    Compacted,
    #[error("this replica's log ends in the middle of one of the leader's batches")]
    WithinBatch,
}

impl FetchResult {
    /// The response that restarts an incomplete log at `begins`, without any state. For tests.
    pub fn restart_at(begins: Offset) -> FetchResult {
        let restart = Restart { why: RestartReason::Incomplete, state: StartState::default() };
        FetchResult::Deleted { begins, restart: Box::new(restart) }
    }

    /// The response to a follower whose log does not diverge. `batches` must be read before this call, at the offset
    /// that [`Leader::fetched`] has returned. If the log has changed since the read, the follower then learns of it.
    ///
    /// The result is `Deleted` if the follower's log cannot be continued, and has to be replaced by an empty one.
    ///
    /// `is_store_verified` says that the object store is known to belong to this cluster's metadata. Only then does a new
    /// replica begin at the tier's end. Otherwise the leader's records may be the last copies, which a reassignment would delete.
    pub fn records(to: &Fetch, batches: Bytes, log: &PartitionLog, is_store_verified: bool) -> FetchResult {
        let tiered_end = log.tiered_end().filter(|_| is_store_verified);
        let log_start = log.log_start();
        let removals = log.removals();
        // The log may start within a batch.
        let first = BatchHeader::parse(&batches).ok().map(|first| first.base_offset);
        let begins = first.unwrap_or(log_start);
        let lacks_deleted = log_start > to.from && begins > to.from;

        // The reason why the follower's log cannot be continued, if there is one.
        let why = if to.has_incomplete_log() {
            Some(RestartReason::Incomplete)
        } else if let Some(known_from) = to.unproven_from(log) {
            // The follower's last epoch is too old to compare the two logs.
            Some(RestartReason::Unproven { known_from })
        } else if lacks_deleted || (to.from == 0 && tiered_end.is_some()) {
            // The follower's next records are deleted here, or it is new and can skip what the tier has.
            Some(RestartReason::Deleted)
        } else if removals.exact_from > to.from && to.copy_of != Some(removals.id) {
            // Compaction may have removed tombstones or markers that the follower has not fetched yet. That is harmless only
            // if its log was copied from this one since the last such removal.
            Some(RestartReason::Compacted)
        } else if first.is_some_and(|first| first < to.from) {
            // The follower's log ends in the middle of one of this log's batches.
            Some(RestartReason::WithinBatch)
        } else {
            None
        };
        let Some(why) = why else {
            // `mark_starts` inserts an empty batch wherever compaction has removed the first batch of a leader epoch.
            return FetchResult::bounds(log.leader_epochs().mark_starts(batches, to.from), log);
        };

        // The follower begins again, with what this log knows about the records before that offset.
        let begins = tiered_end.unwrap_or(begins.min(log_start));
        let mut state = log.start_state(begins);
        simulated_bug!(TieredReplicaWithoutProducers if tiered_end.is_some() => state.producers.clear());
        FetchResult::Deleted { begins, restart: Box::new(Restart { why, state }) }
    }

    /// A response with these batches, and the leader's high watermark, log start and [`PartitionLog::held_from`].
    pub fn bounds(batches: Bytes, log: &PartitionLog) -> FetchResult {
        let high_watermark = log.high_watermark();
        let log_start = log.log_start();
        let held_from = Some(log.held_from()).filter(|held_from| *held_from < high_watermark);
        FetchResult::Records { batches, high_watermark, log_start, held_from }
    }

    /// The batches or the producer snapshot, which are sent as raw bytes, outside of the serialized message.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            FetchResult::Records { batches, .. } => Some(batches),
            FetchResult::Deleted { restart, .. } => Some(&restart.state.producers),
            FetchResult::Diverges { .. } => None,
        }
    }

    /// Puts the [raw bytes](Self::bytes) back into a received message.
    pub fn attach(&mut self, bytes: Bytes) {
        match self {
            FetchResult::Records { batches, .. } => *batches = bytes,
            FetchResult::Deleted { restart, .. } => restart.state.producers = bytes,
            FetchResult::Diverges { .. } => {}
        }
    }
}
