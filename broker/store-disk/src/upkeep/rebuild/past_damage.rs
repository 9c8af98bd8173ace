//! Reads intact batches for another replica that is fenced. An ordinary read stops at damage before them in their segment.

use std::io;
use std::ops::Range;
use std::path::Path;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::log::{Loss, SegmentsEnd};

use super::found::{each_intact, split_at};
use crate::partition::Partition;
use crate::segments::{Cursor, index};

/// Returns about `max_bytes` of the `wanted` batches, and skips the damaged ones. Blocks.
///
/// # Errors
/// If a file cannot be read for another reason than damage.
pub fn read_past_damage(
    partition: &Partition,
    wanted: Range<Offset>,
    max_bytes: usize,
) -> io::Result<Vec<u8>> {
    let mut batches = Vec::new();
    let loss = partition.rebuilding().loss();
    let overlaps = |part: &Cursor| part.end_offset > wanted.start && part.next < wanted.end;

    for (state, path) in partition.rebuilding().files()?.listed {
        let segment = Cursor::of(&state);
        if !overlaps(&segment) {
            continue;
        }
        for part in
            split_at(segment, &known_starts(&path, &wanted, loss.as_ref())).into_iter().filter(overlaps)
        {
            each_intact(partition, &path, part, &mut |_, header, batch| {
                if wanted.contains(&header.base_offset) && batches.len() < max_bytes {
                    batches.extend_from_slice(batch);
                }
            })?;
            if batches.len() >= max_bytes {
                return Ok(batches);
            }
        }
    }
    Ok(batches)
}

/// Where batches are known to begin, in order: around the `wanted` ones by the index, so that not the whole segment is read,
/// and in the damaged end by the WAL.
fn known_starts(segment: &Path, wanted: &Range<Offset>, loss: Option<&Loss>) -> Vec<SegmentsEnd> {
    let mut entries = index::entries(segment);
    entries.retain(|entry| loss.is_none_or(|loss| entry.offset < loss.intact.offset));
    let before = entries.iter().rfind(|entry| entry.offset <= wanted.start);
    let after = entries.iter().find(|entry| entry.offset >= wanted.end);

    let mut starts: Vec<SegmentsEnd> = before
        .into_iter()
        .chain(after)
        .map(|entry| SegmentsEnd { offset: entry.offset, bytes: entry.at })
        .collect();
    if let Some(loss) = loss {
        starts.push(loss.intact);
        starts.extend(&loss.run_starts);
    }
    starts
}
