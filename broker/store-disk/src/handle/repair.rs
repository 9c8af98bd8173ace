//! Answers another replica that repairs its segments.

use std::ops::Range;
use std::sync::Arc;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchRewriter, Batches, Crc};
use chronik_logic_data::blob::Blob;
use chronik_logic_data::compaction::Transactions;
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::replication::{RepairAnswer, RepairRequest, SourceLog};

use crate::handle::PartitionHandle;
use crate::partition::repair::source::SourceError;
use crate::partition::{Partition, ReadBytes};

/// The maximum size of an answer, unless its only batch is larger.
const ANSWER_BYTES: usize = 1 << 20;

/// Answers a damaged replica.
///
/// # Errors
/// The reason why this replica does not have the records.
pub async fn read_for_repair(
    partition: Arc<Partition>,
    request: RepairRequest,
) -> Result<RepairAnswer, SourceError> {
    if request.is_search {
        return search(partition, request.offsets).await;
    }

    let Range { start, end } = request.offsets;
    let cleaned_before = check_source(&partition, &request).await?;

    let read = if request.is_whole_copy {
        partition.read_committed(start, end, ANSWER_BYTES, FirstBatch::Always)
    } else {
        partition.read(start, end, ANSWER_BYTES, FirstBatch::Always)
    };
    let read = read.await?;

    // Records that were deleted meanwhile must not be mistaken for compacted ones.
    let cleaned_after = check_source(&partition, &request).await?;

    let batches = without_aborted_records(read)?;
    Ok(RepairAnswer { batches: Blob(batches.into()), cleaned_to: (cleaned_before, cleaned_after), log: None })
}

/// Answers with the intact batches that this disk has, in the log or not. An error means that it is worth asking again.
async fn search(partition: Arc<Partition>, offsets: Range<Offset>) -> Result<RepairAnswer, SourceError> {
    let truncated_at = partition.repairing().truncated_at();
    let end = partition.repairing().durable_end();
    let epoch = partition.status().epoch_at(offsets.start);

    // Only a request without offsets asks about the log itself.
    let this = partition.clone();
    let ((batches, has_met_damage), holes, outline) = if offsets.is_empty() {
        let holes = partition.disk.readers.run(move || Ok(current_holes(&this, offsets.start))).await?;
        ((Vec::new(), false), holes, partition.keeping().outline())
    } else {
        let searching = move || this.reader().search_disk(offsets, ANSWER_BYTES);
        (partition.disk.readers.run(searching).await?, partition.repairing().holes(), None)
    };
    let this = partition.clone();
    let source = partition.disk.readers.run(move || Ok(this.repairing().source_state())).await?;
    // The batches get their epochs from the log, which must be the one that they were read from.
    if partition.status().is_truncating() || partition.repairing().truncated_at() != truncated_at {
        return Err(SourceError::Truncating);
    }

    let is_damaged = !source.is_healthy || partition.status().is_incomplete() || !partition.is_open();
    Ok(RepairAnswer {
        batches: Blob(batches.into()),
        cleaned_to: (source.cleaned_to, source.cleaned_to),
        log: Some(SourceLog { end, epoch, is_damaged, holes, outline, is_range_intact: !has_met_damage }),
    })
}

/// The recorded holes, except those that this disk can fill from `from` on. A file may have been unreadable for one start, or a
/// run may have lost only its item in the WAL, and only the last replica that may lead searches its disk for them. Blocks.
fn current_holes(partition: &Partition, from: Offset) -> Vec<Range<Offset>> {
    let mut holes = Vec::new();
    for hole in partition.repairing().holes() {
        let first = hole.start.max(from);
        if first >= hole.end || !has_batch_at(partition, first) {
            holes.push(hole);
        }
    }
    holes
}

/// Whether any of the partition's files has an intact batch with this offset. Blocks.
fn has_batch_at(partition: &Partition, offset: Offset) -> bool {
    partition.reader().search_disk(offset..offset + 1, 0).is_ok_and(|(batches, _)| !batches.is_empty())
}

/// Checks that this replica can answer the request, and returns how far its log is compacted.
async fn check_source(partition: &Arc<Partition>, request: &RepairRequest) -> Result<Offset, SourceError> {
    let this = partition.clone();
    let source = partition.disk.readers.run(move || Ok(this.repairing().source_state())).await?;

    let offsets = partition.offsets();
    let limit = if request.is_whole_copy { offsets.last_stable } else { offsets.high_watermark };
    if !partition.is_whole() || request.is_whole_copy && source.has_damage {
        Err(SourceError::Damaged)
    } else if request.offsets.start < offsets.log_start || request.offsets.end > limit {
        Err(SourceError::OutOfRange(offsets.log_start..limit))
    } else {
        Ok(source.cleaned_to)
    }
}

/// Joins the batches. Of an aborted one, only the header stays, which has the producer's sequence.
fn without_aborted_records(read: ReadBytes) -> Result<Vec<u8>, SourceError> {
    let transactions = Transactions::new(read.aborted);
    let mut batches = Vec::new();
    for piece in read.pieces {
        for batch in Batches::new(&piece, Crc::Skip) {
            let (header, range) = batch?;
            if !header.is_control() && transactions.is_aborted(&header) {
                batches.extend(BatchRewriter::new(&header, None).finish(&[]));
            } else {
                batches.extend_from_slice(&piece.slice(range));
            }
        }
    }
    Ok(batches)
}
