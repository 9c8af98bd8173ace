//! Clients whose records do not stay: transactions with tombstones in a compacted topic, DeleteRecords, and retention.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, NewRecord, NewTopic, Position, Producer, batches,
};
use chronik_workload::random::next;
use tokio::task::JoinSet;

use super::cluster::{Cluster, MIN_IN_SYNC, REPLICAS};
use super::reader::ANSWER;
use super::{PATIENCE, broker};

const COMPACTED: &str = "compacted";
const TRIMMED: &str = "trimmed";
const EXPIRING: &str = "expiring";
const TRANSACTIONAL_ID: &str = "churn";
const PAUSE: Duration = Duration::from_millis(50);
/// Not every address has a broker.
const CONNECT_LIMIT: Duration = Duration::from_millis(300);

/// Settings of all brokers, with which records are removed within seconds.
pub const SETTINGS: [&str; 3] = [
    "log.retention.check.interval.ms=1000",
    "log.cleaner.backoff.ms=500",
    "transaction.state.log.num.partitions=1",
];
/// Each topic has one partition. Tombstones stay for less time than most faults last.
const TOPICS: [(&str, &[(&str, &str)]); 3] = [
    (
        COMPACTED,
        &[
            ("cleanup.policy", "compact"),
            ("delete.retention.ms", "1000"),
            ("min.cleanable.dirty.ratio", "0.01"),
        ],
    ),
    (TRIMMED, &[]),
    (EXPIRING, &[("retention.ms", "2000")]),
];

/// For each key, the values that it may have: the last one that was committed, and those of later commits without an answer.
type Possible = BTreeMap<String, BTreeSet<Option<String>>>;

pub struct Churn {
    /// Their tasks end when this is dropped.
    transactions: JoinSet<Result<Possible>>,
    deletions: JoinSet<Result<()>>,
    stop: Arc<AtomicBool>,
}

impl Churn {
    /// Makes the topics, and starts the clients.
    pub async fn start(cluster: &mut Cluster, seed: u64) -> Result<Churn> {
        let create = async |cluster: &Cluster| {
            let mut client = cluster.connect().await?;
            for (name, own) in TOPICS {
                let min_in_sync = MIN_IN_SYNC.to_string();
                let configs =
                    [own, &[("segment.ms", "1000"), ("min.insync.replicas", &min_in_sync)]].concat();
                let topic = NewTopic {
                    name: name.to_owned(),
                    partitions: Some(1),
                    replication_factor: Some(REPLICAS as i16),
                    configs: configs
                        .iter()
                        .map(|(name, value)| (name.to_string(), value.to_string()))
                        .collect(),
                };
                if client.topic(name).await.is_err() {
                    client.create_topic(&topic).await?;
                }
            }
            // This creates the topic with the transactions.
            Ok(client.init_transactions(TRANSACTIONAL_ID).await?)
        };
        cluster.until("the topics are made", PATIENCE, create).await?;
        cluster.topics.extend([COMPACTED, TRIMMED, EXPIRING, "__transaction_state"]);
        let mut churn =
            Churn { transactions: JoinSet::new(), deletions: JoinSet::new(), stop: Arc::default() };
        churn.transactions.spawn(transact(cluster.connect().await?, seed, churn.stop.clone()));
        churn.deletions.spawn(delete(cluster.connect().await?, churn.stop.clone()));
        Ok(churn)
    }

    /// Compares the replicas of all topics while the clients go on. Then stops these, and checks what is left.
    pub async fn finish(mut self, cluster: &mut Cluster) -> Result<()> {
        let verified = cluster.tools.run("cluster verify").await;
        self.stop.store(true, Ordering::Relaxed);
        self.deletions.join_next().await.context("no client")???;
        let possible = self.transactions.join_next().await.context("no client")???;
        let read = async |cluster: &Cluster| {
            let mut client = cluster.connect().await?;
            // This ends a transaction that was left open.
            client.init_transactions(TRANSACTIONAL_ID).await?;
            ensure!(
                client.list_offset(EXPIRING, 0, Position::Earliest).await? > 0,
                "retention deletes nothing"
            );
            last_values(&mut client).await
        };
        let mut found = cluster.until("the compacted topic is read", PATIENCE, read).await?;
        for (key, values) in &possible {
            let value = found.remove(key).flatten();
            ensure!(values.contains(&value), "the key {key} has the value {value:?}, and none of {values:?}");
        }
        ensure!(found.is_empty(), "records that were never committed can be read: {found:?}");
        verified.context("see the file `commands`")?;
        println!(
            "{} compacted keys are right, no deletion was undone, and all replicas are equal",
            possible.len()
        );
        Ok(())
    }
}

fn batch(mut builder: BatchBuilder, records: &[(String, Option<String>)]) -> Bytes {
    for (key, value) in records {
        let (key, value) = (Some(key.as_bytes()), value.as_deref().map(str::as_bytes));
        builder.push(NewRecord { timestamp: now_ms(), key, value, headers: &[] });
    }
    builder.build()
}

