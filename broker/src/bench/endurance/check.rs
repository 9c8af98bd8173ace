//! After the load, reads all records that must still exist, and compares them with what was sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_client::{Client, Position, Record, batch_header, batches};
use chronik_workload::{Checker, Delivery, Fault};
use serde::Serialize;

use super::consume::is_out_of_range;
use super::run::{Partition, Run};
use super::topics::{Kind, RETENTION_BYTES};

const FETCH_BYTES: i32 = 4 << 20;
/// Partitions read at a time.
const READERS: usize = 4;
/// How often reading a partition is restarted because retention has moved its start.
const ATTEMPTS: usize = 5;
/// How long to retry reads that return nothing.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The results of reading back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ReadBack {
    /// The number of partitions that were read.
    pub partitions: u64,
    /// The number of acknowledged records.
    pub acknowledged: u64,
    /// Acknowledged records deleted by retention.
    pub deleted: u64,
    /// Acknowledged records removed by compaction.
    pub compacted: u64,
    /// Acknowledged records that were read.
    pub read: u64,
}

impl ReadBack {
    fn add(&mut self, other: &ReadBack) {
        self.partitions += other.partitions;
        self.acknowledged += other.acknowledged;
        self.deleted += other.deleted;
        self.compacted += other.compacted;
        self.read += other.read;
    }
}

/// What was read of one partition.
#[derive(Default)]
struct Found {
    checker: Checker,
    records: u64,
    /// The size of their batches.
    bytes: u64,
}

/// Reads all partitions. Missing or wrong records are added to the faults of the run.
///
/// # Errors
/// When the broker cannot be reached or returns an error.
pub async fn all(run: &Arc<Run>) -> Result<ReadBack> {
    let next = Arc::new(AtomicUsize::new(0));
    let readers = (0..READERS).map(|_| {
        let run = Arc::clone(run);
        let next = Arc::clone(&next);
        tokio::spawn(async move {
            let mut client = run.server.connect().await?;
            let mut found = ReadBack::default();
            while let Some(partition) = run.partitions.get(next.fetch_add(1, Relaxed)) {
                if !partition.is_abandoned.load(Relaxed) {
                    found.add(&one(&run, partition, &mut client).await?);
                }
            }
            anyhow::Ok(found)
        })
    });
    let mut found = ReadBack::default();
    for reader in readers.collect::<Vec<_>>() {
        found.add(&reader.await?.context("cannot read back")?);
    }
    Ok(found)
}

/// Reads a partition back, and reports each record that is missing although retention and compaction had to keep it.
async fn one(run: &Run, partition: &Partition, client: &mut Client) -> Result<ReadBack> {
    let place = &partition.place;
    let named = |what: String| format!("{}-{}: {what}", place.topic, place.index);

    for _ in 0..ATTEMPTS {
        let end = partition.next.load(Relaxed);
        let latest = client.list_offset(place.topic, place.index, Position::Latest).await?;
        let start = client.list_offset(place.topic, place.index, Position::Earliest).await?;
        let now = now_ms();
        let Some(found) = read(run, partition, client, start, end).await? else { continue };

        if latest != end {
            run.fault(named(format!("the log ends at {latest}, but {end} was acknowledged")));
        }
        let is_lost =
            |offset: &i64| found.checker.is_lost(place.id(*offset), Delivery::Acknowledged(*offset));
        let missing = if place.kind.compacts() {
            last_of_keys(partition, start, end).into_iter().find(is_lost)
        } else {
            (start..end).find(is_lost)
        };
        if let Some(missing) = missing {
            run.fault(named(format!("the record at {missing} is missing ({start}..{end})")));
        }
        if let Some(fault) = retention_fault(run, partition, start, found.bytes, now) {
            run.fault(named(fault));
        }

        let offsets_left = (end - start).max(0) as u64;
        let read = found.records;
        return Ok(ReadBack {
            partitions: 1,
            acknowledged: end as u64,
            deleted: start.min(end) as u64,
            compacted: offsets_left.saturating_sub(read),
            read,
        });
    }
    bail!(named(format!("retention moved the start of the log {ATTEMPTS} times while it was read")))
}

