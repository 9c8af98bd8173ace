//! A partition's log: which offsets exist, which of them are durable and visible, and where their records are.
//!
//! This module only decides. The records are in memory ([`tail`]), in the write-ahead log, or in segments;
//! `chronik-storage` reads them from where [`PartitionLog`] says.

mod codec;
mod early;
mod following;
pub mod leader_epochs;
mod linked;
pub mod partition_log;
mod producer_budget;
mod producer_snapshot;
pub mod producer_state;
pub mod read;
mod removals;
pub mod replica;
pub mod retention;
mod sealed;
mod segment_write;
pub mod tail;
#[cfg(test)]
mod tests;
pub(crate) mod tiered;
mod transactions;
mod undo;

pub use chronik_protocol::record_batch::EndMarker;
pub use codec::SnapshotError;
pub use early::EarlyLimit;
pub use following::{Replicated, ReplicationError, StartState};
pub use leader_epochs::{EpochStart, LeaderEpochs};
pub use linked::{LINKED_PRODUCER_IDS, Writers};
pub use partition_log::{Advanced, AppendError, Appended, LogError, PartitionLog, Recovered};
pub use producer_budget::{PRODUCERS_MIN, ProducerBudget};
pub use producer_state::{ActiveProducer, Checked, KnownCrc, ProducerError, ProducerStateMap};
pub use read::{
    OffsetOutOfRange, ReadPlan, ReadRequest, ReadUpTo, TimestampAndOffset, TimestampPlan, find_timestamp,
    trim_run,
};
pub use removals::Removals;
pub use replica::{Closed, Effect, Replica, Until};
pub use segment_write::{SegmentBatches, SegmentWriteProgress};
pub use tail::{Run, Tail, TailError, WalSpan};
pub use transactions::{AbortedTransaction, Ended, EndedTransactions};
pub use undo::UndoLog;
