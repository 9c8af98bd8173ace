//! A partition's side of the tier. This crate knows no network: the server provides the [`Tier`].

mod read;
mod upload;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_core::feature_level::PENDING_DELETIONS_LEVEL;
use chronik_core::internal_topics::INTERNAL_TOPICS;
use chronik_core::log::retention::{Stretch, deletable};
use chronik_core::plant;
use chronik_core::tier::{TierOp, TierState};
use chronik_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};

pub use self::upload::{CompactionHold, Uploadable};
use super::{ReadBytes, ReadError};
use crate::BoxFuture;
use crate::partition::{DeleteRefused, Partition};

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

/// The store, and the active controller, as partitions need them.
pub trait Tier: Send + Sync {
    /// Whether the store is known to belong to this cluster's metadata. Until then, no segment is deleted because it is uploaded.
    fn is_verified(&self) -> bool;

    /// Returns batches from the one that contains `from` on, with their aborted transactions. A download that this starts continues if
    /// the future is dropped. With `reads_ahead`, downloads of the next records are started, too.
    fn read(
        &self,
        log: TieredLog,
        from: Offset,
        reads_ahead: bool,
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

impl Partition {
    /// The partition's state in the tier, if it has one.
    pub fn tier(&self) -> Option<Arc<TierState>> {
        self.state().log.tier().cloned()
    }

    /// Whether the partition uses the tier, and its store [is verified](Tier::is_verified).
    pub(crate) fn has_verified_store(&self) -> bool {
        self.uses_tier.load(Ordering::Relaxed) && self.disk.tier().is_some_and(|tier| tier.is_verified())
    }

    pub(crate) fn set_tier(&self, tier: Option<Arc<TierState>>) {
        self.uses_tier.store(tier.is_some(), Ordering::Relaxed);
        self.state().log.set_tier(tier);
    }

    /// The first step of DeleteRecords. Afterwards, the brokers may delete their own records, unless the deletion is
    /// [pending](TierState::pending_start).
    pub(crate) async fn delete_in_tier(&self, offset: Offset) -> Result<(), DeleteRefused> {
        let (epoch, log_start) = {
            let state = self.state();
            let known_start = match state.log.tier() {
                Some(tier) if offset <= tier.first_offset() => return Ok(()),
                Some(_) => 0,
                None if self.settings().topic.tier.is_enabled && offset >= 0 => state.next_start(),
                None => return Ok(()),
            };
            if offset > state.log.high_watermark() {
                return Err(DeleteRefused::OutOfRange);
            }
            (state.log.leading().ok_or(DeleteRefused::NotServed)?, known_start)
        };

        let mut is_pending = self.disk.live.load().feature_level >= PENDING_DELETIONS_LEVEL;
        plant!(DeletionAheadOfRecords => is_pending = false);
        let op = if is_pending {
            TierOp::Hide { offset, log_start }
        } else {
            TierOp::Start { offset: offset.max(log_start), position: None }
        };
        self.disk.tier().ok_or(DeleteRefused::NotServed)?.commit_deletion(self.id, epoch, op).await
    }

    /// Whether its disk refuses producers, or is about to.
    pub fn is_disk_short(&self) -> bool {
        self.disk.space.is_short()
    }

    /// Whether it has restored records that retention and compaction have to [spare](chronik_core::metadata::tier::SparedRecords).
    pub fn has_spared_records(&self) -> bool {
        let live = self.disk.live.load();
        let Some(spared) = &live.spared_records else { return false };
        !INTERNAL_TOPICS.contains(&&*self.topic) && self.state().log.first_offset() < spared.end(self.id)
    }

    /// As the leader, deletes the records that the tier has deleted.
    pub fn follow_tier_start(self: &Arc<Self>) {
        let mut state = self.state();
        if let Some(start) = state.log.tier().filter(|_| state.log.leading().is_some()).map(|tier| tier.start)
        {
            let start = start.min(state.log.high_watermark());
            // An error means that the partition was closed.
            let _ = self.begin_deletion(&mut state, start);
        }
    }

    /// Applies the topic's retention to this broker's records, or its local retention if it uses the tier. Returns the new start. Blocks.
    pub(crate) fn apply_retention(self: &Arc<Self>, now_ms: i64) -> Option<Offset> {
        let config = self.settings().topic.clone();
        let retention = config.tier.local.filter(|_| !config.cleanup.compact).unwrap_or(config.retention());
        let stretches = self.stretches();
        let expired = deletable(&retention, &stretches, now_ms)?;
        let is_verified = self.disk.tier().is_some_and(|tier| tier.is_verified());
        let is_spared = self.has_spared_records();
        let is_disk_short = self.is_disk_short();

        // Under the lock of the deletion, so that the tier is not turned on in between.
        let mut state = self.state();
        let limit = match state.log.tier() {
            None if is_spared && !is_disk_short => return None,
            Some(tier) if !is_verified => tier.start.min(expired),
            _ => state.log.deletable_end(self.settings().topic.tier.is_enabled).min(expired),
        };
        let to = stretches.iter().map(|stretch| stretch.end_offset).take_while(|end| *end <= limit).last()?;
        if self.begin_deletion(&mut state, to) != Ok(true) {
            return None;
        }
        let has_copy_in_tier = state.log.tier().is_some();
        drop(state);

        if is_spared && !has_copy_in_tier {
            tracing::warn!(
                partition = self.name(),
                "disk space is low: retention deletes restored records despite the pause, before offset {to}"
            );
        }
        Some(to)
    }

    /// The sections of this broker's log that have offsets from `offset` on. A section that begins earlier counts as 0 bytes,
    /// so that no byte is counted twice.
    pub async fn stretches_from(self: &Arc<Self>, offset: Offset) -> Result<Vec<Stretch>, ReadError> {
        let this = self.clone();
        let mut stretches = self.disk.readers.run(move || Ok(this.stretches())).await?;
        let below = stretches.partition_point(|stretch| stretch.end_offset <= offset);
        let begins = stretches.drain(..below).next_back().map_or(self.log_start(), |last| last.end_offset);
        if let Some(first) = stretches.first_mut().filter(|_| begins < offset) {
            first.bytes = 0;
        }
        Ok(stretches)
    }
}
