//! The clients of a run: producers, consumers and groups, and all that they have seen at its end.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use chronik_client::{Acks, Client, Position};
use chronik_workload::{Delivery, Id};
use tokio::task::JoinSet;

use super::check::{GroupOffset, History, Reading, Seen};
use super::cluster::Cluster;
use super::member::{Member, group_name};
use super::reader::{ANSWER, Clients, Reader, TOPIC};
use super::{PARTITIONS, PATIENCE, broker};
use crate::client::ledger::Ledger;
use crate::client::load;
use crate::client::record::Generator;
use crate::client::retry::connect;

const LOADS: u16 = 2;
const GROUPS: u16 = 2;
const MEMBERS: u64 = 2;
/// After this time, acknowledged records beyond the end of a log are lost.
const KNOWN_SOON: Duration = Duration::from_secs(20);

/// What the producers send.
pub struct Traffic {
    pub seed: u64,
    /// Records a second.
    pub rate: u64,
    pub acks: Acks,
    pub value_bytes: usize,
}

impl Traffic {
    /// Records are due from `begun` on.
    pub fn clients(&self, begun: Instant) -> Arc<Clients> {
        let generators = self.runs().map(|run| Generator::new(&run, self.value_bytes)).collect();
        Arc::new(Clients { servers: broker::servers(), begun, generators })
    }

    fn runs(&self) -> impl Iterator<Item = String> {
        (0..LOADS).map(|load| format!("{:x}-{load}", self.seed))
    }
}

/// Checks that each group has committed at least this many records.
pub async fn have_groups_read(client: &mut Client, records: i64) -> Result<()> {
    for group in 0..GROUPS {
        let read: i64 = client.committed(&group_name(group)).await?.iter().map(|at| at.offset).sum();
        ensure!(read >= records, "group {group} has read {read} of {records} records");
    }
    Ok(())
}

/// All clients.
pub struct Work {
    loads: JoinSet<Result<(usize, Ledger)>>,
    /// Tells the loads to stop.
    stop_file: PathBuf,
    consumers: JoinSet<Result<(Vec<Reading>, Vec<GroupOffset>)>>,
    stop: Arc<AtomicBool>,
}

