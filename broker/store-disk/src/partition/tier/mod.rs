//! A partition's side of the tier. This crate knows no network: the server provides the [`Tier`].

mod read;
mod retention;
mod upload;

use std::sync::Arc;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_base_threads::BoxFuture;
use chronik_logic_data::tier::{TierOp, TierState};

pub(crate) use self::read::TieredReader;
pub use self::retention::Retention;
pub use self::upload::{CompactionHold, Uploadable, Uploader};
use super::{ReadBytes, ReadError};
use crate::partition::DeleteRefused;

/// The records of one partition in the tier.
#[derive(Clone, Debug)]
pub struct TieredLog {
    pub topic: Arc<str>,
    pub partition: i32,
    pub state: Arc<TierState>,
}

/// The latest timestamp of a partition's records in the tier, as far as their index shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatestTimestamp {
    /// `timestamp` does not cover the offsets below this one, because their chunk also has deleted records.
    pub known_from: Offset,
    pub timestamp: i64,
}

/// What a read from the tier downloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Download {
    /// Only the chunk that contains the offset.
    OneChunk,
    /// Downloads of the next records are started, too.
    Ahead,
}

/// The store, and the active controller, as partitions need them.
pub trait Tier: Send + Sync {
    /// Whether the store is known to belong to this cluster's metadata. Until then, no segment is deleted because it is uploaded.
    fn is_verified(&self) -> bool;

    /// Returns batches from the one that contains `from` on, with their aborted transactions. A download that this
    /// starts continues if the future is dropped.
    fn read(
        &self,
        log: TieredLog,
        from: Offset,
        download: Download,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>>;

    /// An offset from `from` on, before which no record has this timestamp or a later one. `None` if there is no such record.
    fn find_time(
        &self,
        log: TieredLog,
        timestamp: i64,
        from: Offset,
    ) -> BoxFuture<'_, Result<Option<Offset>, ReadError>>;

    fn latest_timestamp(&self, log: TieredLog) -> BoxFuture<'_, Result<LatestTimestamp, ReadError>>;

    /// Commits a deletion in a partition that this broker leads in `epoch`.
    fn commit_deletion(
        &self,
        partition: TopicIdPartition,
        epoch: LeaderEpoch,
        op: TierOp,
    ) -> BoxFuture<'_, Result<(), DeleteRefused>>;
}
