//! The features with state of their own, in use during an upgrade: a link copies a topic into the cluster, the tier takes the
//! copy's older records, and a share group works through it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_base_clock::now_ms;
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, NewRecord, NewTopic, Position, ShareMember, Verdict, batches,
};
use chronik_rig::process::{Run, Running};
use chronik_rig::server::add_settings;
use tokio::task::JoinSet;

use crate::PATIENCE;
use crate::cluster::Cluster;
use crate::reader::ANSWER;

const TOPIC: &str = "jobs";
const GROUP: &str = "workers";
/// In the namespace of the router, where no client of the cluster looks for a broker.
const SOURCE: &str = "10.90.1.1:9093";
/// The timestamp by which ListOffsets asks for the first record on the disk.
const EARLIEST_LOCAL: Position = Position::Time(-4);
const PAUSE: Duration = Duration::from_millis(20);

/// Settings of all brokers.
pub fn settings(dir: &Path) -> Result<Vec<String>> {
    let store = dir.join("tier");
    std::fs::create_dir_all(&store)?;
    let others = ["chronik.tier.upload.interval.ms=1000", "share.coordinator.state.topic.num.partitions=2"];
    Ok([format!("chronik.tier.url=file://{}", store.display())]
        .into_iter()
        .chain(others.map(str::to_owned))
        .collect())
}

pub struct Features {
    /// Ends when this is dropped, like the tasks.
    _source: Running,
    producer: JoinSet<Result<i64>>,
    worker: JoinSet<Result<()>>,
    stop: Arc<AtomicBool>,
    /// How many records the worker has to accept.
    total: Arc<AtomicI64>,
}

impl Features {
    /// `program` runs the source of the link.
    pub async fn start(cluster: &mut Cluster, program: &Path, dir: &Path) -> Result<Features> {
        let source = start_source(program, dir)?;
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(1),
            replication_factor: None,
            // The link copies it. Only closed segments leave the disk.
            configs: vec![("segment.ms".to_owned(), "1000".to_owned())],
        };
        let connect = async |_: &Cluster| Ok(Client::connect(SOURCE, ANSWER).await?);
        let mut client = cluster.until("the source runs", PATIENCE, connect).await?;
        client.create_topic(&topic).await?;

        let mut features = Features {
            _source: source,
            producer: JoinSet::new(),
            worker: JoinSet::new(),
            stop: Arc::default(),
            total: Arc::new(AtomicI64::new(i64::MAX)),
        };
        features.producer.spawn(produce(client, features.stop.clone()));
        cluster.tools.run(&format!("link create old --source {SOURCE} --topics {TOPIC}")).await?;
        let exists = async |cluster: &Cluster| Ok(cluster.connect().await?.topic(TOPIC).await?);
        cluster.until("the link has made the copy", PATIENCE, exists).await?;

        let tiered = "-c remote.storage.enable=true -c local.retention.ms=2000";
        cluster.tools.run(&format!("configs alter --topic {TOPIC} {tiered}")).await?;
        cluster
            .tools
            .run(&format!("configs alter --group {GROUP} -c share.auto.offset.reset=earliest"))
            .await?;
        features.worker.spawn(work(cluster.connect().await?, features.total.clone()));
        cluster.until("the tier has the only copy of some records", PATIENCE, has_left_the_disk).await?;
        Ok(features)
    }

    /// Stops the producer, and checks that each record has reached the copy and the share group.
    pub async fn finish(mut self, cluster: &mut Cluster) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let total = self.producer.join_next().await.context("no producer")???;
        self.total.store(total, Ordering::Relaxed);
        let worked = tokio::time::timeout(PATIENCE, self.worker.join_next()).await;
        worked.context("the share group has not got all records")?.context("no worker")???;

        cluster.until("the copy is read", PATIENCE, async |cluster| read_all(cluster, total).await).await?;
        println!("{total} records went through the link, the tier and the share group");
        Ok(())
    }
}

fn start_source(program: &Path, dir: &Path) -> Result<Running> {
    let settings = [
        format!("listeners=PLAINTEXT://{SOURCE}"),
        "chronik.admin.listen=127.0.0.1:9293".to_owned(),
        format!("chronik.data.dir={}", dir.join("source").display()),
        "chronik.wal.file.bytes=16777216".to_owned(),
        "chronik.wal.size.bytes=67108864".to_owned(),
    ];
    let mut command = Command::new(program);
    add_settings(command.arg("broker"), &settings);
    Run::from(command).start_with_log(&dir.join("source.log"))
}

/// Writes records whose values are their offsets, and returns how many.
async fn produce(mut client: Client, stop: Arc<AtomicBool>) -> Result<i64> {
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        let (mut batch, value) = (BatchBuilder::new(), count.to_string());
        batch.push(NewRecord { timestamp: now_ms(), key: None, value: Some(value.as_bytes()), headers: &[] });
        client.produce(TOPIC, 0, Acks::All, batch.build()).await?;
        count += 1;
        tokio::time::sleep(PAUSE).await;
    }
    Ok(count)
}

/// Accepts records until it has had `total`. One whose acceptance was confirmed must never come again.
async fn work(mut client: Client, total: Arc<AtomicI64>) -> Result<()> {
    let mut member = ShareMember::new(GROUP, TOPIC);
    let (mut delivered, mut confirmed) = (BTreeSet::new(), BTreeSet::new());
    while (delivered.len() as i64) < total.load(Ordering::Relaxed) {
        let fetched: Result<_, ClientError> = member.fetch(&mut client, 100, 10 * PAUSE).await;
        for acquired in fetched.unwrap_or_default() {
            let offsets: Vec<i64> = acquired.records()?.iter().map(|record| record.offset).collect();
            let repeated = offsets.iter().find(|offset| confirmed.contains(*offset));
            ensure!(repeated.is_none(), "the accepted record {repeated:?} was delivered again");
            delivered.extend(offsets.iter().copied());
            if member.acknowledge(&mut client, &acquired, |_| Verdict::Accept).await.is_ok() {
                confirmed.extend(offsets);
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

async fn has_left_the_disk(cluster: &Cluster) -> Result<()> {
    let first_local = cluster.connect().await?.list_offset(TOPIC, 0, EARLIEST_LOCAL).await?;
    ensure!(first_local > 0, "the brokers have all records");
    Ok(())
}

async fn read_all(cluster: &Cluster, total: i64) -> Result<()> {
    let (mut client, mut next) = (cluster.connect().await?, 0);
    while next < total {
        let from = next;
        let fetch = async || client.fetch(TOPIC, 0, from, 1 << 20, 1000).await;
        for batch in batches(chronik_client::fetch_until_records(fetch).await?.records) {
            for record in batch?.records()? {
                let is_next =
                    record.offset == next && record.value.as_deref() == Some(next.to_string().as_bytes());
                ensure!(is_next, "expected record {next}, and found {record:?}");
                next += 1;
            }
        }
        ensure!(next > from, "the copy ends at {next} of {total}");
    }
    Ok(())
}
