//! What administrators do while faults happen. An operation is begun without waiting for it, so that a fault can hit it halfway.
//! It is finished when the fault is mended, by commands that are repeated until they succeed.

use std::time::Duration;

use anyhow::{Result, bail};
use chronik_client::{Move, Resource};
use chronik_workload::random::next;

use super::PATIENCE;
use super::broker::BROKERS_MAX;
use super::cluster::{Cluster, REPLICAS, TOPICS};
use super::plan::{Fault, Kind};
use super::reader::TOPIC;

/// How long the cluster gets to accept an operation. A fault may keep it from that.
const BEGINNING: Duration = Duration::from_secs(3);
/// Bytes a second with which moves are still in progress when they are cancelled or hit by a fault.
const SLOW: u64 = 4096;

/// An operation that was begun, or may have been.
pub enum Unfinished {
    Grow(u16),
    Shrink(u16),
    Drain(u16),
    ReplaceDisk,
    Reassign { moves: Vec<Move>, cancel: bool },
}

/// Waits until the cluster is well, and makes an operation possible.
pub async fn prepare(cluster: &mut Cluster, fault: &Fault) -> Result<()> {
    let kind = fault.kind;
    let has_spare_broker = cluster.members().len() > REPLICAS;
    if kind == Kind::Shrink && !has_spare_broker {
        cluster.add()?;
    }
    cluster.wait_until_well(PATIENCE).await?;
    if matches!(kind, Kind::Reassign | Kind::CancelReassignment) && !has_spare_broker {
        // Replicas then return to brokers that have just discarded them.
        insist(cluster, &format!("topics alter {TOPIC} -r {}", REPLICAS - 1)).await?;
    }
    // Without the throttle, a fault meets the end of the moves instead of the copying. It is set now, since a request that a
    // fault delays could arrive after the reset.
    let is_slow = matches!(kind, Kind::Shrink | Kind::Reassign) && fault.pick > u64::MAX / 2;
    if is_slow || kind == Kind::CancelReassignment {
        throttle(cluster, Some(SLOW)).await?;
    }
    Ok(())
}

/// Begins an operation, on the broker `id` if it needs one. `None` if the cluster cannot grow.
pub async fn begin(cluster: &mut Cluster, fault: &Fault, id: u16) -> Result<Option<Unfinished>> {
    let mut random = fault.pick;
    let cancel = fault.kind == Kind::CancelReassignment;
    let operation = match fault.kind {
        Kind::Grow if cluster.members().len() == usize::from(BROKERS_MAX) => return Ok(None),
        Kind::Grow => Unfinished::Grow(cluster.add()?),
        Kind::Shrink => Unfinished::Shrink(id),
        Kind::Drain => Unfinished::Drain(id),
        Kind::ReplaceDisk => {
            cluster.replace_disk(id).await?;
            Unfinished::ReplaceDisk
        }
        Kind::Reassign | Kind::CancelReassignment => {
            Unfinished::Reassign { moves: random_moves(&cluster.members(), &mut random), cancel }
        }
        other => bail!("{other:?} is not an operation"),
    };
    // If this fails, `finish` requests it again.
    let _ = tokio::time::timeout(BEGINNING, operation.request(cluster)).await;
    Ok(Some(operation))
}

/// Any replicas in any order, for each partition.
fn random_moves(members: &[u16], random: &mut u64) -> Vec<Move> {
    let mut moves = Vec::new();
    for (topic, partitions) in TOPICS {
        for partition in 0..partitions {
            let mut replicas: Vec<i32> = members.iter().copied().map(i32::from).collect();
            replicas.sort_by_cached_key(|_| next(random));
            replicas.truncate(REPLICAS);
            moves.push(Move { topic: topic.to_owned(), partition, replicas: Some(replicas) });
        }
    }
    moves
}

impl Unfinished {
    /// What it is about, if not the broker that was picked.
    pub fn subject(&self) -> Option<String> {
        match self {
            Unfinished::Grow(id) => Some(format!("broker {id}")),
            Unfinished::Reassign { moves, .. } => Some(format!("{} partitions", moves.len())),
            _ => None,
        }
    }

    async fn request(&self, cluster: &Cluster) -> Result<()> {
        match self {
            Unfinished::Grow(_) | Unfinished::ReplaceDisk => Ok(()),
            Unfinished::Drain(id) => cluster.tools.run(&format!("cluster drain {id} --no-wait")).await,
            Unfinished::Shrink(id) => {
                cluster.tools.run(&format!("cluster decommission {id} --no-wait")).await
            }
            Unfinished::Reassign { moves, .. } => Ok(cluster.connect().await?.reassign(moves).await?),
        }
    }

    pub async fn finish(self, cluster: &mut Cluster) -> Result<()> {
        let request = async |cluster: &Cluster| self.request(cluster).await;
        match self {
            Unfinished::ReplaceDisk => Ok(()),
            Unfinished::Grow(_) => {
                cluster.wait_until_well(PATIENCE).await?;
                insist(cluster, "cluster rebalance --execute").await
            }
            Unfinished::Drain(id) => {
                insist(cluster, &format!("cluster drain {id}")).await?;
                insist(cluster, &format!("cluster drain {id} --undo")).await
            }
            Unfinished::Shrink(id) => {
                throttle(cluster, None).await?;
                insist(cluster, &format!("cluster decommission {id}")).await?;
                cluster.remove(id).await?;
                cluster
                    .until("it is unregistered", PATIENCE, async |cluster| unregister(cluster, id).await)
                    .await
            }
            Unfinished::Reassign { cancel: false, .. } => {
                throttle(cluster, None).await?;
                cluster.until("the moves have begun", PATIENCE, request).await?;
                insist(cluster, "cluster reassignments --wait").await
            }
            Unfinished::Reassign { cancel: true, .. } => {
                insist(cluster, "cluster reassignments --cancel").await?;
                throttle(cluster, None).await?;
                insist(cluster, &format!("cluster replicate -r {REPLICAS}")).await
            }
        }
    }
}

async fn insist(cluster: &mut Cluster, arguments: &str) -> Result<()> {
    cluster.until("a command succeeds", PATIENCE, async |cluster| cluster.tools.run(arguments).await).await
}

async fn unregister(cluster: &Cluster, id: u16) -> Result<()> {
    // An earlier attempt may have succeeded without an answer.
    let known = cluster.connect().await?.members().await?.brokers;
    if known.iter().any(|(broker, _)| broker.id == i32::from(id)) {
        cluster.tools.run(&format!("cluster unregister {id}")).await?;
    }
    Ok(())
}

/// Sets the bytes a second of moves, or resets them.
async fn throttle(cluster: &mut Cluster, rate: Option<u64>) -> Result<()> {
    let setting = [("chronik.reassignment.bytes.per.second".to_owned(), rate.map(|rate| rate.to_string()))];
    let set = async |cluster: &Cluster| {
        Ok(cluster.connect().await?.alter_configs(&Resource::ClusterDefault, &setting).await?)
    };
    cluster.until("the throttle is set", PATIENCE, set).await
}
