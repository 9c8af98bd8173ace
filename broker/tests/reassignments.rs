//! The admin requests of Cruise Control's executor, in its order and with the checks that it makes between them.

use anyhow::{Result, ensure};
use chronik_client::{Move, Reassignment, Resource};

use crate::common::cluster::{Cluster, eventually};
use crate::logs;

const RECORDS: usize = 12;
/// All of them are several times what a replica gets in one answer.
const VALUE: &[u8] = &[b'v'; 400_000];

/// Changes a setting, and waits until it is described so. One that was removed must have no value.
async fn set(cluster: &Cluster, resource: Resource, name: String, value: Option<&str>) -> Result<()> {
    let attempt = async || {
        let mut client = cluster.client().await?;
        client.alter_configs(&resource, &[(name.clone(), value.map(str::to_owned))]).await?;
        let entry = client.describe_configs(&resource).await?.into_iter().find(|entry| entry.name == name);
        let found = entry.and_then(|entry| entry.value).filter(|value| !value.is_empty());
        ensure!(found.as_deref() == value, "{name} is {found:?}");
        Ok(())
    };
    eventually(attempt).await
}

async fn throttle(cluster: &Cluster, side: &str, rate: Option<&str>) -> Result<()> {
    for id in 1..=2 {
        set(cluster, Resource::Broker(id), format!("{side}.replication.throttled.rate"), rate).await?;
    }
    let (topic, replicas) = (Resource::Topic("t".into()), rate.and(Some("0:1,0:2")));
    set(cluster, topic, format!("{side}.replication.throttled.replicas"), replicas).await
}

async fn reassign(cluster: &Cluster, replicas: Option<&[i32]>) -> Result<()> {
    let moved = Move { topic: "t".into(), partition: 0, replicas: replicas.map(Vec::from) };
    Ok(cluster.client().await?.reassign(&[moved]).await?)
}

async fn has_records(cluster: &Cluster, broker: i32, expected: bool) -> Result<()> {
    let attempt = async || {
        let dirs = cluster.client().await?.log_dirs(broker).await?;
        ensure!(dirs.iter().flat_map(|dir| &dir.partitions).any(|p| p.bytes > 0) == expected, "{dirs:?}");
        Ok(())
    };
    eventually(attempt).await
}

/// Waits until the partition has arrived, and reads it from its preferred leader.
async fn arrived(cluster: &Cluster, replicas: &[i32]) -> Result<()> {
    let attempt = async || {
        let mut client = cluster.client().await?;
        ensure!(client.reassignments().await?.is_empty());
        client.elect_preferred_leaders().await?;
        let p = client.topic("t").await?.partitions.remove(0);
        ensure!(p.replicas == replicas && p.isr == replicas && p.leader == Some(replicas[0]), "{p:?}");
        let records = logs::read(&mut client, "t", 0).await?;
        ensure!(
            records.len() == RECORDS && records.iter().all(|record| record.value.as_deref() == Some(VALUE))
        );
        Ok(())
    };
    eventually(attempt).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_moved_throttled_and_cancelled_as_cruise_control_does_it() -> Result<()> {
    let mut cluster = Cluster::new(1, "")?;
    let mut client = cluster.client().await?;
    logs::topic(&mut client, "t", &[]).await?;
    for _ in 0..RECORDS {
        logs::produce(&mut client, "t", &[(logs::now_ms(), b"k", Some(VALUE))]).await?;
    }
    cluster.start(2)?;

    for (side, from, to) in [("follower", 1, 2), ("leader", 2, 1)] {
        throttle(&cluster, side, Some("1")).await?;
        reassign(&cluster, Some(&[to])).await?;
        has_records(&cluster, to, true).await?;
        cluster.expect("cluster reassignments", "MiB").await?;
        let (replicas, adding, removing) = (vec![to, from], vec![to], vec![from]);
        let listed = Reassignment { topic: "t".into(), partition: 0, replicas, adding, removing };
        ensure!(cluster.client().await?.reassignments().await? == [listed], "the {side} does not throttle");

        // The execution is stopped, and begun again.
        reassign(&cluster, None).await?;
        arrived(&cluster, &[from]).await?;
        reassign(&cluster, Some(&[to])).await?;
        cluster.kill(to as u16);
        cluster.start(to as u16)?;
        throttle(&cluster, side, None).await?;
        arrived(&cluster, &[to]).await?;
        has_records(&cluster, from, false).await?;
    }
    // A leader is moved by the order of the replicas.
    for replicas in [[1, 2], [2, 1]] {
        reassign(&cluster, Some(&replicas)).await?;
        arrived(&cluster, &replicas).await?;
    }
    Ok(())
}
