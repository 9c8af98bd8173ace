//! Pools with different roles and volumes. The partitions move to a new pool under load, and the old one is removed.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use super::traffic::Traffic;
use crate::stage::api::{items, text};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, manifest};

const NAMESPACE: &str = "e2e-pools";
const CLUSTER: &str = "mixed";

/// A pool with a StorageClass of the same name. There are more brokers than nodes.
fn pool(name: &str, first_id: i32, replicas: i32, roles: &[&str]) -> Value {
    let mut pool = manifest::pool(name, name);
    pool["firstBrokerId"] = json!(first_id);
    pool["replicas"] = json!(replicas);
    pool["roles"] = json!(roles);
    pool["antiAffinity"] = json!("Preferred");
    pool
}

fn with_pools(pools: &[&Value]) -> Value {
    let mut cluster = manifest::cluster(NAMESPACE, CLUSTER);
    cluster["spec"]["pools"] = json!(pools);
    cluster
}

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: CLUSTER };
    // The first pool, with the lowest ids, is not one that can found the cluster.
    let mut old = pool("old", 0, 3, &["broker"]);
    let control = pool("control", 100, 1, &["controller"]);
    let mut new = pool("new", 200, 3, &["broker", "controller"]);
    new["storage"]["walVolume"] = json!({"storageClassName": "wal", "size": "2Gi"});
    stage.volumes("control", &[1]).await?;
    for class in ["old", "new", "wal"] {
        stage.volumes(class, &[1, 2, 3]).await?;
    }
    cluster.create(&with_pools(&[&old, &control])).await?;
    cluster.wait_ready().await?;
    let mut traffic = Traffic::start(cluster, 3).await?;
    cluster.wait_settled_on(0..3).await?;
    let voters = cluster.wait_voters(1).await?;
    ensure!(voters == [100], "the voters are {voters:?}");

    let add = async {
        let before = cluster.instances().await?;
        stage.apply(&with_pools(&[&old, &control, &new])).await?;
        cluster.wait_settled_on((0..3).chain(200..203)).await?;
        let voters = cluster.wait_voters(3).await?;
        ensure!(voters.iter().all(|id| *id >= 100), "the voters are {voters:?}");
        cluster.still_runs(&before).await
    };
    traffic.step("pool with WAL volumes added", add).await?;
    wal_volumes(cluster).await?;

    let without_old = with_pools(&[&control, &new]);
    stage.apply_rejected(&without_old, "while it has brokers").await?;
    let mut staying = cluster.instances().await?;
    staying.retain(|pod, _| !pod.contains("-old-"));
    old["replicas"] = json!(0);
    let empty = async {
        stage.apply(&with_pools(&[&old, &control, &new])).await?;
        cluster.wait_settled_on(200..203).await
    };
    traffic.step("pool scaled to 0", empty).await?;
    traffic.step("pool removed", remove_old(cluster, &without_old)).await?;
    cluster.still_runs(&staying).await?;
    traffic.finish(|line| figures.add(line)).await?;
    stage.delete_namespace(NAMESPACE).await
}

/// Only the new pool has WAL volumes, and its brokers write to them.
async fn wal_volumes(cluster: Cluster<'_>) -> Result<()> {
    let claims = cluster.list("pvc").await?;
    let names = claims.iter().map(|claim| text(claim, "/metadata/name"));
    let names: Vec<&str> = names.filter(|name| name.starts_with("wal-")).collect();
    ensure!(
        names == [200, 201, 202].map(|id| format!("wal-{CLUSTER}-new-{id}")),
        "the WAL claims are {names:?}"
    );
    for name in names {
        ensure!(cluster.directory(name).await?.read_dir()?.next().is_some(), "{name} is empty");
    }
    Ok(())
}

async fn remove_old(cluster: Cluster<'_>, without_old: &Value) -> Result<()> {
    for id in 0..3 {
        cluster.wait_removed("old", id).await?;
    }
    until("the pool has left status.activePools", LIMIT, || async {
        ensure!(!items(&cluster.object().await?, "/status/activePools").contains(&json!("old")), "not yet");
        Ok(())
    })
    .await?;
    cluster.stage.apply(without_old).await?;
    cluster.stage.wait_deleted(NAMESPACE, "statefulset", &format!("{CLUSTER}-old"), LIMIT).await?;
    cluster.wait_settled_on(200..203).await
}
