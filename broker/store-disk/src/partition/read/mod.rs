//! Reads records of a partition: from memory, from the write-ahead log, or from segments.

mod disk;
mod intact;
pub(super) mod latest;
pub(super) mod results;
pub(super) mod search;
pub(super) mod threads;

use std::io;
use std::sync::Mutex;

use bytes::Bytes;
use chronik_base_protocol::compression;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{Batches, Crc, RecordIter};
use chronik_base_threads::lock;
use chronik_logic_data::log::{FirstBatch, ReadPlan, ReadRequest, ReadUpTo, WalSpan, trim_run};

use super::{Partition, ReadBytes, ReadError, Rest, State, check_open};
use crate::segments::Selection;

/// How often a read is tried. It fails if the segment writer moves the bytes from the write-ahead log into a segment
/// meanwhile.
const MAX_ATTEMPTS: usize = 4;

fn check_readable(state: &State) -> Result<(), ReadError> {
    check_open(state, ReadError::NotLeader, ReadError::Storage)
}

/// Where the first of the wanted records are. On a disk, they may be read up to the given offset.
enum Source {
    Memory(ReadBytes),
    Wal(WalSpan, Offset),
    Segment(Offset),
}

/// Finds the first of the `wanted` records, without any I/O. Records in memory are returned; for those on a disk, the
/// result says where to read.
fn plan(state: &State, wanted: Selection) -> Result<Source, ReadError> {
    check_readable(state)?;
    let Selection { from, to, max_bytes, first_batch } = wanted;
    let log = &state.log;

    // `log.read` cannot stop at any offset, only at one of the log's ends: take the first that covers `to`. The sealed end
    // includes the records that are still being written to the write-ahead log.
    let (limit, up_to) = match (log.last_stable_offset(), log.high_watermark()) {
        (stable, _) if to <= stable => (stable, ReadUpTo::LastStableOffset),
        (_, committed) if to <= committed => (committed, ReadUpTo::HighWatermark),
        _ if to <= log.durable_end() => (log.durable_end(), ReadUpTo::DurableEnd),
        _ => (log.sealed_end(), ReadUpTo::SealedEnd),
    };
    let planned = log.read(&ReadRequest { from, max_bytes, first_batch, up_to }).map_err(|e| {
        ReadError::OutOfRange { offset: e.offset, log_start: e.log_start, log_end: e.log_end }
    })?;

    let mut read = ReadBytes::default();
    match planned {
        ReadPlan::Wal { span, up_to } => return Ok(Source::Wal(span, up_to.min(to))),
        ReadPlan::Segment { up_to, .. } => return Ok(Source::Segment(up_to.min(to))),
        ReadPlan::Memory(pieces) => read.pieces = pieces,
        ReadPlan::Empty => {}
    }

    // The log may have grown since the caller chose `to`, so batches beyond `to` are cut off, from the last piece backwards.
    while limit > to
        && let Some(last) = read.pieces.pop()
    {
        let kept = trim_run(&last, from, usize::MAX, FirstBatch::IfItFits, to);
        if !kept.is_empty() {
            read.pieces.push(kept);
            break;
        }
    }

    // A Fetch has to know whether more records follow, to decide whether it waits.
    let end = read.end().unwrap_or(from);
    if end < to.min(limit) {
        // A read of zero bytes with `FirstBatch::Always` finds just the next batch.
        let next_batch = ReadRequest { from: end, max_bytes: 0, first_batch: FirstBatch::Always, up_to };
        read.rest = match log.read(&next_batch) {
            Ok(ReadPlan::Memory(next)) => {
                next.first().and_then(|next| rest_in(next, end, to)).unwrap_or_default()
            }
            Ok(ReadPlan::Wal { .. } | ReadPlan::Segment { .. }) => Rest::Unread,
            Ok(ReadPlan::Empty) | Err(_) => Rest::Nothing,
        };
    }
    Ok(Source::Memory(read))
}

/// The batch that did not fit into a read which has ended at `end`, if it is among `batches`.
pub(super) fn rest_in(batches: &Bytes, end: Offset, to: Offset) -> Option<Rest> {
    let next = trim_run(batches, end, 0, FirstBatch::Always, to);
    (!next.is_empty()).then_some(Rest::TooLarge(next.len()))
}

/// Reads the records that this broker has of a partition.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub(super) partition: &'a Partition,
}

impl Reader<'_> {
    pub(crate) async fn read_pieces(
        self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> Result<ReadBytes, ReadError> {
        let wanted = Selection { from, to, max_bytes, first_batch };
        let source = plan(&self.partition.state(), wanted)?;
        if let Source::Memory(read) = source {
            return Ok(read);
        }
        let this = self.partition.arc();
        self.partition.disk.readers.run(move || Ok(disk::read(&this, wanted))).await?
    }

    /// Reads about `max_bytes` for a follower: also records that are still being flushed here.
    ///
    /// # Errors
    /// When they cannot be read, or do not exist.
    pub async fn read_for_follower(self, from: Offset, max_bytes: usize) -> Result<Bytes, ReadError> {
        let mut read = self.read_pieces(from, Offset::MAX, max_bytes, FirstBatch::Always).await?;
        Ok(match read.pieces.len() {
            1 => read.pieces.remove(0),
            _ => read.pieces.concat().into(),
        })
    }

    /// Reads records together with the aborted transactions among them. The transactions are looked up after the records.
    /// If compaction has removed any meanwhile, its records may have been read without it, so the read is repeated.
    pub(crate) async fn read_decided(
        self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
    ) -> Result<ReadBytes, ReadError> {
        for _ in 0..MAX_ATTEMPTS {
            let removals = self.partition.state().log.transactions().removals();
            let mut read = self.read_pieces(from, to, max_bytes, first_batch).await?;
            let Some(end) = read.end() else { return Ok(read) };
            let state = self.partition.state();
            if state.log.transactions().removals() == removals {
                read.aborted = state.log.aborted_between(from, end);
                return Ok(read);
            }
        }
        Err(ReadError::Storage(
            "transactions were removed repeatedly while their records were read".to_string(),
        ))
    }

    /// Reads a run from the write-ahead log, and verifies the checksum of every batch.
    pub(crate) fn read_span(self, span: WalSpan) -> io::Result<Option<Bytes>> {
        let read = self.partition.disk.wal.read(span.position, span.len as usize)?;
        read.map(|bytes| self.verify_span(span, bytes)).transpose()
    }

    /// Verifies the checksum of every batch in a run that was read from the write-ahead log.
    pub(crate) fn verify_span(self, span: WalSpan, bytes: Bytes) -> io::Result<Bytes> {
        if let Some(e) = Batches::new(&bytes, Crc::Check).find_map(Result::err) {
            self.partition.disk.wal.mark_damaged(span.position);
            return Err(io::Error::other(format!(
                "{}: WAL position {}: {e}",
                self.partition.name(),
                span.position
            )));
        }
        Ok(bytes)
    }
}

/// Decompresses a batch for `read`. Blocks.
///
/// # Errors
/// If it cannot be decompressed.
pub fn with_records<T>(batch: &Bytes, read: impl FnOnce(RecordIter<'_>) -> T) -> io::Result<T> {
    // Decompress one batch at a time, since a small batch may become large.
    static OPENING: Mutex<()> = Mutex::new(());
    let _one = lock(&OPENING);
    let opened = compression::decompress_batch(batch)?;
    Ok(read(RecordIter::new(&opened).map_err(io::Error::other)?))
}