/// What is wrong if retention has deleted too much of a log, which begins at `start` and has `bytes` left.
fn retention_fault(run: &Run, partition: &Partition, start: i64, bytes: u64, now_ms: i64) -> Option<String> {
    match partition.place.kind {
        Kind::Keyed if start > 0 => {
            Some(format!("the log begins at {start}, although nothing may be deleted"))
        }
        Kind::Sized if start > 0 && bytes < RETENTION_BYTES => {
            Some(format!("only {bytes} bytes are left, less than retention.bytes"))
        }
        Kind::Aged | Kind::Both => {
            let young = partition.first_younger(now_ms, run.times.retention);
            (start > young).then(|| {
                format!(
                    "the log begins at {start}, but records from {young} on are younger than retention.ms"
                )
            })
        }
        _ => None,
    }
}

/// Reads a partition from `start` to `end`, and checks its records. Returns `None` if retention has moved the start.
async fn read(
    run: &Run,
    partition: &Partition,
    client: &mut Client,
    start: i64,
    end: i64,
) -> Result<Option<Found>> {
    let place = &partition.place;
    let mut found = Found::default();
    let mut at = start;
    let mut last_progress = Instant::now();

    while at < end {
        let wait_ms = 0;
        let fetched = match client.fetch(place.topic, place.index, at, FETCH_BYTES, wait_ms).await {
            Ok(fetched) => fetched,
            Err(error) if is_out_of_range(&error) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        found.bytes += whole_bytes(&fetched.records);

        let before = at;
        for batch in batches(fetched.records) {
            let batch = batch?;
            check_records(run, partition, &batch.records()?, at, &mut found);
            at = at.max(batch.next_offset);
        }

        if at > before {
            last_progress = Instant::now();
        } else if fetched.high_watermark <= at || place.kind.compacts() {
            // No more records will come: the log ends here, or compaction may have removed the rest. The caller reports a
            // record that is missing although it had to be kept, such as the newest of a key.
            break;
        }
        ensure!(
            last_progress.elapsed() < STALLED_AFTER,
            "{}-{}: no records are returned at {at} of {end}",
            place.topic,
            place.index
        );
    }
    Ok(Some(found))
}

/// Checks the contents of records, and adds them to `found`. A batch may begin before the offset `from` of its fetch.
fn check_records(run: &Run, partition: &Partition, records: &[Record], from: i64, found: &mut Found) {
    let place = &partition.place;
    for record in records {
        run.check(place, record);

        let offset = record.offset;
        if offset < from {
            continue;
        }
        if found.checker.read(place.id(offset), Delivery::Acknowledged(offset), offset)
            == Some(Fault::Doubled)
        {
            run.fault(format!("{}-{}: offset {offset} was returned twice", place.topic, place.index));
        } else {
            found.records += 1;
        }
    }
}

/// The size of all complete batches.
fn whole_bytes(records: &Bytes) -> u64 {
    let mut rest = records.as_ref();
    let mut bytes = 0;
    while let Some(length) = rest.get(batch_header::LENGTH..).and_then(<[u8]>::first_chunk) {
        let whole = 12 + i32::from_be_bytes(*length).max(0) as usize;
        let Some(after) = rest.get(whole..) else { break };
        bytes += whole as u64;
        rest = after;
    }
    bytes
}

/// The offset of the newest record of each key in `start..end`, except tombstones, which may have been removed.
fn last_of_keys(partition: &Partition, start: i64, end: i64) -> Vec<i64> {
    let mut last = BTreeMap::new();
    for offset in start..end {
        let shape = partition.place.shape(offset);
        last.insert(shape.key, shape.value_bytes.map(|_| offset));
    }
    last.into_values().flatten().collect()
}
