//! Asks the source whether it still has batches of the transactions that are open in a copy. If so, it has their markers, too
//! (`core/link/markers`).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use chronik_client::Connection;
use chronik_core::link::{producers_with_gap, with_aborts};
use chronik_core::metadata::link::COPY_ANEW;
use chronik_protocol::ids::{Offset, ProducerId};
use chronik_protocol::record_batch::{Batches, Crc};
use chronik_storage::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::protocol::VersionRange;

use super::copier::Copier;
use super::partition::{Cursor, PartitionCopy};
use super::source::{self, topic_name};

/// The first batch is usually the one that is looked for. Each further fetch is twice as large.
const FIRST_BYTES: i32 = 16 << 10;
const BYTES_MAX: i32 = 1 << 20;
const WAIT: Duration = Duration::from_millis(500);
const RECORDS_HIDDEN: &str = "The source has compacted away the records of a transaction before its outcome was copied. They count as aborted here.";

/// `batches`, which follow `cursor`, with a marker for each transaction that may have lost its own. `None` if they cannot be copied.
///
/// The source is asked after it has sent the batches, so a batch that it has now proves that they lack no marker.
///
/// # Errors
/// If the connection fails.
pub(super) async fn complete(
    copier: &Copier,
    connection: &mut Connection,
    (copy, cursor): (&PartitionCopy, &Cursor),
    (batches, source_start): (Bytes, Offset),
) -> Result<Option<Bytes>> {
    let mut markers = copy.partition.abort_markers();
    let suspects =
        producers_with_gap(&batches, cursor.end, markers.iter().map(|it| it.producer_id).collect());
    if suspects.is_empty() {
        return Ok(Some(batches));
    }
    let producers = PartitionHandle::producers(&*copy.partition).into_iter();
    let mut starts: BTreeMap<ProducerId, Offset> = producers
        .filter(|it| suspects.contains(&it.id))
        .filter_map(|it| Some((it.id, it.transaction_start?)))
        .collect();
    let (mut from, mut bytes_max) = (source_start, FIRST_BYTES);
    while let Some(offset) = starts.values().min().map(|start| from.max(*start)).filter(|it| *it < cursor.end)
    {
        let data = fetch(connection, copy, cursor, offset, bytes_max).await?;
        for (header, _) in Batches::new(&data.records.unwrap_or_default(), Crc::Check).map_while(Result::ok) {
            let start = starts.get(&header.producer_id).copied().unwrap_or(Offset::MAX);
            // An emptied batch keeps its marker, too.
            if (start..cursor.end).contains(&header.base_offset) {
                starts.remove(&header.producer_id);
            }
            from = from.max(header.next_offset());
        }
        if from <= offset {
            let unsent = || "The source does not send the records of an open transaction.".to_owned();
            let error = ResponseError::try_from_code(data.error_code);
            copy.interrupt(Some(error.map_or_else(unsent, |error| source::refusal(error, "Read"))));
            return Ok(None);
        }
        bytes_max = BYTES_MAX.min(bytes_max * 2);
    }
    markers.retain(|marker| starts.contains_key(&marker.producer_id));
    if markers.is_empty() {
        return Ok(Some(batches));
    }
    // Retention also deletes committed records that nothing has replaced, and this copy may be meant to keep those.
    let may_abort = copier.follows_retention || starts.values().all(|start| *start >= source_start);
    let Some(completed) = may_abort.then(|| with_aborts(&batches, cursor.end, markers)).flatten() else {
        let why = "the source has removed records and markers before they were copied, and the outcome of a transaction is unknown";
        copy.fail(why, COPY_ANEW);
        return Ok(None);
    };
    // Compaction here would remove those records anyway.
    let hides_records = completed != batches && !copy.partition.settings().topic.cleanup.compact;
    Ok((!hides_records || copy.ensure_warning(RECORDS_HIDDEN)).then_some(completed))
}

async fn fetch(
    connection: &mut Connection,
    copy: &PartitionCopy,
    cursor: &Cursor,
    offset: Offset,
    bytes_max: i32,
) -> Result<PartitionData> {
    let partition = FetchPartition::default()
        .with_partition(copy.partition.id.partition)
        .with_current_leader_epoch(cursor.leader.epoch)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(bytes_max);
    let topic = FetchTopic::default()
        .with_topic(topic_name(&copy.partition.topic))
        .with_topic_id(copy.source_id().unwrap_or_default())
        .with_partitions(vec![partition]);
    let versions = VersionRange { min: 4, max: source::FETCH_BY_ID - i16::from(copy.source_id().is_none()) };
    let response = connection.call_in(versions, &source::fetch_request(vec![topic], bytes_max, WAIT)).await?;
    Ok(response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default())
}
