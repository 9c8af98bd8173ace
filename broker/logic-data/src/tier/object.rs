//! The format of an object with records.
//!
//! ```text
//! chunk | chunk | … | snapshot of the producers | footer
//! ```
//!
//! A chunk is whole batches, as they are in the log. It is the unit of reading, and has a checksum of its own, because that of a
//! batch covers neither its offset nor its leader epoch.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{Batches, Crc, NO_TIMESTAMP, latest_timestamp};
use serde::{Deserialize, Serialize};

use super::sealed::{self, FormatError};
use crate::log::tiered::manifest::{Extent, Manifest, ObjectId};
use crate::log::tiered::state::Head;
use crate::log::{AbortedTransaction, StartState};

/// Consumers ask for this much of a partition by default. A larger batch is a chunk by itself.
pub const CHUNK_BYTES: usize = 1 << 20;

/// An entry of an object's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Chunk {
    /// The base offset of its first batch. `end` is the offset after its last batch.
    pub base: Offset,
    pub end: Offset,
    /// Where it is in the object.
    pub position: u64,
    pub len: u32,
    pub max_timestamp: i64,
    pub crc: u32,
}

impl Chunk {
    pub fn range(&self) -> Range<u64> {
        self.position..self.position.saturating_add(u64::from(self.len))
    }

    /// # Errors
    /// If these are not its bytes.
    pub fn check(&self, bytes: &[u8]) -> Result<(), FormatError> {
        if crc32c::crc32c(bytes) == self.crc { Ok(()) } else { Err(FormatError::Checksum) }
    }
}

/// All that is needed to read an object, to find the earlier ones, and to continue the log after it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Footer {
    pub extent: Extent,
    pub chunks: Vec<Chunk>,
    /// All aborted transactions that overlap the extent, even if their markers come later.
    pub aborted: Vec<AbortedTransaction>,
    /// The log's state at the end of the extent, without the producers.
    pub state: StartState,
    /// The byte range of the producer snapshot in the object.
    pub producers: Range<u64>,
    pub earlier: Manifest,
    /// [`Head::is_backup`](super::Head::is_backup)
    pub is_backup: bool,
}

impl Footer {
    /// How many bytes at the end of an object are its footer, given at least its last 18.
    ///
    /// # Errors
    /// If the object is damaged.
    pub fn encoded_len(tail: &[u8]) -> Result<usize, FormatError> {
        sealed::trailer(tail).map(|(len, _)| len)
    }

    /// # Errors
    /// If `tail` does not end with the footer of this object.
    pub fn decode(id: &ObjectId, tail: &[u8]) -> Result<Footer, FormatError> {
        let footer: Footer = sealed::open(tail)?;
        // Pages lead only to earlier objects, so that a search ends.
        let is_in_order = footer.earlier.0.iter().all(|entry| entry.object.end <= id.base);
        if (footer.extent.base, footer.extent.end) != (id.base, id.end) || id.base >= id.end || !is_in_order {
            return Err(FormatError::Malformed(
                "the offsets in its footer do not match its name".to_string(),
            ));
        }
        Ok(footer)
    }

    /// The earlier objects and this one.
    pub fn manifest(&self, id: &ObjectId) -> Manifest {
        self.earlier.clone().with(self.extent, id.clone())
    }

    /// The chunks that have offsets from `offset` on.
    pub fn chunks_from(&self, offset: Offset) -> &[Chunk] {
        &self.chunks[self.chunks.partition_point(|chunk| chunk.end <= offset)..]
    }

    /// The aborted transactions that a reader of these offsets has to know.
    pub fn aborted_between(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        self.aborted.iter().filter(|t| t.last_offset >= from && t.first_offset < to).copied().collect()
    }

    /// Its approximate size in memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Footer>()
            + size_of_val(&self.chunks[..])
            + size_of_val(&self.aborted[..])
            + size_of_val(&self.state.epochs[..])
            + size_of_val(&self.earlier.0[..]) * 3 / 2
    }
}

/// Collects the batches of an object.
pub struct ObjectBuilder {
    extent: Extent,
    chunks: Vec<Chunk>,
    parts: Vec<Bytes>,
    /// The bytes of the last chunk.
    open: BytesMut,
}

impl ObjectBuilder {
    /// Starts an object at offset `base`. `position` is the size of all earlier uploads, in bytes.
    pub fn new(base: Offset, position: u64) -> ObjectBuilder {
        let extent = Extent {
            base,
            end: base,
            base_position: position,
            end_position: position,
            max_timestamp: NO_TIMESTAMP,
            newest_ms: NO_TIMESTAMP,
        };
        ObjectBuilder { extent, chunks: Vec::new(), parts: Vec::new(), open: BytesMut::new() }
    }

    pub fn extent(&self) -> &Extent {
        &self.extent
    }

    /// Adds the next batches, which were verified when they were read.
    pub fn push(&mut self, batches: &[u8]) {
        for (header, range) in Batches::new(batches, Crc::Skip).map_while(Result::ok) {
            if self.open.len() + range.len() > CHUNK_BYTES {
                self.close_chunk();
            }
            if self.open.is_empty() {
                let base = header.base_offset;
                let position = self.extent.bytes();
                self.chunks.push(Chunk {
                    base,
                    end: base,
                    position,
                    len: 0,
                    max_timestamp: NO_TIMESTAMP,
                    crc: 0,
                });
                self.open.reserve((batches.len() - range.start).min(CHUNK_BYTES));
            }

            let latest = latest_timestamp(&header, &batches[range.clone()]);
            self.extent.end = header.next_offset();
            self.extent.end_position += range.len() as u64;
            self.extent.max_timestamp = self.extent.max_timestamp.max(latest);
            self.open.extend_from_slice(&batches[range]);
            if let Some(chunk) = self.chunks.last_mut() {
                chunk.end = header.next_offset();
                chunk.max_timestamp = chunk.max_timestamp.max(latest);
            }
        }
    }

    fn close_chunk(&mut self) {
        if let Some(chunk) = self.chunks.last_mut().filter(|_| !self.open.is_empty()) {
            chunk.len = self.open.len() as u32;
            chunk.crc = crc32c::crc32c(&self.open);
            self.parts.push(std::mem::take(&mut self.open).freeze());
        }
    }

    /// Returns the parts of the object, and its footer. `aborted` and `state` are the log's for the [extent](Self::extent).
    pub fn finish(
        mut self,
        aborted: Vec<AbortedTransaction>,
        mut state: StartState,
        earlier: Manifest,
        is_backup: bool,
        now_ms: i64,
    ) -> (Vec<Bytes>, Footer) {
        self.close_chunk();
        let ObjectBuilder { extent, chunks, mut parts, .. } = self;
        let extent = match extent.max_timestamp {
            NO_TIMESTAMP => Extent { newest_ms: now_ms, ..extent },
            latest => extent.with_latest(latest),
        };
        let producers = extent.bytes()..extent.bytes() + state.producers.len() as u64;
        parts.push(std::mem::take(&mut state.producers));
        let footer = Footer { extent, chunks, aborted, state, producers, earlier, is_backup };
        parts.push(sealed::seal(&footer).into());
        (parts, footer)
    }
}

impl Head {
    /// The head of a partition whose newest object has this footer.
    pub fn of(id: &ObjectId, footer: &Footer) -> Option<Head> {
        let last_epoch = footer.state.epochs.last().map(|start| start.epoch);
        Some(Head { page: footer.manifest(id).as_page()?, last_epoch, is_backup: footer.is_backup })
    }
}