/// Begins again with other connections: a broker that is cut off would name the same leaders for ever.
async fn recover(client: &mut Client, attempt: u64) {
    tokio::time::sleep(PAUSE).await;
    let server = broker::server((attempt % u64::from(broker::BROKERS_MAX)) as u16 + 1);
    if let Ok(Ok(other)) = tokio::time::timeout(CONNECT_LIMIT, Client::connect(&server, ANSWER)).await {
        *client = other;
    }
}

/// Commits and aborts one batch after the other. The keys in use move on, so that what was deleted stays so.
async fn transact(mut client: Client, mut random: u64, stop: Arc<AtomicBool>) -> Result<Possible> {
    let (mut possible, mut session) = (Possible::new(), None::<(Producer, i32)>);
    let (mut commits, mut aborts) = (0, 0);
    for number in (0_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let commit = number % 4 != 3;
        let records = [0, 1].map(|side| {
            let key = format!("{side}-{}", number / 4 + next(&mut random) % 16);
            (key, (next(&mut random) % 5 >= 2).then(|| number.to_string()))
        });
        let attempt = async {
            let (producer, sequence) = match session.take() {
                Some(session) => session,
                None => (client.init_transactions(TRANSACTIONAL_ID).await?, 0),
            };
            let batch = batch(BatchBuilder::new().producer(producer, sequence).transactional(), &records);
            client.produce_in_transaction(TRANSACTIONAL_ID, producer, (COMPACTED, 0), batch).await?;
            for (key, value) in records.iter().filter(|_| commit) {
                possible.entry(key.clone()).or_insert_with(|| BTreeSet::from([None])).insert(value.clone());
            }
            client.end_transaction(TRANSACTIONAL_ID, producer, commit).await?;
            Ok::<_, ClientError>((producer, sequence + records.len() as i32))
        };
        session = attempt.await.ok();
        match session {
            None => recover(&mut client, number).await,
            Some(_) if commit => {
                commits += 1;
                possible.extend(records.map(|(key, value)| (key, BTreeSet::from([value]))));
            }
            Some(_) => aborts += 1,
        }
        tokio::time::sleep(PAUSE).await;
    }
    ensure!(commits > 0 && aborts > 0, "{commits} transactions were committed, and {aborts} aborted");
    Ok(possible)
}

/// Writes to the topics that lose their oldest records, and checks that an acknowledged deletion is never undone.
async fn delete(mut client: Client, stop: Arc<AtomicBool>) -> Result<()> {
    let mut deleted_to = 0;
    for number in (0_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let batch =
            batch(BatchBuilder::new(), &[0, 1, 2].map(|key| (key.to_string(), Some(number.to_string()))));
        let attempt = async {
            client.produce(EXPIRING, 0, Acks::All, batch.clone()).await?;
            // The broker that acknowledges this is no deposed leader, and it is asked next.
            let offset = client.produce(TRIMMED, 0, Acks::All, batch.clone()).await?.unwrap_or_default();
            let start = client.list_offset(TRIMMED, 0, Position::Earliest).await?;
            if start >= deleted_to {
                // Before, inside and at the end of the last batch.
                deleted_to = client.delete_records(TRIMMED, 0, offset + (number % 4) as i64).await?;
                return Ok(None);
            }
            Ok::<_, ClientError>(Some(start))
        };
        match attempt.await {
            Ok(None) => tokio::time::sleep(2 * PAUSE).await,
            Ok(Some(start)) => {
                anyhow::bail!("{TRIMMED} was deleted up to {deleted_to}, but began at {start} later")
            }
            Err(_) => recover(&mut client, number).await,
        }
    }
    ensure!(deleted_to > 0, "no deletion was acknowledged");
    Ok(())
}

/// The last committed record of each key in the compacted topic.
async fn last_values(client: &mut Client) -> Result<BTreeMap<String, Option<String>>> {
    let leader = client.topic(COMPACTED).await?.partitions[0].leader.context("no leader")?;
    let end = client.list_offset(COMPACTED, 0, Position::Latest).await?;
    let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
    let (mut values, mut offset) = (BTreeMap::new(), 0);
    while offset < end {
        let (from, answer) =
            (offset, client.fetch_replica(leader, (COMPACTED, 0), offset, 1 << 20, true).await?);
        for batch in batches(answer.fetched.records) {
            let batch = batch?;
            offset = batch.next_offset;
            // Each transaction has one batch.
            if !batch.is_control() && answer.aborted.iter().all(|(_, first)| *first != batch.base_offset) {
                let records = batch.records()?.into_iter();
                values.extend(
                    records.map(|record| (text(record.key.unwrap_or_default()), record.value.map(text))),
                );
            }
        }
        ensure!(offset > from, "read_committed gets no further than offset {offset} of {end}");
    }
    Ok(values)
}
