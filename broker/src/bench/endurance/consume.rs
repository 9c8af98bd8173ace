//! Consumers during the load. Some follow the end of a partition, others read old records of random partitions. All of them
//! verify the records.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_base_threads::lock;
use chronik_client::{ClientError, Position, Record, batches, error_name};
use chronik_workload::random::next;

use super::produce::DUE;
use super::run::Run;

/// How long a fetch at the end waits, in milliseconds.
const WAIT_MS: i32 = 500;
/// The maximum size of each fetch, in bytes, as in Kafka's consumer.
const FETCH_BYTES: i32 = 1 << 20;
/// The interval between two reads of old records.
const READ_OLD_EVERY: Duration = Duration::from_millis(50);

/// Follows the end of one partition until the run is stopped.
///
/// # Errors
/// When the broker cannot be reached or returns an error.
pub async fn follow(run: Arc<Run>, number: usize) -> Result<()> {
    let partition = run.partitions.get(number).context("no such partition")?;
    let place = &partition.place;
    let mut client = run.server.connect().await?;
    let mut at = 0;

    while !run.is_stopped() {
        let fetched = client.fetch(place.topic, place.index, at, FETCH_BYTES, WAIT_MS).await?;
        let now = run.now_ns();
        for batch in batches(fetched.records) {
            let batch = batch?;
            let records = batch.records()?;

            // Only compaction may leave gaps.
            if !place.kind.compacts() && batch.base_offset > at {
                run.fault(format!(
                    "{}-{}: a consumer at {at} got offset {} next",
                    place.topic, place.index, batch.base_offset
                ));
            }

            for record in records.iter().filter(|record| record.offset >= at) {
                run.check(place, record);
                if let Some(due) = due(record) {
                    lock(&run.phase().seen).saturating_record(now.saturating_sub(due));
                }
            }
            at = at.max(batch.next_offset);
        }
    }
    Ok(())
}

fn due(record: &Record) -> Option<u64> {
    let header = record.headers.iter().find(|(key, _)| key.as_ref() == DUE.as_bytes())?;
    Some(u64::from_be_bytes(header.1.as_deref()?.try_into().ok()?))
}

/// Repeatedly reads from the start of a random partition, until the run is stopped.
///
/// # Errors
/// When the broker cannot be reached or returns an error.
pub async fn read_old_records(run: Arc<Run>, mut random: u64) -> Result<()> {
    let mut client = run.server.connect().await?;
    while !run.is_stopped() {
        tokio::time::sleep(READ_OLD_EVERY).await;
        let number = next(&mut random) as usize % run.partitions.len().max(1);
        let Some(partition) = run.partitions.get(number) else { continue };
        if partition.next.load(Relaxed) == 0 {
            continue;
        }

        let place = &partition.place;
        let start = client.list_offset(place.topic, place.index, Position::Earliest).await?;
        let sent = Instant::now();
        let fetched = match client.fetch(place.topic, place.index, start, FETCH_BYTES, 0).await {
            Ok(fetched) => fetched,
            // The records were deleted by retention meanwhile.
            Err(error) if is_out_of_range(&error) => continue,
            Err(error) => return Err(error.into()),
        };
        let took = sent.elapsed().as_nanos() as u64;
        if fetched.records.is_empty() {
            continue;
        }

        lock(&run.phase().fetch).saturating_record(took);
        for batch in batches(fetched.records) {
            for record in batch?.records()? {
                run.check(place, &record);
            }
        }
    }
    Ok(())
}

/// Whether the requested records have been deleted by retention.
pub fn is_out_of_range(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(refusal) if error_name(refusal.code) == "OFFSET_OUT_OF_RANGE")
}
