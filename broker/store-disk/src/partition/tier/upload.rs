//! The offsets, batches and state that a leader reads from its log for uploads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_logic_data::log::{
    AbortedTransaction, FirstBatch, PartitionLog, ProducerStateMap, Removals, StartState,
};

use crate::partition::read::results::end_of_batches;
use crate::partition::{Partition, ReadError};
use crate::segments::Damaged;

/// Each object has a snapshot of the producers. A large snapshot omits producers that have been idle for this long, which
/// is far longer than clients retry.
const PRODUCERS_SILENT_MS: i64 = 3_600_000;
/// A snapshot with more producers than this is large.
const PRODUCERS_FEW: usize = 1_000;

/// A leader's log at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Uploadable {
    /// The log start offset, once all pending deletions are durable.
    pub start: Offset,
    /// No later leader starts before this offset.
    pub committed_start: Offset,
    /// Records below this offset are committed and decided.
    pub last_stable: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
    /// [`crate::partition::Offsets::committed_bytes`]
    pub committed_bytes: u64,
    pub removals: Removals,
    /// Changes when aborted transactions are forgotten.
    pub aborted_removals: u64,
    pub has_other_replicas: bool,
}

/// Keeps compaction from removing any tombstone or marker of a partition, until it is dropped.
pub struct CompactionHold(Arc<Partition>);

impl Drop for CompactionHold {
    fn drop(&mut self) {
        self.0.compaction_holds.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Reads from a partition what its uploads to the tier need.
#[derive(Clone, Copy)]
pub struct Uploader<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Uploader<'_> {
    /// `None` unless this broker leads in this epoch.
    pub fn uploadable(self, epoch: LeaderEpoch) -> Option<Uploadable> {
        let state = self.partition.state();
        let log = &state.log;
        (log.leading() == Some(epoch)).then(|| Uploadable {
            start: state.next_start(),
            committed_start: state.committed_start(),
            last_stable: log.last_stable_offset(),
            high_watermark: log.high_watermark(),
            end: log.log_end(),
            committed_bytes: state.committed_bytes(),
            removals: log.removals(),
            aborted_removals: log.transactions().removals(),
            has_other_replicas: log.has_other_replicas(),
        })
    }

    /// Reads about `max_bytes` of verified batches. Like a follower, the tier gets a batch at the start of each epoch.
    ///
    /// # Errors
    /// When they cannot be read, or were deleted.
    pub async fn read_for_upload(
        self,
        mut from: Offset,
        to: Offset,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let read = self.partition.reader().read_pieces(from, to, max_bytes, FirstBatch::Always).await?;
        let epochs = self.partition.state().log.leader_epochs().clone();
        let mut marked = Vec::with_capacity(read.pieces.len());
        for piece in read.pieces {
            let end = end_of_batches(&piece).unwrap_or(from);
            marked.push(epochs.mark_starts(piece, from));
            from = end;
        }
        Ok(marked)
    }

    /// The parts of this replica that are known to be damaged.
    ///
    /// # Errors
    /// When no thread is available.
    pub async fn damage(self) -> Result<Vec<Damaged>, ReadError> {
        let this = self.partition.arc();
        let damage = self.partition.disk.readers.run(move || Ok(this.on_disk().segments.damage())).await?;
        Ok(damage.into_iter().flat_map(|(_, parts)| parts).collect())
    }

    /// The aborted transactions and the log's state, for the footer of an object with these offsets.
    pub fn footer_state(self, base: Offset, end: Offset) -> (Vec<AbortedTransaction>, StartState) {
        let (aborted, (state, producers), newest) = {
            let log = &self.partition.state().log;
            // A link brings the source's markers, and no others can be written.
            let is_copy = log.is_copying_in(log.epoch());
            (log.aborted_between(base, end), log.state_at(end), (!is_copy).then(|| log.producers().clone()))
        };
        let mut producers = newest.iter().fold(producers, ProducerStateMap::awaiting_markers);
        if producers.len() > PRODUCERS_FEW {
            producers.expire(self.partition.disk.now(), PRODUCERS_SILENT_MS);
        }
        (aborted, StartState { producers: producers.encode().into(), ..state })
    }

    /// Keeps all tombstones and markers while a new backup of a compacted log is uploaded.
    pub fn hold_compaction(self) -> CompactionHold {
        self.partition.compaction_holds.fetch_add(1, Ordering::SeqCst);
        CompactionHold(self.partition.arc())
    }

    /// The offset from which the tier's backup of this log still needs all tombstones and markers.
    pub(crate) fn needed_by_tier(self, log: &PartitionLog) -> Offset {
        let backup =
            log.tier().filter(|tier| tier.head.is_some() && self.partition.settings().topic.tier.uploads);
        match self.partition.compaction_holds.load(Ordering::SeqCst) {
            0 => backup.map_or(Offset::MAX, |tier| tier.end()),
            _ => 0,
        }
    }
}
