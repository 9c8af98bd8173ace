//! One broker grows to three, to five, and shrinks to three.

use anyhow::{Context, Result, ensure};
use chronik_client::Resource;

use super::run::Run;
use crate::PATIENCE;
use crate::cluster::{Cluster, MIN_IN_SYNC, REPLICAS};
use crate::reader::TOPIC;

pub async fn run(run: &mut Run) -> Result<()> {
    run.step("1 to 3 brokers, 3 replicas", to_three).await?;
    run.step("3 to 5 brokers, rebalanced", to_five).await?;
    run.step("5 to 4: the controller decommissioned", async |cluster| {
        let controller = cluster.controller().await?;
        give_up(cluster, controller).await
    })
    .await?;
    run.step("4 to 3: another broker decommissioned", async |cluster| {
        let controller = cluster.controller().await?;
        let other = cluster.members().into_iter().find(|id| *id != controller);
        give_up(cluster, other.context("there is no other broker")?).await
    })
    .await
}

pub async fn to_three(cluster: &mut Cluster) -> Result<()> {
    add_two(cluster).await?;
    cluster.replicas = REPLICAS;
    cluster.tools.run(&format!("cluster replicate -r {REPLICAS}")).await?;
    // As that command advises.
    let setting = [("min.insync.replicas".to_owned(), Some(MIN_IN_SYNC.to_string()))];
    for resource in [Resource::ClusterDefault, Resource::Topic(TOPIC.to_owned())] {
        cluster.connect().await?.alter_configs(&resource, &setting).await?;
    }
    Ok(())
}

async fn to_five(cluster: &mut Cluster) -> Result<()> {
    add_two(cluster).await?;
    cluster.tools.run("cluster rebalance --execute").await?;
    let partitions = cluster.connect().await?.topic(TOPIC).await?.partitions;
    for id in cluster.members() {
        ensure!(
            partitions.iter().any(|p| p.isr.contains(&id.into())),
            "broker {id} has none of {partitions:?}"
        );
    }
    Ok(())
}

async fn add_two(cluster: &mut Cluster) -> Result<()> {
    cluster.add()?;
    cluster.add()?;
    cluster.wait_until_well(PATIENCE).await
}

async fn give_up(cluster: &mut Cluster, id: u16) -> Result<()> {
    cluster.tools.run(&format!("cluster decommission {id}")).await?;
    cluster.remove(id).await?;
    cluster.tools.run(&format!("cluster unregister {id}")).await
}