impl Work {
    pub fn start(clients: &Arc<Clients>, traffic: &Traffic, dir: &Path) -> Work {
        let stop_file = dir.join("stop");
        let mut loads = JoinSet::new();
        for (load, run) in traffic.runs().enumerate() {
            let plan = load::Plan {
                run,
                begun: clients.begun,
                bootstrap: clients.servers.clone(),
                topic: TOPIC.to_owned(),
                rate: traffic.rate / u64::from(LOADS),
                seconds: 1_000_000,
                until: Some(stop_file.clone()),
                acks: traffic.acks,
                idempotent: traffic.acks == Acks::All,
                value_bytes: traffic.value_bytes,
                waiting_max: usize::MAX,
                request_timeout: ANSWER,
                delivery_timeout: PATIENCE,
            };
            loads.spawn(async move { Ok((load, load::run(plan).await?)) });
        }
        let stop = Arc::new(AtomicBool::new(false));
        let mut consumers = JoinSet::new();
        for partition in 0..PARTITIONS {
            let (mut reader, stop) = (Reader::new(clients, partition, 0), stop.clone());
            consumers.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    reader.read(500).await?;
                }
                Ok((vec![reader.reading], Vec::new()))
            });
        }
        for group in 0..GROUPS {
            for number in 0..MEMBERS {
                let seed = traffic.seed ^ (u64::from(group) << 32 | number << 48);
                let (mut member, stop) = (Member::new(clients, group, seed), stop.clone());
                consumers.spawn(async move {
                    while !stop.load(Ordering::Relaxed) {
                        member.work().await?;
                    }
                    Ok(member.finish())
                });
            }
        }
        Work { loads, stop_file, consumers, stop }
    }

    /// Waits until the cluster is well and all clients are done, and reads the log.
    pub async fn finish(
        mut self,
        clients: &Arc<Clients>,
        cluster: &mut Cluster,
    ) -> Result<(History, Vec<Ledger>)> {
        cluster.wait_until_well(PATIENCE).await?;
        std::fs::write(&self.stop_file, "")?;
        let mut ledgers = BTreeMap::new();
        let loads = async {
            while let Some(load) = self.loads.join_next().await {
                let (load, ledger) = load??;
                ledgers.insert(load, ledger);
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(PATIENCE, loads).await.context("producers wait for ever")??;
        let ledgers: Vec<Ledger> = ledgers.into_values().collect();
        let mut history = History::default();
        for (load, ledger) in ledgers.iter().enumerate() {
            check_errors(ledger)?;
            history.acknowledged.extend(acknowledged(load, ledger));
        }

        let mut client = connect(&clients.servers, ANSWER).await?;
        let mut ends = Vec::new();
        for partition in 0..PARTITIONS {
            let mine = history.acknowledged.iter().filter(|seen| seen.partition == partition);
            let known = mine.map(|seen| seen.offset + 1).max().unwrap_or(0);
            ends.push(end_of_log(&mut client, partition, known).await?);
        }
        history.log = read_log(clients, &ends).await?;
        self.wait_for_groups(&mut client, &ends).await?;
        // The same from other replicas.
        let again = async || {
            history.readings.extend(read_log(clients, &ends).await?);
            Ok(())
        };
        cluster.without_each(again).await?;
        self.stop.store(true, Ordering::Relaxed);
        while let Some(consumer) = self.consumers.join_next().await {
            let (readings, offsets) = consumer??;
            history.readings.extend(readings);
            history.offsets.extend(offsets);
        }
        Ok((history, ledgers))
    }

    /// Waits until all groups have committed the end of each partition.
    async fn wait_for_groups(&mut self, client: &mut Client, ends: &[i64]) -> Result<()> {
        let begun = Instant::now();
        for group in 0..GROUPS {
            loop {
                if let Some(ended) = self.consumers.try_join_next() {
                    ended??;
                    bail!("a consumer ended early");
                }
                let committed = client.committed(&group_name(group)).await;
                let offsets: Result<Vec<i64>, _> =
                    committed.map(|all| all.iter().map(|at| at.offset).collect());
                if offsets.as_ref().is_ok_and(|offsets| offsets == ends) {
                    break;
                }
                ensure!(begun.elapsed() < PATIENCE, "group {group} is at {offsets:?}, not at {ends:?}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }
}

/// The end of a partition. A new leader may not know yet that everything up to `known` is committed.
async fn end_of_log(client: &mut Client, partition: i32, known: i64) -> Result<i64> {
    let begun = Instant::now();
    loop {
        let end = client.list_offset(TOPIC, partition, Position::Latest).await;
        match end {
            Ok(end) if end >= known || begun.elapsed() > KNOWN_SOON => return Ok(end),
            Err(error) if begun.elapsed() > PATIENCE => return Err(error.into()),
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Reads all partitions up to these offsets.
async fn read_log(clients: &Arc<Clients>, ends: &[i64]) -> Result<Vec<Reading>> {
    let mut log = Vec::new();
    for (partition, end) in (0..).zip(ends) {
        let mut reader = Reader::new(clients, partition, 0);
        reader.read_to(*end, PATIENCE).await?;
        log.push(reader.reading);
    }
    Ok(log)
}

/// Every record was acknowledged, and no producer got an error that it would not retry by itself.
fn check_errors(ledger: &Ledger) -> Result<()> {
    let fatal: Vec<&String> =
        ledger.head.errors.iter().filter(|(_, seen)| !seen.retriable).map(|(name, _)| name).collect();
    ensure!(fatal.is_empty(), "a producer got errors that it does not retry: {fatal:?}");
    let others = ledger.entries.iter().filter(|entry| !entry.delivery.is_acknowledged()).count();
    ensure!(others == 0, "{others} records were not acknowledged within {PATIENCE:?}");
    Ok(())
}

fn acknowledged(load: usize, ledger: &Ledger) -> impl Iterator<Item = Seen> {
    ledger.entries.iter().zip(0..).filter_map(move |(entry, number)| match entry.delivery {
        Delivery::Acknowledged(offset) => Some(Seen {
            partition: ledger.partition(number),
            offset,
            value: Id { producer: load, number },
            at_us: entry.settled_us,
        }),
        _ => None,
    })
}
