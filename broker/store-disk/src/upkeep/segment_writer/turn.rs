//! One partition's turn: writes a few megabytes in flushed pieces, and decides what to do if that keeps failing.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::simulated_bug;

use super::read_back::ReadBack;
use super::writing::{SegmentWrite, UnreadableWal};
use crate::capacity::is_disk_full;
use crate::partition::Partition;
use crate::partition::upkeep::{Remedy, WriteFailure};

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
        let appending = partition.segment_writing().lock_appends();
        let e = match self.write_pieces(partition) {
            Ok((written, last_piece_began)) => {
                drop(appending);
                partition.segment_writing().write_succeeded();
                partition.disk.wal.pacer().rest(last_piece_began, self.pressure);
                return Ok(written);
            }
            Err(e) => e,
        };

        let failure = if is_disk_full(&e) {
            WriteFailure::DiskFull
        } else if e.get_ref().is_some_and(|cause| cause.is::<UnreadableWal>()) {
            WriteFailure::UnreadableWal
        } else {
            WriteFailure::Other
        };

        let remedy = partition.segment_writing().write_failed(failure, WRITE_RETRY_PERIOD);
        drop(appending);
        match remedy {
            // Otherwise producers would be admitted by the last estimate until after the retry.
            Remedy::CheckSpace => partition.disk.space.check_now(),
            Remedy::Resynchronize => resynchronize(partition, &e),
            Remedy::FreeWal if partition.disk.wal.is_short() => free_wal_of(partition, &e),
            Remedy::FreeWal | Remedy::None => {}
        }
        Err(io::Error::new(e.kind(), format!("{}: {e}", partition.name())))
    }

    /// Also returns when the last piece began, after which the caller has to pause.
    fn write_pieces(&self, partition: &Arc<Partition>) -> io::Result<(Written, Instant)> {
        let mut written = Written::default();
        let mut started = Instant::now();
        if partition.is_deleted() {
            return Ok((written, started));
        }

        // A run that bypasses the log needs it, and producers wait for that run.
        let is_lock_awaited = || partition.bypass().is_active();
        let mut write = SegmentWrite::begin(partition).with_read_back(self.read_back.clone());
        loop {
            partition.disk.space.check_regularly();
            written.bytes += write.chunk(self.piece_bytes, partition.disk.now_ms())?;
            if written.bytes >= self.bytes || !write.has_more() || is_lock_awaited() {
                break;
            }

            partition.segment_writing().flush_segments()?;
            written.worked += started.elapsed();
            partition.disk.wal.pacer().rest(started, self.pressure);
            started = Instant::now();
            if is_lock_awaited() {
                break;
            }
        }

        write.finish()?;
        written.worked += started.elapsed();
        Ok((written, started))
    }
}

/// Gets the records of a partition that cannot write its segments out of the write-ahead log: into its fallback directory, or,
/// if that does not help either, by resynchronizing the replica.
fn free_wal_of(partition: &Partition, cause: &io::Error) {
    simulated_bug!(CheckpointBlocked => return);
    if let Some(dir) = partition.segment_writing().use_fallback() {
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
    if !is_pending && partition.withdrawing().resynchronize().is_ok() {
        tracing::error!(
            partition = partition.name(),
            "resynchronizing this replica from another one, because it cannot write its segments: {cause}"
        );
    }
}
