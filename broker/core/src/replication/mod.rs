//! Replication of a partition: what its leader and its followers say to each other, and what each of them concludes.
//!
//! A follower asks the leader for the records after its own ([`Fetch`]), and says in the same request up to where it has
//! flushed its log. Only that counts at the leader, which moves the high watermark accordingly ([`leader`]). The
//! [`Answer`] has the next records, or says where the two logs differ ([`follower`]). The records may be on their way to the
//! leader's disk, too, so that all replicas flush at the same time.

pub mod follower;
pub mod leader;
#[cfg(test)]
mod tests;
mod throttle;

pub use follower::{Follower, LostRecords, Step};
pub use leader::{IsrProposal, Leader};
pub use throttle::{Throttle, Throttles};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{LeaderEpoch, Offset};
use crate::log::PartitionLog;
use crate::record_batch::{BatchHeader, Batches, Crc};

/// A follower's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The epoch of the leader that it follows.
    pub leader_epoch: LeaderEpoch,
    /// The end of the follower's log, flushed or not.
    pub from: Offset,
    /// The epoch of its last record; `None` without records.
    pub last_epoch: Option<LeaderEpoch>,
    /// The end of what it has flushed.
    pub flushed: Offset,
    /// Its first offset: followers apply retention by themselves.
    pub log_start: Offset,
}

/// The leader's answer. Messages may be lost, delayed and reordered, so it says what it answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub to: Fetch,
    pub found: Found,
}

impl Answer {
    /// The size of the records.
    pub fn record_bytes(&self) -> usize {
        match &self.found {
            Found::Records { batches, .. } => batches.len(),
            _ => 0,
        }
    }

    /// The follower's next request, if this has records. The leader goes on from there without being asked.
    pub fn next(&self) -> Option<Fetch> {
        let Found::Records { batches, .. } = &self.found else { return None };
        let (last, _) = Batches::new(batches, Crc::Skip).map_while(Result::ok).last()?;
        Some(Fetch { from: last.next_offset(), last_epoch: Some(last.leader_epoch), ..self.to })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// The follower's log is the beginning of the leader's. These are the next batches, if there are any.
    Records {
        /// Sent apart from the rest.
        #[serde(skip)]
        batches: Bytes,
        high_watermark: Offset,
        log_start: Offset,
    },
    /// The leader does not have the follower's last records. Of the epochs up to theirs, it knows `epoch` as the last one,
    /// and its records of that end at `end` (KIP-279, KIP-320).
    Diverges { epoch: LeaderEpoch, end: Offset },
    /// The leader has deleted records that the follower does not have. The first batch that is left begins here.
    Deleted { begins: Offset },
}

impl Found {
    /// The answer to a follower whose log matches. `batches` were read where [`Leader::fetched`] has said.
    pub fn records(to: &Fetch, batches: Bytes, log: &PartitionLog) -> Found {
        let (high_watermark, log_start) = (log.high_watermark(), log.log_start());
        // The log may start within a batch.
        let begins = BatchHeader::parse(&batches).map_or(log_start, |first| first.base_offset);
        match log_start > to.from && begins > to.from {
            true => Found::Deleted { begins },
            false => Found::Records { batches, high_watermark, log_start },
        }
    }
}
