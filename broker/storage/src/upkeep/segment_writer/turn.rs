//! One partition's turn: writes a few megabytes in flushed pieces, and decides what to do if that keeps failing.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::feature_level::INTEGRITY_LEVEL;
use chronik_core::simulated_bug;
use chronik_core::wal::pacing::Pressure;

use super::read_back::ReadBack;
use super::writing::{SegmentWrite, UnreadableWal};
use crate::partition::Partition;
use crate::partition::replica::DivergentRecords;
use crate::partition::upkeep::{Remedy, WriteFailure};
use crate::wal::files::is_disk_full;

/// For this long, a partition's records may fail to reach its segments before something else is tried.
pub(super) const WRITE_RETRY_PERIOD: Duration = Duration::from_secs(5);

pub(super) struct Turn {
    pub bytes: usize,
    pub piece_bytes: usize,
    pub pressure: Pressure,
    pub read_back: Arc<ReadBack>,
}

#[derive(Default)]
pub(super) struct Written {
    pub bytes: usize,
    /// The time spent writing, without the pauses.
    pub worked: Duration,
}

impl Turn {
    /// Takes a partition's turn. Records that cannot be written keep the shared WAL files from being reused. So after
    /// [`WRITE_RETRY_PERIOD`] the partition gets a new segment, and [`free_wal_of`] is called if the WAL is nearly full.
    pub fn take(&self, partition: &Arc<Partition>) -> io::Result<Written> {
        let written = self.write_pieces(partition);
        let Err(e) = written else {
            partition.segment_writing().write_succeeded();
            return written;
        };

        let failure = if is_disk_full(&e) {
            WriteFailure::DiskFull
        } else if e.get_ref().is_some_and(|cause| cause.is::<UnreadableWal>()) {
            WriteFailure::UnreadableWal
        } else {
            WriteFailure::Other
        };

        match partition.segment_writing().write_failed(failure, WRITE_RETRY_PERIOD) {
            // Otherwise producers would be admitted by the last estimate until after the retry.
            Remedy::CheckSpace => partition.disk.space.check_now(),
            Remedy::Resynchronize => resynchronize(partition, &e),
            Remedy::FreeWal if partition.disk.wal.is_short() => free_wal_of(partition, &e),
            Remedy::FreeWal | Remedy::None => {}
        }
        Err(io::Error::new(e.kind(), format!("{}: {e}", partition.name())))
    }

    fn write_pieces(&self, partition: &Arc<Partition>) -> io::Result<Written> {
        let mut written = Written::default();
        let mut started = Instant::now();
        let mut write = (!partition.is_deleted())
            .then(|| SegmentWrite::begin(partition).with_read_back(self.read_back.clone()));
        while let Some(mut unfinished) = write.take() {
            partition.disk.space.check_regularly();
            written.bytes += unfinished.chunk(self.piece_bytes, partition.disk.now_ms())?;
            if written.bytes < self.bytes && unfinished.has_more() {
                partition.segment_writing().flush_segments()?;
                write = Some(unfinished);
            } else {
                unfinished.finish()?;
            }
            written.worked += started.elapsed();
            partition.disk.wal.pacer().rest(started, self.pressure);
            started = Instant::now();
        }
        Ok(written)
    }
}

/// Gets the records of a partition that cannot write its segments out of the write-ahead log: into its fallback directory, or,
/// if that does not help either, by resynchronizing the replica.
fn free_wal_of(partition: &Partition, cause: &io::Error) {
    simulated_bug!(CheckpointBlocked => return);
    if partition.disk.live.load().feature_level >= INTEGRITY_LEVEL
        && let Some(dir) = partition.segment_writing().use_fallback()
    {
        return tracing::error!(
            partition = partition.name(),
            "new segments are written to {}, because the partition cannot write to its directory: {cause}. Repair that \
             directory, and restart the broker",
            dir.display()
        );
    }
    resynchronize(partition, cause);
}

/// Starts a resynchronization. The replica is served until the controller has elected another leader.
fn resynchronize(partition: &Partition, cause: &io::Error) {
    let is_pending = partition.status().is_incomplete();
    if !is_pending && partition.withdrawing().resynchronize(DivergentRecords::SetAside).is_ok() {
        tracing::error!(
            partition = partition.name(),
            "resynchronizing this replica from another one, because it cannot write its segments: {cause}"
        );
    }
}
