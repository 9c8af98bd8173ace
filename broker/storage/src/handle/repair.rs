//! Answers another replica that repairs its segments.

use std::ops::Range;
use std::sync::Arc;

use chronik_core::compaction::Transactions;
use chronik_protocol::record_batch::{BatchRewriter, Batches, Crc};

use crate::Blob;
use crate::handle::PartitionHandle;
use crate::partition::Partition;
use crate::partition::repair::source::{RepairAnswer, RepairRequest, SourceError};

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
    let RepairRequest { offsets: Range { start, end }, is_whole_copy, .. } = request;
    let check = || async {
        let this = partition.clone();
        let source = partition.disk.readers.run(move || Ok(this.repairing().source_state())).await?;
        let offsets = partition.offsets();
        let limit = if is_whole_copy { offsets.last_stable } else { offsets.high_watermark };
        if !partition.is_whole() || is_whole_copy && source.has_damage {
            Err(SourceError::Damaged)
        } else if start < offsets.log_start || end > limit {
            Err(SourceError::OutOfRange(offsets.log_start..limit))
        } else {
            Ok(source.cleaned_to)
        }
    };
    let before = check().await?;
    let read = match is_whole_copy {
        true => partition.read_committed(start, end, ANSWER_BYTES, true),
        false => partition.read(start, end, ANSWER_BYTES, true),
    };
    let read = read.await?;
    // Records that were deleted meanwhile must not be mistaken for compacted ones.
    let cleaned_to = (before, check().await?);
    let (transactions, mut batches) = (Transactions::new(read.aborted), Vec::new());
    for piece in read.pieces {
        for batch in Batches::new(&piece, Crc::Skip) {
            let (header, range) = batch?;
            match !header.is_control() && transactions.is_aborted(&header) {
                // The header has the producer's sequence.
                true => batches.extend(BatchRewriter::new(&header, None).finish(&[])),
                false => batches.extend_from_slice(&piece.slice(range)),
            }
        }
    }
    Ok(RepairAnswer { batches: Blob(batches.into()), cleaned_to })
}
