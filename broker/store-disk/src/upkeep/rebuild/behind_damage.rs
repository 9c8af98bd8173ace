//! Finds the intact batches of a log's damaged end for another fenced replica. An ordinary read stops at the damage before them.

use std::io;
use std::ops::Range;

use chronik_base_protocol::ids::Offset;

use super::found::{each_intact, split_at};
use crate::partition::Partition;
use crate::segments::Cursor;

/// Returns about `max_bytes` of the `wanted` batches, and skips the damaged ones. Blocks.
///
/// # Errors
/// If a file cannot be read for another reason than damage.
pub fn read_behind_damage(
    partition: &Partition,
    wanted: Range<Offset>,
    max_bytes: usize,
) -> io::Result<Vec<u8>> {
    let mut batches = Vec::new();
    let Some(loss) = partition.rebuilding().loss() else { return Ok(batches) };
    let starts = [&[loss.intact], &loss.run_starts[..]].concat();
    let is_searched =
        |part: &Cursor| part.end_offset > wanted.start.max(loss.intact.offset) && part.next < wanted.end;

    for (state, path) in partition.rebuilding().files()?.listed {
        for part in split_at(Cursor::of(&state), &starts).into_iter().filter(is_searched) {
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
