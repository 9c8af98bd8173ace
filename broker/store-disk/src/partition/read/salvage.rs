//! Reads all batches of a replica that are still intact, in order to save them. Unlike any other read, it skips damage.

use std::io;
use std::ops::Range;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc};
use chronik_logic_data::store::checkpoint::SegmentState;
use tokio::runtime::Handle;

use crate::partition::{Partition, ReadError};
use crate::segments::{Extent, is_damage, verify_file};

const READ_BYTES: usize = 1 << 20;

type Visit<'a> = dyn FnMut(&BatchHeader, &[u8]) -> io::Result<()> + 'a;

/// Calls `visit` with each intact batch of these offsets, which must be flushed. Returns whether any was damaged. Blocks, on a
/// thread of the runtime.
pub fn salvage(partition: &Partition, offsets: Range<Offset>, visit: &mut Visit<'_>) -> io::Result<bool> {
    let Range { start: mut next, end } = offsets;
    let mut is_damaged = false;
    loop {
        next = next.max(partition.log_start());
        if next >= end {
            return Ok(is_damaged);
        }

        match Handle::current().block_on(partition.reader().read_even_if_fenced(next, end, READ_BYTES)) {
            // Without a batch, compaction has removed the rest.
            Ok(read) => next = visit_all(&read.pieces.concat(), visit)?.unwrap_or(end),
            // Records were deleted meanwhile.
            Err(ReadError::OutOfRange { log_start, .. }) if next < log_start => {}
            Err(e @ (ReadError::NotLeader | ReadError::OutOfRange { .. } | ReadError::TierUnavailable)) => {
                return Err(io::Error::other(e));
            }
            Err(ReadError::Storage(_) | ReadError::Damaged(_) | ReadError::Repairing) => {
                let wanted = next..end;
                let mut visit_wanted = |header: &BatchHeader, batch: &[u8]| {
                    if wanted.contains(&header.last_offset()) { visit(header, batch) } else { Ok(()) }
                };

                // Go through the whole segment or run, past the checks that have stopped the read.
                let segment_end = partition.state().log.segment_end();
                next = if next < segment_end {
                    salvage_segment(partition, next, &mut visit_wanted)?
                } else {
                    salvage_run(partition, next, &mut visit_wanted)?
                };
                is_damaged = true;
            }
        }
    }
}

/// Visits the segment that contains `offset`, and returns where to continue.
fn salvage_segment(partition: &Partition, offset: Offset, visit: &mut Visit<'_>) -> io::Result<Offset> {
    let (state, path) = {
        let segments = &partition.on_disk().segments;
        let state = segments.states().into_iter().find(|state| state.end_offset > offset);
        let Some(state) = state else { return Ok(partition.state().log.segment_end()) };
        let path = segments.path_of(&state);
        (state, path)
    };
    verify_file(&path, &Extent::of(&state), &mut |header, batch| visit(header, batch))?;
    let is_same = |now: &SegmentState| (now.base_offset, now.revision) == (state.base_offset, state.revision);
    if partition.on_disk().segments.states().iter().any(is_same) {
        Ok(state.end_offset)
    } else {
        Err(io::Error::other("a segment was replaced while it was read"))
    }
}

/// Visits the run in the write-ahead log that contains `offset`, up to its damage, and returns where to continue.
fn salvage_run(partition: &Partition, offset: Offset, visit: &mut Visit<'_>) -> io::Result<Offset> {
    let moved = || io::Error::other("records were moved while they were read");
    let run = partition.state().log.tail().find(offset).cloned().ok_or_else(moved)?;
    match partition.disk.wal.read(run.span.position, run.span.len as usize) {
        Ok(bytes) => _ = visit_all(&bytes.ok_or_else(moved)?, visit)?,
        Err(e) if is_damage(&e) => {}
        Err(e) => return Err(e),
    }
    Ok(run.next_offset())
}

/// Returns the offset after the last intact batch, if there is any.
fn visit_all(batches: &[u8], visit: &mut Visit<'_>) -> io::Result<Option<Offset>> {
    let mut next = None;
    for (header, range) in Batches::new(batches, Crc::Check).map_while(Result::ok) {
        visit(&header, &batches[range])?;
        next = Some(header.next_offset());
    }
    Ok(next)
}
