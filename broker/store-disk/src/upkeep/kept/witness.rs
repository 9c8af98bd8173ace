//! The log with which kept batches are compared. All functions block, on a thread of the runtime.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc};
use chronik_logic_data::log::{FirstBatch, Outline, Verdict};
use chronik_logic_data::replication::RepairRequest;
use tokio::runtime::Handle;

use crate::partition::Partition;
use crate::partition::repair::source::Source;

/// How much of the partition's own log is read at a time.
const READ_BYTES: usize = 1 << 20;

/// The partition's new log, or that of a replica which is in sync.
pub struct Witness<'a> {
    partition: &'a Partition,
    /// `None` for the partition's own log.
    replica: Option<Source>,
    outline: Outline,
    /// The offsets that the last read has covered, and the checksums of their batches by base offset.
    read: Range<Offset>,
    checksums: BTreeMap<Offset, u32>,
}

impl<'a> Witness<'a> {
    fn new(partition: &'a Partition, replica: Option<Source>, outline: Outline) -> Witness<'a> {
        Witness { partition, replica, outline, read: 0..0, checksums: BTreeMap::new() }
    }

    /// The partition's own log, unless it is damaged or being replaced.
    pub fn own(partition: &'a Partition) -> Option<Witness<'a>> {
        Some(Witness::new(partition, None, partition.keeping().outline()?))
    }

    /// The first of the other replicas that answers, and is in sync.
    pub fn other(partition: &'a Partition) -> Option<Witness<'a>> {
        Source::all(partition).into_iter().filter(|source| source.is_in_sync()).find_map(|source| {
            let request = RepairRequest {
                partition: partition.id,
                offsets: 0..0,
                is_whole_copy: false,
                is_search: true,
            };
            let outline = source.read(partition, request).ok()?.log?.outline?;
            outline.is_in_sync.then(|| Witness::new(partition, Some(source), outline))
        })
    }

    /// Whether it is worth comparing a file that ends at this offset.
    pub fn reaches(&self, end: Offset) -> bool {
        self.outline.is_in_sync || end <= self.outline.committed
    }

    /// Judges a kept batch. The witness is read in large pieces, so the batches should come in the order of their offsets.
    pub fn judge(&mut self, kept: &BatchHeader) -> io::Result<Verdict> {
        let offset = kept.last_offset();
        let is_readable = (self.outline.start..self.outline.committed).contains(&offset);
        if is_readable && !self.read.contains(&offset) {
            self.read_from(offset)?;
        }
        let has_copy = is_readable && self.checksums.get(&kept.base_offset) == Some(&kept.crc);
        Ok(self.outline.judge(kept, has_copy))
    }

    fn read_from(&mut self, from: Offset) -> io::Result<()> {
        let end = self.outline.committed;
        let batches: Bytes = if let Some(replica) = self.replica {
            let partition = self.partition.id;
            let request =
                RepairRequest { partition, offsets: from..end, is_whole_copy: false, is_search: false };
            replica
                .read(self.partition, request)
                .map_err(|e| io::Error::other(format!("{replica}: {e}")))?
                .batches
                .0
        } else {
            let reading = self.partition.reader().read_pieces(from, end, READ_BYTES, FirstBatch::Always);
            Handle::current().block_on(reading).map_err(io::Error::other)?.pieces.concat().into()
        };

        // Without any batch, compaction has removed the rest.
        self.read = from..end;
        self.checksums.clear();
        for batch in Batches::new(&batches, Crc::Check) {
            let (header, _) = batch.map_err(io::Error::other)?;
            self.read.end = header.next_offset();
            self.checksums.insert(header.base_offset, header.crc);
        }
        Ok(())
    }
}
