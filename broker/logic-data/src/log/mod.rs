//! A partition's log: which offsets exist, which of them are durable and visible, and where their records are.
//!
//! This module only decides. The records are in memory ([`tail`]), in the write-ahead log, or in segments;
//! `chronik-store-disk` reads them from where [`PartitionLog`] says.
//!
//! The files can be read in this order. Each uses only those before it.
//!
//! 1. Basic types: `codec`, `writers`, `removals`, `early`, `stretch`.
//! 2. Where records are: [`tail`], `sealed`, [`read`], `tiered`.
//! 3. What is known about them: [`leader_epochs`], `transactions`, [`producer_state`], `producer_snapshot`,
//!    `producer_budget`, `undo`, `truncation`, `kept`, `loss`, `rebuild`.
//! 4. [`partition_log`]: the [`PartitionLog`], which is made of these parts.
//! 5. The work around a log: `segment_write`, [`retention`], and [`replica`] with the requests that wait.

mod codec;
mod early;
mod kept;
pub mod leader_epochs;
mod loss;
pub mod partition_log;
mod producer_budget;
mod producer_snapshot;
pub mod producer_state;
pub mod read;
mod rebuild;
mod removals;
pub mod replica;
pub mod retention;
mod sealed;
mod segment_write;
mod stretch;
pub mod tail;
#[cfg(test)]
mod tests;
pub(crate) mod tiered;
mod transactions;
mod truncation;
mod undo;
mod writers;

pub use chronik_base_protocol::record_batch::EndMarker;
pub use codec::SnapshotError;
pub use early::EarlyLimit;
pub use kept::{Outline, Verdict};
pub use leader_epochs::{EpochStart, LeaderEpochs};
pub use loss::{Hole, Loss, SegmentsEnd};
pub use partition_log::{
    Advanced, AppendError, Appended, LogError, PartitionLog, Recovered, Replicated, ReplicationError,
};
pub use producer_budget::{
    IDLE_STEPS_MS, PRODUCERS_MAX, ProducerBudget, ProducerCounts, RETRY_WINDOW_MS, TooManyProducers,
};
pub use producer_state::{ActiveProducer, Checked, KnownCrc, ProducerError, ProducerStateMap};
pub use read::{
    FirstBatch, OffsetOutOfRange, ReadPlan, ReadRequest, ReadUpTo, TimestampAndOffset, TimestampPlan,
    find_timestamp,
};
pub use rebuild::{Hidden, NotAborted, Rebuild, Transactor};
pub use removals::Removals;
pub use replica::{Closed, Effect, Replica, Until};
pub use segment_write::{SegmentBatches, SegmentWriteProgress};
pub use tail::{Run, Tail, TailError, WalSpan, trim_run};
pub use transactions::{AbortedTransaction, Ended, EndedTransactions};
pub use truncation::StartState;
pub use undo::UndoLog;
pub use writers::{LINKED_PRODUCER_IDS, Writers};
