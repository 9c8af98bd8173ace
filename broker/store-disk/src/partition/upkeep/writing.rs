//! A partition's part in moving its records from the write-ahead log to its segments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_threads::lock;
use chronik_logic_data::flow::brake::Unwritten;
use chronik_logic_data::log::{LogError, ProducerStateMap, Run, WalSpan};
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::bypass_item::BypassItem;

use crate::partition::Partition;
use crate::partition::on_disk::Unlogged;
use crate::segments::{Chunk, Limits};

/// Why records have not reached their segment.
#[derive(Clone, Copy)]
pub(crate) enum WriteFailure {
    DiskFull,
    UnreadableWal,
    Other,
}

/// What the segment writer does about a [`WriteFailure`], besides trying again.
pub(crate) enum Remedy {
    None,
    CheckSpace,
    Resynchronize,
    /// The failures have lasted so long that the records have to leave the write-ahead log in another way.
    FreeWal,
}

/// What the segment writer needs to copy a partition's records into segments.
#[derive(Clone, Copy)]
pub(crate) struct SegmentWriting<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl<'a> SegmentWriting<'a> {
    /// Waits for the right to append to the segments. It is taken before all other locks, and nobody holds it while waiting for
    /// the write-ahead log.
    pub fn lock_appends(self) -> MutexGuard<'a, ()> {
        lock(&self.partition.append_lock)
    }

    /// Queues the partition for the segment writer, unless it is queued already.
    pub fn queue_for_writer(self) {
        if !self.partition.is_queued_for_writer.swap(true, Ordering::SeqCst) {
            self.partition.disk.queue_for_writer(self.partition.arc());
        }
    }

    /// Marks the partition as taken from the segment writer's queue. Returns true if it has new data, and must be queued again.
    pub fn dequeue_from_writer(self) -> bool {
        self.partition.is_queued_for_writer.store(false, Ordering::SeqCst);
        self.oldest_needed().is_some() && !self.partition.is_queued_for_writer.swap(true, Ordering::SeqCst)
    }

    /// The position in the WAL of the oldest data that is not in a synced segment.
    pub fn oldest_needed(self) -> Option<WalPosition> {
        self.partition.state().log.oldest_needed()
    }

    /// The partition's part of the writer's backlog, if it has one.
    pub fn unwritten(self) -> Option<Unwritten> {
        let state = self.partition.state();
        let oldest = state.log.oldest_needed().filter(|_| !state.is_deleted())?;
        Some(Unwritten { oldest, bytes: state.wal_only_bytes() })
    }

    /// [`Self::oldest_needed`], if that data has left the memory.
    pub fn oldest_if_evicted(self) -> Option<WalPosition> {
        let state = self.partition.state();
        let oldest = state.log.wal_only_runs().next()?;
        (oldest.bytes.is_none() && !state.is_deleted()).then_some(oldest.span.position)
    }

    /// The runs that begin before `limit`, and are neither in memory nor in a synced segment.
    pub fn evicted_before(self, limit: WalPosition) -> Vec<WalSpan> {
        let state = self.partition.state();
        let runs =
            state.log.wal_only_runs().take_while(|run| run.span.position < limit && !state.is_deleted());
        runs.filter(|run| run.bytes.is_none()).map(|run| run.span).collect()
    }

    /// Durable runs from `from` on that are not in a synced segment, limited to about `max_bytes`. They end before the first one
    /// that is not `wanted`.
    pub fn runs_from(self, from: Offset, max_bytes: usize, wanted: impl Fn(&Run) -> bool) -> Vec<Run> {
        let state = self.partition.state();
        let mut bytes = 0;
        let mut runs = Vec::new();
        for run in state.log.runs_from(from).take_while(|run| wanted(run)) {
            runs.push(run.clone());
            bytes += run.span.len as usize;
            if bytes >= max_bytes {
                break;
            }
        }
        runs
    }

    /// The offset after the last synced batch.
    pub fn synced_end(self) -> Offset {
        self.partition.on_disk().segments.end()
    }

    /// The batches do not count before [`Self::sync_segments`].
    pub fn append_chunk(self, chunk: &Chunk<'_>, limits: &Limits) -> io::Result<()> {
        // A run that bypasses the log may wait for this, and many flushes in a row are no stalled disk.
        let progressed = || self.partition.disk.bypass_threads.progress.note_step();
        self.partition.on_disk().segments.append_reporting(chunk, limits, progressed)
    }

    /// Whether no new segment would begin between the batches of the chunk.
    pub fn takes_in_one_file(self, chunk: &Chunk<'_>, limits: &Limits) -> bool {
        self.partition.on_disk().segments.takes_in_one_file(chunk, limits)
    }

    /// Writes and flushes the batches that the calling thread has appended to the segments. Reads continue meanwhile.
    pub fn flush_segments(self) -> io::Result<()> {
        let Some(append) = self.partition.on_disk().segments.unflushed() else { return Ok(()) };
        let written = if self.partition.writes_directly(append.bytes()) {
            self.partition.write_directly(&append)?
        } else {
            append.write_cached()?
        };

        let flushed = written.flush()?;
        self.partition.on_disk().segments.mark_flushed(flushed);
        Ok(())
    }

    /// Like [`Self::flush_segments`], for a run that bypasses the write-ahead log, and the records before it. The device gets
    /// them within its limit. The flush then waits only for the file system's journal, while the device takes the next run.
    pub fn flush_bypassing(self, is_quiet: bool) -> io::Result<()> {
        let Some(append) = self.partition.on_disk().segments.unflushed() else { return Ok(()) };
        let is_direct = self.partition.writes_directly(append.bytes());
        let cached = (!is_direct).then(|| append.write_cached()).transpose()?;

        let transfer = self.partition.disk.wal.pacer().begin_bypassing_write(append.bytes(), is_quiet);
        let written = cached.map_or_else(|| self.partition.write_directly(&append), Ok)?;
        written.write_back()?;
        drop(transfer);

        simulated_bug!(ItemBeforeSync => {
            self.partition.on_disk().segments.mark_flushed(written.skip_flush());
            return Ok(());
        });
        let flushed = written.flush()?;
        self.partition.on_disk().segments.mark_flushed(flushed);
        Ok(())
    }

    /// Makes the appended batches count. `producers` is the state after them.
    pub fn sync_segments(self, producers: ProducerStateMap) -> io::Result<()> {
        self.partition.on_disk().sync(producers)
    }

    /// Like [`Self::sync_segments`], if the appended batches end with a `run` from the offset `first` on that bypasses the write-ahead
    /// log. `producers` has the states before and after it. Returns its item, which must be logged.
    pub fn sync_bypassing(
        self,
        first: Offset,
        run: &[u8],
        [producers_before, producers]: [ProducerStateMap; 2],
    ) -> io::Result<BypassItem> {
        let mut on_disk = self.partition.on_disk();
        on_disk.sync(producers)?;

        let mut files = on_disk.segments.unrecorded().to_vec();
        let newest = files.pop().expect("a file that was just synced is not recorded yet");
        let item = BypassItem::new(files, newest, run);
        on_disk.unlogged.push_back(Unlogged { first, position: item.position, producers_before });
        Ok(item)
    }

    /// Notes that everything below `end` is in synced segments. Runs whose items are not durable yet do not count.
    pub fn in_segments(self, end: Offset) -> Result<(), LogError> {
        self.partition.change(|state| state.copied(end.min(state.log.durable_end())))
    }

    /// Discards the batches that are not synced.
    pub fn abandon(self) {
        self.partition.on_disk().segments.abandon();
    }

    pub fn write_succeeded(self) {
        self.partition.on_disk().failing_since = None;
    }

    /// Discards the batches that are not synced. After failures for `retry_period`, the next attempt begins a new segment.
    pub fn write_failed(self, failure: WriteFailure, retry_period: Duration) -> Remedy {
        let mut on_disk = self.partition.on_disk();
        on_disk.segments.abandon();

        match failure {
            WriteFailure::DiskFull => Remedy::CheckSpace,
            // After the second attempt, before the followers that wait for these records leave the ISR.
            WriteFailure::UnreadableWal if on_disk.failing_since.is_some() => Remedy::Resynchronize,
            WriteFailure::UnreadableWal | WriteFailure::Other => {
                if on_disk.failing_since.get_or_insert_with(Instant::now).elapsed() < retry_period {
                    return Remedy::None;
                }
                on_disk.segments.seal();
                Remedy::FreeWal
            }
        }
    }

    /// Creates further segments in the fallback directory. Returns that directory, unless it is in use already.
    pub fn use_fallback(self) -> Option<PathBuf> {
        self.partition.on_disk().segments.use_fallback().map(Path::to_path_buf)
    }
}
