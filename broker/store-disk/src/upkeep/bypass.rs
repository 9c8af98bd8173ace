//! The work of a [bypass thread](crate::partition::disk::bypass_threads): appends a large run to its segment after the
//! partition's earlier records, syncs all of it, and only then logs the run's item. If that cannot be done, the run goes through the
//! write-ahead log like any other.

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Instant;

use chronik_logic_data::store::bypass_item::BypassItem;

use super::segment_writer::writing::SegmentWrite;
use crate::capacity::is_disk_full;
use crate::partition::Partition;
use crate::partition::bypass::LargeRun;
use crate::wal::Entry;

/// A run waits for earlier records of at most this many times its size, or for [`EARLIER_BYTES_MIN`]. If there are more, it goes
/// through the log, and the next run finds fewer. So a partition changes over without falling silent.
const EARLIER_FACTOR: usize = 2;
const EARLIER_BYTES_MIN: usize = 1 << 20;

/// Writes a partition's next run. Returns whether more entries wait.
pub(crate) fn write_run(partition: &Arc<Partition>) -> bool {
    let bypass = partition.bypass();
    bypass.gather();
    let Some(run) = bypass.take_run() else { return bypass.end_work() };

    let is_possible = !bypass.is_paused() && bypass.wait_for_records_before(run.entry.first);
    match is_possible.then(|| write_measured(partition, &run)).flatten() {
        Some(item) => bypass.log_item(run.entry, &item),
        None => bypass.log_records(run.entry),
    }
    bypass.end_work()
}

/// Writes a run, and tells the log and the watchdog how long that takes.
fn write_measured(partition: &Arc<Partition>, run: &LargeRun) -> Option<BypassItem> {
    let disk = &partition.disk;
    let bytes = run.entry.body.len() as u64;
    partition.bypass().send_to_followers(&run.entry);

    let began = Instant::now();
    let unfinished = disk.bypass_threads.progress.begin();
    let item = write_or_abandon(partition, &run.entry);
    drop(unfinished);

    let others_wait =
        disk.bypass_threads.is_contended() || partition.bypass().has_waiting() || disk.flow.waiters.are_any();
    item.inspect(|_| disk.wal.signals().note_run(bytes, began.elapsed(), run.joined > 1 || others_wait))
}

fn write_or_abandon(partition: &Arc<Partition>, run: &Entry) -> Option<BypassItem> {
    let writing = partition.segment_writing();
    let _appending = writing.lock_appends();
    write(partition, run).unwrap_or_else(|e| {
        writing.abandon();
        partition.bypass().pause();
        if is_disk_full(&e) {
            partition.disk.space.check_now();
        }
        tracing::warn!(
            partition = partition.name(),
            "large batches go through the write-ahead log for now, because their segment cannot be written: {e}"
        );
        None
    })
}

fn earlier_bytes_max(partition: &Partition, run: &Entry) -> usize {
    // When a load changes over, all threads write earlier records, beside the segment writer.
    let within_limit =
        partition.disk.wal.signals().device_limit().map_or(usize::MAX, |limit| limit as usize / 2);
    (EARLIER_FACTOR * run.body.len()).max(EARLIER_BYTES_MIN.min(within_limit))
}

/// Returns `None` if the run has to go through the log.
fn write(partition: &Arc<Partition>, run: &Entry) -> io::Result<Option<BypassItem>> {
    // The files of a deleted partition may be gone already. Reading records back is left to the segment writer, which does
    // that for all partitions together.
    if !partition.is_open() || partition.segment_writing().oldest_if_evicted().is_some() {
        return Ok(None);
    }

    let now_ms = partition.disk.now_ms();
    let mut write = SegmentWrite::begin(partition);
    let mut bytes_left = earlier_bytes_max(partition, run);
    while bytes_left > 0 && write.has_more() {
        bytes_left = bytes_left.saturating_sub(write.chunk(bytes_left, now_ms)?);
    }
    if write.has_more() || !write.can_finish_with(run.first..run.last + 1, &run.body) {
        partition.segment_writing().flush_bypassing(run.is_quiet)?;
        return write.finish().map(|()| None);
    }
    write.finish_with(run.first..run.last + 1, &run.body, run.is_quiet, now_ms).map(Some)
}
