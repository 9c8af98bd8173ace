//! Searches the records on this broker by their timestamps.

use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Compression, Crc, record_times};
use chronik_logic_data::log::{FirstBatch, TimestampAndOffset, TimestampPlan};

use super::{check_readable, disk};
use crate::partition::{FoundOffset, Partition, ReadError};
use crate::segments::Selection;

/// The bytes that a search reads at a time. The index leads it to within twice as many.
pub(super) const SEARCH_BYTES: usize = 32 << 10;

/// The result of searching a part of the log.
enum Searched {
    Found(FoundOffset),
    /// There is no such record before this offset.
    ContinueAt(Offset),
}

/// Searches the records that this broker has of a partition by their timestamps.
#[derive(Clone, Copy)]
pub(crate) struct TimeSearch<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl TimeSearch<'_> {
    /// Finds the first record of `timestamp` or later, from `from` on and below the offset `to`.
    pub(crate) async fn search_time(
        self,
        timestamp: i64,
        mut from: Offset,
        to: Offset,
    ) -> Result<Option<FoundOffset>, ReadError> {
        check_readable(&self.partition.state())?;

        while from < to {
            let plan = self.partition.state().log.offset_for_timestamp(timestamp, from);
            let this = self.partition.arc();
            let readers = &self.partition.disk.readers;
            let searched = match plan {
                TimestampPlan::Found(found) if found.offset < to => {
                    self.search_batch(found, timestamp, to).await
                }
                TimestampPlan::Found(_) | TimestampPlan::NotFound => break,
                TimestampPlan::Wal { from, up_to, .. } => {
                    readers
                        .run(move || Ok(this.time_search().search_next_batches(timestamp, from..up_to)))
                        .await?
                }
                TimestampPlan::Segment { from, up_to } => {
                    readers
                        .run(move || Ok(this.time_search().search_segments(timestamp, from..up_to)))
                        .await?
                }
            };

            from = match searched {
                Ok(Searched::Found(found)) => return Ok(Some(found).filter(|found| found.offset < to)),
                Ok(Searched::ContinueAt(next)) => next,
                // Records were deleted meanwhile.
                Err(ReadError::OutOfRange { offset, log_start, .. }) if offset < log_start => log_start,
                Err(e) => return Err(e),
            };
        }
        Ok(None)
    }

    /// Finds the exact record in a batch in memory. If it is compressed, the plan has only looked at its header.
    async fn search_batch(
        self,
        found: TimestampAndOffset,
        timestamp: i64,
        to: Offset,
    ) -> Result<Searched, ReadError> {
        let read = self.partition.reader().read_pieces(found.offset, to, 1, FirstBatch::Always).await?;
        let header = read.pieces.first().and_then(|batch| BatchHeader::parse(batch).ok());
        let Some(header) = header.filter(|header| header.compression() != Ok(Compression::None)) else {
            let TimestampAndOffset { timestamp, offset, leader_epoch } = found;
            return Ok(Searched::Found(FoundOffset { timestamp, offset, leader_epoch }));
        };
        let exact = self
            .partition
            .disk
            .readers
            .run(move || Ok(first_at(&read.pieces, timestamp, found.offset)))
            .await?;
        Ok(exact.map_or(Searched::ContinueAt(header.next_offset()), Searched::Found))
    }

    /// Searches at the first place to which the indexes point. Blocks.
    fn search_segments(self, timestamp: i64, offsets: Range<Offset>) -> Result<Searched, ReadError> {
        let found = self.partition.on_disk().segments.find_time(timestamp, offsets.start);
        match found.map_err(|e| disk::segment_error(self.partition, &e))? {
            Some((_, start)) if start < offsets.end => {
                self.search_next_batches(timestamp, start..offsets.end)
            }
            _ => Ok(Searched::ContinueAt(offsets.end)),
        }
    }

    /// Searches the first batches with these offsets. Blocks.
    fn search_next_batches(self, timestamp: i64, offsets: Range<Offset>) -> Result<Searched, ReadError> {
        let wanted = Selection {
            from: offsets.start,
            to: offsets.end,
            max_bytes: SEARCH_BYTES,
            first_batch: FirstBatch::Always,
        };
        let read = disk::read(self.partition, wanted)?;
        Ok(match first_at(&read.pieces, timestamp, offsets.start) {
            Some(found) => Searched::Found(found),
            None => Searched::ContinueAt(read.end().unwrap_or(offsets.end)),
        })
    }
}

/// The first record from the offset `from` on with this timestamp or a later one.
pub(crate) fn first_at(pieces: &[Bytes], timestamp: i64, from: Offset) -> Option<FoundOffset> {
    for piece in pieces {
        let batches = Batches::new(piece, Crc::Skip).flatten();
        for (header, range) in batches.filter(|(header, _)| header.timestamp_bound() >= timestamp) {
            let mut times = record_times(&header, &piece[range]);
            if let Some((offset, timestamp)) =
                times.find(|(offset, time)| *offset >= from && *time >= timestamp)
            {
                return Some(FoundOffset { timestamp, offset, leader_epoch: header.leader_epoch });
            }
        }
    }
    None
}

/// The latest timestamp of the records from `from` on, if it is later than `latest`. Begins with the newest batch, so that
/// usually no other batch has to be decompressed.
pub(crate) fn latest_in(pieces: &[Bytes], from: Offset, mut latest: i64) -> i64 {
    for piece in pieces.iter().rev() {
        let batches: Vec<_> = Batches::new(piece, Crc::Skip).flatten().collect();
        for (header, range) in batches.into_iter().rev() {
            if header.timestamp_bound() > latest {
                let times = record_times(&header, &piece[range]).filter(|(offset, _)| *offset >= from);
                latest = times.map(|(_, time)| time).fold(latest, i64::max);
            }
        }
    }
    latest
}
