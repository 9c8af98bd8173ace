//! The reader of old records: a topic that is written before the load, and read from the beginning during it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_base_clock::now_ms;
use chronik_client::{Acks, BatchBuilder, NewRecord, NewTopic, batches};
use chronik_workload::Mark;
use serde::Serialize;

use crate::cli::Server;

/// The topic's name.
pub const TOPIC: &str = "cold";
const PARTITIONS: u64 = 4;
const RECORD_BYTES: usize = 64 << 10;
/// 512 KiB: under Kafka's `message.max.bytes`.
const RECORDS: usize = 8;
const FETCH_BYTES: i32 = 8 << 20;
/// How long to retry fetches that return nothing.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The results of the reader.
#[derive(Debug, Clone, Default, Serialize)]
pub struct ColdRead {
    /// The size of all batches that were read.
    pub bytes: u64,
    /// The duration.
    pub seconds: f64,
}

/// Creates the topic, and writes records with a total of `bytes` bytes.
///
/// # Errors
/// When the broker cannot be reached or returns an error.
pub async fn fill(server: &Server, bytes: u64, seed: u64) -> Result<()> {
    let mut client = server.connect().await?;
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(PARTITIONS as i32),
        replication_factor: Some(1),
        // Large segments and the default retention, so that nothing is deleted during the run.
        configs: vec![("segment.bytes".to_owned(), (256u64 << 20).to_string())],
    };
    super::create(&mut client, &topic).await?;

    let batches = bytes.div_ceil(PARTITIONS * (RECORD_BYTES * RECORDS) as u64);
    // Collected first, so that all partitions are written at the same time.
    let fillers: Vec<_> = (0..PARTITIONS as i32)
        .map(|partition| tokio::spawn(fill_partition(server.clone(), partition, batches, seed)))
        .collect();
    for filler in fillers {
        filler.await?.context("cannot write the old records")?;
    }
    Ok(())
}

async fn fill_partition(server: Server, partition: i32, batches: u64, seed: u64) -> Result<()> {
    let mut client = server.connect().await?;
    let mut value = vec![0; RECORD_BYTES];
    for batch in 0..batches {
        let mut builder = BatchBuilder::new();
        for place in 0..RECORDS as u32 {
            Mark { seed, producer: u32::MAX, partition, request: batch as u32, place }.write(&mut value);
            builder.push(NewRecord { timestamp: now_ms(), value: Some(&value), ..NewRecord::default() });
        }
        client.produce(TOPIC, partition, Acks::All, builder.build()).await?;
    }
    Ok(())
}

/// Reads the topic from its beginning, one partition after the other, as fast as it can.
///
/// # Errors
/// When the broker cannot be reached or returns an error, or records are missing.
pub async fn read(server: &Server) -> Result<ColdRead> {
    let mut client = server.connect().await?;
    let begun = Instant::now();
    let mut bytes = 0;

    for partition in 0..PARTITIONS as i32 {
        let mut at = 0;
        let mut moved = Instant::now();
        loop {
            let fetched = client.fetch(TOPIC, partition, at, FETCH_BYTES, 0).await?;
            if at >= fetched.high_watermark {
                break;
            }

            let before = at;
            bytes += fetched.records.len() as u64;
            // Only checksums are verified, not the values, so as not to slow down the reader.
            for batch in batches(fetched.records) {
                let batch = batch?;
                ensure!(
                    batch.base_offset == at,
                    "{TOPIC}-{partition}: offset {} was returned at {at}",
                    batch.base_offset
                );
                at = batch.next_offset;
            }

            if at > before {
                moved = Instant::now();
            }
            ensure!(moved.elapsed() < STALLED_AFTER, "{TOPIC}-{partition}: no records are returned at {at}");
        }
    }
    Ok(ColdRead { bytes, seconds: begun.elapsed().as_secs_f64() })
}
