//! Asks the source whether it still has batches of the transactions that are open in a copy. If so, it has their markers, too
//! (`logic-data/link/markers`).
//!
//! A *gap* is a range of offsets that the source's batches skip, because it has removed what was there. An added abort
//! marker needs such an offset, since the copy keeps the source's offsets.
//!
//! The *source* is the cluster that a link copies from, and the *copy* is the partition here. A copy *follows retention* if it
//! deletes what the source deletes. A *suspect* is a producer with an open transaction whose marker may have been in a gap.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, ProducerId};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_client::Connection;
use chronik_logic_data::link::{NewBatches, producers_with_gap, with_aborts};
use chronik_logic_data::metadata::link::DIVERGED_ADVICE;
use chronik_store_disk::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;

use super::copier::Copier;
use super::partition::{Cursor, PartitionCopy};
use super::source;

/// The size of the first fetch, whose first batch is usually the one that is looked for. Each further fetch is twice as large.
const FIRST_BYTES: i32 = 16 << 10;
const BYTES_MAX: i32 = 1 << 20;
const WAIT: Duration = Duration::from_millis(500);
const RECORDS_HIDDEN: &str = "The source has compacted away the records of a transaction before its \
                              outcome was copied. They count as aborted here.";

/// The first offsets of open transactions.
type Starts = BTreeMap<ProducerId, Offset>;

/// The batches of `new`, with an abort marker for each transaction whose marker the source may have removed. `None` if they
/// cannot be copied now: the copy has failed, the source does not answer, or aborts or a warning have to be stored first.
///
/// # Errors
/// If the connection fails.
pub(super) async fn add_missing_aborts(
    copier: &Copier,
    connection: &mut Connection,
    copy: &PartitionCopy,
    cursor: &Cursor,
    new: &NewBatches,
    data: &PartitionData,
) -> Result<Option<Bytes>> {
    let mut markers = copy.partition.linked().abort_markers();
    // `markers` has an abort marker for each open transaction. Without one, or without new batches, nothing is added.
    let Some([_, last]) = new.ends.filter(|_| !markers.is_empty()) else {
        return Ok(Some(new.bytes.clone()));
    };

    // A marker can only be missing where the offsets have a gap.
    let suspects =
        producers_with_gap(&new.bytes, cursor.end, markers.iter().map(|marker| marker.producer_id).collect());
    let stored = copy.stored_aborts();
    if suspects.is_empty() && stored.is_empty() {
        return Ok(Some(new.bytes.clone()));
    }

    // `stored` has the first offsets of the transactions that were found to be aborted earlier. About the other suspects,
    // the source is asked.
    let (mut aborts, mut unknown): (Starts, Starts) = PartitionHandle::producers(&*copy.partition)
        .into_iter()
        .filter_map(|producer| Some((producer.id, producer.transaction_start?)))
        .partition(|(_, start)| stored.contains(start));
    unknown.retain(|id, _| suspects.contains(id));
    let Some(removed) = removed_at_source(connection, copy, cursor, unknown, data.log_start_offset).await?
    else {
        return Ok(None);
    };
    aborts.extend(&removed);
    if aborts.is_empty() {
        return Ok(Some(new.bytes.clone()));
    }
    markers.retain(|marker| aborts.contains_key(&marker.producer_id));

    // A transaction that began before the source's log start may have been removed by retention. That also deletes
    // committed records which nothing has replaced, and a copy that does not follow retention is meant to keep those.
    let may_abort = copier.follows_retention || removed.values().all(|start| *start >= data.log_start_offset);
    // A single abort takes the gap's first offset, so the copy cannot pass the gap without it. With several, the copy may
    // pass the gap before all are appended, and later fetches would not show that the others are needed. So they are stored
    // in the metadata first.
    let needs_storing = !removed.is_empty() && aborts.len() > 1;

    // Markers that find no gap among these batches may find one among later ones.
    let has_more = last.next_offset() < data.high_watermark;
    let batches = match with_aborts(&new.bytes, cursor.end, markers) {
        Some((batches, unplaced)) if may_abort && (unplaced == 0 || has_more) => batches,
        _ => {
            let why = "the source has removed records and markers before they were copied, and the \
                       outcome of a transaction is unknown";
            copy.fail(why, DIVERGED_ADVICE);
            return Ok(None);
        }
    };

    // The batches are fetched again when the metadata has the aborts, or the warning.
    if needs_storing {
        copy.store_aborts(aborts.into_values().collect());
        return Ok(None);
    }
    // An added abort hides the transaction's records, which needs a warning unless compaction here would remove them
    // anyway.
    let hides_records = batches != new.bytes && !copy.partition.settings().topic.cleanup.compact;
    if hides_records && !copy.ensure_warning(RECORDS_HIDDEN) {
        return Ok(None);
    }
    Ok(Some(batches))
}

/// The transactions among `starts` of which the source has no batch any more; `None` if it does not answer.
///
/// Compaction removes a marker only after all batches of its transaction. The source is asked after it has sent the new
/// batches, so if it still has a batch of a transaction, that transaction's marker was not removed from them.
///
/// It reads the source's log from the earliest of `starts` up to the end of the copy, and drops each transaction of which
/// it finds a batch. `source_start` is the source's log start offset.
async fn removed_at_source(
    connection: &mut Connection,
    copy: &PartitionCopy,
    cursor: &Cursor,
    mut starts: Starts,
    source_start: Offset,
) -> Result<Option<Starts>> {
    let mut from = source_start;
    let mut bytes_max = FIRST_BYTES;
    while let Some(&first_start) = starts.values().min() {
        let offset = from.max(first_start);
        if offset >= cursor.end {
            break;
        }

        let topic = copy.fetch_topic(vec![copy.fetch_partition(cursor, bytes_max).with_fetch_offset(offset)]);
        let request = source::fetch_request(vec![topic], bytes_max, WAIT);
        let response =
            connection.call_in(source::fetch_versions(copy.source_id().is_some()), &request).await?;
        let data =
            response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();

        for (header, _) in Batches::new(&data.records.unwrap_or_default(), Crc::Check).map_while(Result::ok) {
            // For a producer that is not looked for, `Offset::MAX` makes the range below empty.
            let start = starts.get(&header.producer_id).copied().unwrap_or(Offset::MAX);
            // A batch counts even if compaction has removed all its records: the source keeps the marker as long as the
            // batch.
            if (start..cursor.end).contains(&header.base_offset) {
                starts.remove(&header.producer_id);
            }
            from = from.max(header.next_offset());
        }

        // Without progress, the same request would be repeated forever.
        if from <= offset {
            let why = match ResponseError::try_from_code(data.error_code) {
                Some(error) => source::refusal(error, "Read").to_string(),
                None => "The source does not send the records of an open transaction.".to_owned(),
            };
            copy.interrupt(Some(why));
            return Ok(None);
        }
        bytes_max = BYTES_MAX.min(bytes_max * 2);
    }
    Ok(Some(starts))
}
