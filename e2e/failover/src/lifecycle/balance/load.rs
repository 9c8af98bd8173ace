//! Topics of one partition each. By their numbers, replicas and leaders are spread evenly, but only those on one broker are written to.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chronik_client::{Acks, Client, Move, NewTopic};
use tokio::task::JoinSet;

use crate::client::ledger::Ledger;
use crate::client::load;
use crate::cluster::{Cluster, REPLICAS};
use crate::{PATIENCE, broker};

pub const BROKERS: u16 = 5;
/// The broker that has a replica of all that is written.
pub const BUSY: u16 = 1;
/// The values of the first stage take 85% of a disk, those of both 102%.
pub const STAGE_SECONDS: [u64; 2] = [40, 8];
/// Records a second, for each round of topics over the brokers.
const RATES: [u64; 10] = [4, 8, 12, 4, 8, 12, 4, 8, 12, 8];
const VALUE_BYTES: usize = 4096;

struct Topic {
    name: String,
    /// Where it begins.
    replicas: Vec<i32>,
    rate: u64,
}

fn topics() -> impl Iterator<Item = Topic> {
    let brokers = usize::from(BROKERS);
    (0..RATES.len() * brokers).map(move |number| {
        let replicas = Vec::from_iter((0..REPLICAS).map(|at| ((number + at) % brokers + 1) as i32));
        let rate = if replicas.contains(&i32::from(BUSY)) { RATES[number / brokers] } else { 0 };
        Topic { name: format!("skewed-{number}"), replicas, rate }
    })
}

pub fn began_on(name: &str, id: u16) -> bool {
    topics().any(|topic| topic.name == name && topic.replicas.contains(&i32::from(id)))
}

/// A client that repeats its requests.
pub async fn connect(cluster: &Cluster) -> Result<Client> {
    let mut client = cluster.connect().await?;
    client.set_retry_limit(PATIENCE);
    Ok(client)
}

pub async fn create_topics(cluster: &mut Cluster) -> Result<()> {
    let (mut client, mut moves) = (connect(cluster).await?, Vec::new());
    for Topic { name, replicas, .. } in topics() {
        let topic = NewTopic {
            name: name.clone(),
            partitions: Some(1),
            replication_factor: Some(REPLICAS as i16),
            // For the batches of a producer that has fallen behind.
            configs: vec![("max.message.bytes".to_owned(), (4 << 20).to_string())],
        };
        client.create_topic(&topic).await?;
        moves.push(Move { topic: name, partition: 0, replicas: Some(replicas) });
    }
    // Balancing would leave an assignment by hand alone.
    client.reassign_planned(&moves).await?;
    let are_in_place = async |cluster: &Cluster| {
        let mut client = cluster.connect().await?;
        client.elect_preferred_leaders().await?;
        let known = client.cluster(None).await?.topics;
        for Topic { name, replicas, .. } in topics() {
            let p = known.iter().find(|topic| topic.name == name).and_then(|topic| topic.partitions.first());
            let is_in_place = p.is_some_and(|p| {
                p.replicas == replicas && p.isr.len() == REPLICAS && p.leader == Some(replicas[0])
            });
            ensure!(is_in_place, "{name}: {p:?}");
        }
        Ok(())
    };
    cluster.until("the topics are in place", PATIENCE, are_in_place).await
}

/// Starts a stage, at `speed` times its rate. The times of its ledgers count from `begun`.
pub fn start(stage: usize, speed: u64, begun: Instant) -> JoinSet<Result<Ledger>> {
    let (mut loads, now) = (JoinSet::new(), Instant::now());
    let later_us = now.duration_since(begun).as_micros() as u64;
    for topic in topics().filter(|topic| topic.rate > 0) {
        let plan = load::Plan {
            run: format!("stage-{stage}"),
            begun: now,
            bootstrap: broker::servers(),
            topic: topic.name,
            rate: topic.rate * speed,
            seconds: STAGE_SECONDS[stage] / speed,
            until: None,
            acks: Acks::All,
            idempotent: true,
            value_bytes: VALUE_BYTES,
            waiting_max: usize::MAX,
            request_timeout: Duration::from_secs(30),
            delivery_timeout: PATIENCE,
        };
        loads.spawn(async move {
            let mut ledger = load::run(plan).await?;
            ledger.head.ended_us += later_us;
            for entry in &mut ledger.entries {
                entry.due_us += later_us;
                entry.settled_us += later_us;
            }
            Ok(ledger)
        });
    }
    loads
}

pub async fn finish(loads: JoinSet<Result<Ledger>>) -> Result<Vec<Ledger>> {
    loads.join_all().await.into_iter().collect()
}

/// The traffic of the busiest leader as a percentage of the mean, by the rates of the load.
pub async fn busiest_leader_percent(cluster: &Cluster) -> Result<u64> {
    let known = connect(cluster).await?.cluster(None).await?.topics;
    let mut rates = BTreeMap::<i32, u64>::new();
    for Topic { name, rate, .. } in topics() {
        let leader =
            known.iter().find(|topic| topic.name == name).and_then(|it| it.partitions.first()?.leader);
        *rates.entry(leader.with_context(|| format!("{name} has no leader"))?).or_default() += rate;
    }
    let busiest = rates.values().copied().max().unwrap_or(0);
    Ok(busiest * 100 * u64::from(BROKERS) / rates.values().sum::<u64>())
}

#[cfg(test)]
mod tests {
    use super::super::disks::CAPACITY_BYTES;
    use super::*;

    #[test]
    fn the_counts_are_even_and_only_both_stages_fill_a_disk() {
        for id in 1..=i32::from(BROKERS) {
            assert_eq!(topics().filter(|topic| topic.replicas.contains(&id)).count(), 30);
            assert_eq!(topics().filter(|topic| topic.replicas[0] == id).count(), 10);
        }
        let bytes_per_second = topics().map(|topic| topic.rate).sum::<u64>() * VALUE_BYTES as u64;
        let percents = STAGE_SECONDS.map(|seconds| seconds * bytes_per_second * 100 / CAPACITY_BYTES);
        assert_eq!(percents, [85, 17]);
    }
}
