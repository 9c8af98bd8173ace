//! Sets aside those batches of a file that the partition's log lacks, before the file is removed.

use std::io;
use std::ops::Range;
use std::path::Path;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::BatchHeader;

use crate::partition::Partition;
use crate::partition::replica::write_set_aside;
use crate::segments::{Cursor, walk_part};

/// Intact batches of one file, in the order of their offsets.
#[derive(Default)]
pub struct Lacking {
    /// Where they are in the file.
    positions: Vec<Range<u64>>,
    /// From the first batch to the last one.
    offsets: Option<Range<Offset>>,
    records: u64,
    has_markers: bool,
}

impl Lacking {
    /// Adds the batch at the position `at`.
    pub fn add(&mut self, at: u64, header: &BatchHeader) {
        let end = at + header.size_in_bytes() as u64;
        match self.positions.last_mut() {
            Some(last) if last.end == at => last.end = end,
            _ => self.positions.push(at..end),
        }
        self.offsets.get_or_insert(header.base_offset..header.next_offset()).end = header.next_offset();
        self.records += u64::from(header.record_count.unsigned_abs());
        self.has_markers |= header.is_control();
    }

    /// Copies the batches from the file at `path` into a directory of `set-aside/` whose name ends with `label`, and logs that
    /// the `log` lacks them. Does nothing if there are none. Blocks.
    pub fn set_aside(self, partition: &Partition, path: &Path, label: &str, log: &str) -> io::Result<()> {
        let Some(offsets) = self.offsets else { return Ok(()) };
        let bytes = self.positions.iter().map(|range| range.end - range.start).sum();

        let saved = write_set_aside(partition, label, offsets.start, bytes, &mut |write| {
            for &Range { start: at, end } in &self.positions {
                let cursor =
                    Cursor { at, next: offsets.start, end, end_offset: offsets.end, is_dense: false };
                if let Some(damage) = walk_part(path, cursor, &mut |_, _, batch| write(batch).map(|()| true))?
                {
                    return Err(damage.in_file(path));
                }
            }
            Ok(())
        })?;

        let advice = if self.has_markers {
            ". They include transaction markers: check for hanging transactions with `kafka-transactions find-hanging`"
        } else {
            ""
        };
        tracing::warn!(
            partition = partition.name(),
            records = self.records,
            "{log} lacks intact records that this replica had at offsets {} to {}. They may have been acknowledged, and are \
             saved in {}{advice}",
            offsets.start,
            offsets.end - 1,
            saved.display()
        );
        Ok(())
    }
}
