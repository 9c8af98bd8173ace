//! Loads a state machine by replaying its partition.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_protocol::compression;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc, EndMarker, HEADER_LEN, RecordIter};
use chronik_logic_data::log::FirstBatch;
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::partition::ReadError;
use tokio::sync::Notify;

use super::{Machine, Origin};

/// The number of bytes read at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// How often the high watermark is checked in addition to notifications.
const CHECK_EVERY: Duration = Duration::from_secs(1);

const TIER_CHECKED_EVERY: Duration = Duration::from_millis(50);

/// Statistics of a load.
pub struct LoadStats {
    pub began: Instant,
    pub records: u64,
    /// Records and batches that could not be decoded.
    pub unreadable: u64,
}

/// Replays everything below `to` into `machine`. The records below each of `restored_ends` were restored from an earlier cluster.
/// `times` returns the time that replaces those in the records of an epoch.
///
/// # Errors
/// When the partition cannot be read. Records that cannot be decoded are skipped, as in Kafka.
pub async fn load<M: Machine>(
    reader: &Arc<dyn PartitionHandle>,
    machine: M,
    restored_ends: &[Offset],
    to: Offset,
    times: impl Fn(LeaderEpoch) -> Option<i64> + Clone + Send + 'static,
) -> Result<(M, LoadStats), ReadError> {
    let stats = LoadStats { began: Instant::now(), records: 0, unreadable: 0 };
    let mut loaded = (machine, stats);
    let mut from = reader.offsets().log_start;
    for (later_restores, end) in restored_ends.iter().copied().enumerate().rev() {
        loaded = replay_range(reader, loaded, from..end.min(to), times.clone()).await?;
        loaded.0.replayed_restored(later_restores);
        from = from.max(end);
    }
    replay_range(reader, loaded, from..to, times).await
}

/// Replays a range of offsets, a chunk at a time. The machine is passed by value, because it moves to another thread and back.
async fn replay_range<M: Machine>(
    reader: &Arc<dyn PartitionHandle>,
    (mut machine, mut stats): (M, LoadStats),
    Range { start: mut from, end: to }: Range<Offset>,
    times: impl Fn(LeaderEpoch) -> Option<i64> + Clone + Send + 'static,
) -> Result<(M, LoadStats), ReadError> {
    while from < to {
        let read = reader.read(from, to, CHUNK_BYTES, FirstBatch::Always).await?;
        if read.is_empty() {
            // Compaction has removed the rest.
            break;
        }

        let times = times.clone();
        // Decoding may take long, and must not block the runtime's threads.
        let replayed = tokio::task::spawn_blocking(move || {
            let mut next = from;
            for piece in &read.pieces {
                next = replay(&mut machine, piece, from, &times, &mut stats).max(next);
            }
            (machine, stats, next)
        });
        let next;
        (machine, stats, next) =
            replayed.await.map_err(|e| ReadError::Storage(format!("loading was cancelled: {e}")))?;

        if next <= from {
            return Err(ReadError::Storage(format!("no records could be read after offset {from}")));
        }
        from = next;
    }
    Ok((machine, stats))
}

/// Waits until everything that has been appended so far is committed, also by a previous machine or leader. Returns its end.
///
/// # Errors
/// When the partition was closed, or nobody needs it any more.
pub async fn committed(
    reader: &Arc<dyn PartitionHandle>,
    is_needed: impl Fn() -> bool,
) -> Result<Offset, ReadError> {
    // A log that has to continue at the end of the tier, or to replace lost markers, does not know its own end yet.
    while reader.awaits_tier() || reader.awaits_coordinators() {
        if !is_needed() {
            return Err(ReadError::NotLeader);
        }
        tokio::time::sleep(TIER_CHECKED_EVERY).await;
    }

    let to = reader.offsets().log_end;
    if reader.offsets().high_watermark >= to {
        return Ok(to);
    }

    let notify = Arc::new(Notify::new());
    let listeners = reader.listeners();
    let listener = listeners.add(notify.clone());
    let waited = loop {
        // Check after adding the listener, so that no change is missed.
        if reader.offsets().high_watermark >= to {
            break Ok(to);
        }
        // A closed partition never gets there. Reading it returns the reason.
        if let Err(closed) = reader.read(to, to, 0, FirstBatch::IfItFits).await {
            break Err(closed);
        }
        if !is_needed() {
            break Err(ReadError::NotLeader);
        }
        let _ = tokio::time::timeout(CHECK_EVERY, notify.notified()).await;
    };
    listeners.remove(listener);
    waited
}

/// Replays the batches of a piece, from the offset `from` on. Returns the offset after the last one.
fn replay<M: Machine>(
    machine: &mut M,
    piece: &Bytes,
    from: Offset,
    times: impl Fn(LeaderEpoch) -> Option<i64>,
    stats: &mut LoadStats,
) -> Offset {
    let mut next = from;
    for batch in Batches::new(piece, Crc::Skip) {
        let (header, range) = match batch {
            Ok(batch) => batch,
            Err(e) => {
                tracing::error!("cannot read a batch of {} after offset {next}: {e}", M::TOPIC);
                stats.unreadable += 1;
                break;
            }
        };
        next = header.next_offset();

        if header.is_control() {
            replay_control(machine, &header, &piece[range], stats);
        } else {
            let body = piece.slice(range.start + HEADER_LEN..range.end);
            replay_records(machine, &header, &body, from, times(header.leader_epoch), stats);
        }
    }
    next
}

/// Replays a control batch, which ends a producer's transaction.
fn replay_control<M: Machine>(machine: &mut M, header: &BatchHeader, batch: &[u8], stats: &mut LoadStats) {
    match EndMarker::of(header, batch) {
        Some(marker) => {
            machine.replay_end(marker);
            stats.records += 1;
        }
        // Compaction has removed the marker.
        None if header.record_count == 0 => {}
        None => {
            let offset = header.base_offset;
            tracing::error!(offset, "skipping an unknown control batch of {}", M::TOPIC);
            stats.unreadable += 1;
        }
    }
}

/// Replays the records in the `body` of a batch, from the offset `from` on. For `at_ms`, see [`Machine::replay`].
fn replay_records<M: Machine>(
    machine: &mut M,
    header: &BatchHeader,
    body: &Bytes,
    from: Offset,
    at_ms: Option<i64>,
    stats: &mut LoadStats,
) {
    let records = match compression::decompress(header.attributes, body) {
        Ok(records) => records,
        Err(e) => {
            let offset = header.base_offset;
            tracing::error!(offset, "skipping a batch of {} that cannot be decompressed: {e}", M::TOPIC);
            stats.unreadable += 1;
            return;
        }
    };

    let origin = Origin { producer_id: header.producer_id, producer_epoch: header.producer_epoch };
    for record in RecordIter::decompressed(header, &records) {
        let replayed = match &record {
            // A read may begin in the middle of a batch.
            Ok(record) if record.offset < from => continue,
            Ok(record) => machine
                .replay(at_ms, origin, record.key.unwrap_or_default(), record.value)
                .map_err(|why| (record.offset, why.to_string())),
            Err(e) => Err((header.base_offset, e.to_string())),
        };

        match replayed {
            Ok(()) => stats.records += 1,
            Err((offset, why)) => {
                tracing::error!(offset, "skipping a record of {} that cannot be decoded: {why}", M::TOPIC);
                stats.unreadable += 1;
            }
        }
    }
}
