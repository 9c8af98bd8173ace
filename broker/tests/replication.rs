//! Three brokers hold a partition together, and lose none of its acknowledged records.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, NewRecord, NewTopic, Partition, Position, batches,
};

use crate::common::TIMEOUT;
use crate::common::cluster::{Cluster, eventually};
use crate::dev_cluster;

const ANSWER: Duration = Duration::from_secs(10);
/// Errors after which a producer must give up: it would lose or repeat records.
const FATAL: [&str; 3] = ["OUT_OF_ORDER_SEQUENCE_NUMBER", "UNKNOWN_PRODUCER_ID", "INVALID_PRODUCER_EPOCH"];

/// Writes numbers, one after the other, each again until it is acknowledged.
async fn write_numbers(servers: String, written: Arc<AtomicI64>, stop: Arc<AtomicBool>) -> Result<()> {
    let mut client = Client::connect(&servers, ANSWER).await?;
    let producer = client.init_producer_id().await?;
    for number in 0_i32.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let text = number.to_string();
        let mut batch = BatchBuilder::new().producer(producer, number);
        let timestamp = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64;
        batch.push(NewRecord { timestamp, key: None, value: Some(text.as_bytes()), headers: &[] });
        let batch = batch.build();
        while let Err(e) = client.produce("t", 0, Acks::All, batch.clone()).await {
            let why = format!("{:#}", anyhow::Error::from(e));
            ensure!(!FATAL.iter().any(|fatal| why.contains(fatal)), "{number}: {why}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        written.store(i64::from(number) + 1, Ordering::SeqCst);
        // Other tests need the processors, too.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Waits until the partition is as wanted.
async fn partition(servers: &str, what: &str, wanted: impl Fn(&Partition) -> bool) -> Result<Partition> {
    let started = Instant::now();
    loop {
        let described: Result<_, ClientError> = async {
            let topic = Client::connect(servers, ANSWER).await?.topic("t").await?;
            Ok(topic.partitions.into_iter().next())
        }
        .await;
        match described {
            Ok(Some(partition)) if wanted(&partition) => return Ok(partition),
            other => ensure!(started.elapsed() < TIMEOUT, "{what}: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the cluster can do without any of its brokers.
async fn all_vote(servers: &str) -> Result<()> {
    let started = Instant::now();
    loop {
        let quorum = Client::connect(servers, ANSWER).await?.quorum().await;
        match quorum {
            Ok(quorum) if quorum.replicas.iter().filter(|replica| replica.votes).count() == 3 => {
                return Ok(());
            }
            other => ensure!(started.elapsed() < TIMEOUT, "not all vote: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn read_numbers(servers: &str, count: i64) -> Result<()> {
    let (mut client, mut next, started) = (Client::connect(servers, ANSWER).await?, 0, Instant::now());
    while next < count {
        // The preferred leader may get the partition back just now.
        let Ok(fetched) = client.fetch("t", 0, next, 1 << 20, 1000).await else {
            ensure!(started.elapsed() < TIMEOUT, "the records from {next} on cannot be read");
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        for batch in batches(fetched.records) {
            for record in batch?.records()? {
                let value = record.value.context("a value")?;
                ensure!(value == next.to_string(), "{value:?} is at offset {next}");
                next += 1;
            }
        }
    }
    ensure!(next == count, "{next} records instead of {count}");
    Ok(())
}

/// An idempotent producer that writes numbers to `t-0` with `acks=all`.
pub struct Numbers {
    servers: String,
    written: Arc<AtomicI64>,
    stop: Arc<AtomicBool>,
    writing: tokio::task::JoinHandle<Result<()>>,
}

impl Numbers {
    pub fn start(servers: &str) -> Numbers {
        let (written, stop) = (Arc::new(AtomicI64::new(0)), Arc::new(AtomicBool::new(false)));
        let writing = tokio::spawn(write_numbers(servers.to_owned(), written.clone(), stop.clone()));
        Numbers { servers: servers.to_owned(), written, stop, writing }
    }

    pub async fn more_are_written(&self) -> Result<()> {
        let (before, started) = (self.written.load(Ordering::SeqCst), Instant::now());
        while self.written.load(Ordering::SeqCst) < before + 20 {
            ensure!(started.elapsed() < TIMEOUT, "nothing is acknowledged after record {before}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Stops, and checks that each number is there once, in order.
    pub async fn verify(self) -> Result<()> {
        self.stop.store(true, Ordering::SeqCst);
        tokio::time::timeout(TIMEOUT, self.writing).await???;
        read_numbers(&self.servers, self.written.load(Ordering::SeqCst)).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_finds_the_successor_of_a_leader_that_is_down() -> Result<()> {
    let mut cluster = Cluster::new(3, "broker.session.timeout.ms: 2000")?;
    cluster.voters(&[1, 2, 3]).await?;
    cluster.expect("topics create t --partitions 1", "").await?;
    cluster.move_to("t", 0, &[3, 1, 2]).await?;
    let mut client = cluster.client().await?;
    eventually(async || Ok(client.list_offset("t", 0, Position::Latest).await?)).await?;
    cluster.kill(3);
    eventually(async || Ok(client.list_offset("t", 0, Position::Latest).await?)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_the_loss_of_leaders() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let port = chronik_rig::dev_cluster::ports(3)?;
    let mut cluster = dev_cluster::start(dir.path(), 3, port, &["broker.session.timeout.ms=2000"])?;
    let servers: Vec<String> = (port..port + 3).map(|port| format!("127.0.0.1:{port}")).collect();
    let servers = servers.join(",");
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: vec![("min.insync.replicas".to_owned(), "2".to_owned())],
    };
    all_vote(&servers).await?;
    Client::connect(&servers, ANSWER).await?.create_topic(&topic).await?;
    let numbers = Numbers::start(&servers);
    for _ in 0..2 {
        numbers.more_are_written().await?;
        let all = partition(&servers, "all are in sync", |p| p.isr.len() == 3 && p.leader.is_some()).await?;
        let leader = all.leader.context("a leader")?;
        cluster.kill(leader as u16)?;
        partition(&servers, "another one leads", |p| p.leader.is_some_and(|now| now != leader)).await?;
        numbers.more_are_written().await?;
        cluster.restart(leader as u16)?;
    }
    partition(&servers, "all are in sync at the end", |p| p.isr.len() == 3).await?;
    numbers.verify().await?;
    cluster.stop()
}
