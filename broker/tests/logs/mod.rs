//! Helpers for topics, records and segment files of the real binary.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, NewRecord, NewTopic, Position, Record, ResponseError, batches,
};
use chronik_rig::server::Server;

use crate::common::{self, TIMEOUT};

/// Everything that runs periodically runs often.
const FREQUENT_CLEANUP: &str = "log.retention.check.interval.ms: 200\n\
    log.cleaner.backoff.ms: 100\n\
    log.segment.delete.delay.ms: 100";

/// Time, key and value of a record.
pub type Plain<'a> = (i64, &'a [u8], Option<&'a [u8]>);

pub fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

/// Starts a broker with more lines of YAML.
pub fn start(dir: &Path, more: &str) -> Result<Server> {
    let mut broker = common::start(dir, &format!("{FREQUENT_CLEANUP}\n{more}"))?;
    broker.wait_ready()?;
    Ok(broker)
}

pub async fn client(broker: &Server) -> Result<Client> {
    Ok(Client::connect(&broker.bootstrap, Duration::from_secs(10)).await?)
}

pub async fn topic(client: &mut Client, name: &str, settings: &[(&str, &str)]) -> Result<()> {
    let configs = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let topic =
        NewTopic { name: name.to_string(), partitions: Some(1), replication_factor: Some(1), configs };
    client.create_topic(&topic).await?;
    Ok(())
}

/// Waits for the leader of a new topic, as ordinary clients do.
pub async fn produce(client: &mut Client, topic: &str, records: &[Plain<'_>]) -> Result<i64> {
    let mut batch = BatchBuilder::new();
    for (timestamp, key, value) in records {
        batch.push(NewRecord { timestamp: *timestamp, key: Some(key), value: *value, headers: &[] });
    }
    let (batch, started) = (batch.build(), Instant::now());
    loop {
        match client.produce(topic, 0, Acks::All, batch.clone()).await {
            Err(error) if started.elapsed() < TIMEOUT && is_too_early(client, topic, &error).await => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            result => return result?.context("an offset"),
        }
    }
}

/// Whether the first leader of a new topic has not heard of it yet, or has not opened it. It has then written nothing.
async fn is_too_early(client: &mut Client, topic: &str, error: &ClientError) -> bool {
    let codes =
        [ResponseError::UnknownTopicOrPartition, ResponseError::NotLeaderOrFollower].map(|it| it.code());
    matches!(error, ClientError::Refused(refusal) if codes.contains(&refusal.code))
        && client.topic(topic).await.is_ok_and(|topic| topic.partitions[0].leader_epoch == 0)
}

/// All records from `from` on.
pub async fn read(client: &mut Client, topic: &str, from: i64) -> Result<Vec<Record>> {
    let end = client.list_offset(topic, 0, Position::Latest).await?;
    let mut records: Vec<Record> = Vec::new();
    let mut at = from;
    let started = Instant::now();
    while at < end {
        ensure!(started.elapsed() < TIMEOUT, "{topic} was read only up to {at} of {end}");
        let fetched = client.fetch(topic, 0, at, 1 << 20, 100).await?;
        for batch in batches(fetched.records) {
            let batch = batch?;
            records.extend(batch.records()?.into_iter().filter(|r| r.offset >= at));
            at = at.max(batch.next_offset);
        }
    }
    Ok(records)
}

/// Every segment file below the data directory, with its size.
pub fn segment_files(dir: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.join("data/topics")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).into_iter().flatten() {
            let entry = entry?;
            // The file may have been deleted meanwhile.
            let Ok(metadata) = entry.metadata() else { continue };
            match metadata.is_dir() {
                true => dirs.push(entry.path()),
                false => _ = found.insert(entry.path(), metadata.len()),
            }
        }
    }
    Ok(found)
}
