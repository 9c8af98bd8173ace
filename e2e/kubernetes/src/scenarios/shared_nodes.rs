//! Three nodes have two brokers each. Under load, one node is drained, and another one is lost and rebuilt.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use super::traffic::Traffic;
use crate::stage::api::{condition, items, number, text};
use crate::stage::cluster::{Cluster, Instances, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-shared-nodes";
const CLUSTER: &str = "dense";
/// A StorageClass of its own, so that free volumes of other scenarios attract no broker.
const CLASS: &str = "disks";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: CLUSTER };
    let mut pool = manifest::pool("main", CLASS);
    pool["replicas"] = json!(6);
    pool["brokersPerNode"] = json!(2);
    let mut dense = manifest::cluster(NAMESPACE, CLUSTER);
    dense["spec"]["pools"] = json!([pool]);
    dense["spec"]["onNodeLost"] = json!({"after": "2s"});
    // Each node has a zone of its own, and those racks alone would keep the replicas apart.
    dense["spec"]["rackLabel"] = json!("kubernetes.io/os");
    stage.ensure_nodes(&[1, 2, 3, 4]).await?;
    // The limit must leave the third volume of n1 unused.
    stage.volumes(CLASS, &[1, 1, 1, 2, 2, 3, 3]).await?;
    cluster.create(&dense).await?;
    cluster.wait_ready().await?;
    let mut traffic = Traffic::start(cluster, 3).await?;
    wait_apart(cluster, ["n1", "n2", "n3"]).await?;

    let (evicted, others) = split(cluster, "n2").await?;
    traffic.step("node drained", drain(cluster, &evicted)).await?;
    let uncordon = async {
        stage.kubectl(&["uncordon", "n2"]).await?;
        cluster.wait_rolled(&evicted).await
    };
    traffic.step("node uncordoned", uncordon).await?;
    cluster.still_runs(&others).await?;

    let (_, others) = split(cluster, "n3").await?;
    traffic.step("node lost and rebuilt", lose(cluster)).await?;
    cluster.still_runs(&others).await?;
    traffic.finish(|line| figures.add(line)).await?;
    // If another scenario needs the node, it registers again, without the taint.
    stage.delete("", "node", "n3", LIMIT).await?;
    stage.delete_namespace(NAMESPACE).await
}

/// The brokers on this node, and the others.
async fn split(cluster: Cluster<'_>, node: &str) -> Result<(Instances, Instances)> {
    let (there, all) = (cluster.brokers("node", node).await?, cluster.instances().await?);
    Ok(all.into_iter().partition(|(pod, _)| there.iter().any(|broker| text(broker, "/pod") == pod.as_str())))
}

/// Both brokers go, and wait for their node. Meanwhile, no other one can be evicted.
async fn drain(cluster: Cluster<'_>, evicted: &Instances) -> Result<()> {
    let next = cluster.broker("node", "n3").await?;
    cluster.stage.kubectl(&["drain", "n2", "--ignore-daemonsets"]).await?;
    cluster.cannot_evict(text(&next, "/pod")).await?;
    cluster.wait_replaced(evicted).await?;
    until("the advice to uncordon the node", LIMIT, || async {
        let object = cluster.object().await?;
        let (ready, available) = (condition(&object, "Ready"), condition(&object, "Available"));
        let is_advised = ready.reason == "Unschedulable" && ready.message.contains("kubectl uncordon n2");
        ensure!(is_advised && available.status == "True", "Ready is {ready}, and Available is {available}");
        Ok(())
    })
    .await
}

/// A node dies with both its disks. Its brokers are rebuilt on the spare node.
async fn lose(cluster: Cluster<'_>) -> Result<()> {
    let lost = cluster.brokers("node", "n3").await?;
    cluster.stage.volumes(CLASS, &[4, 4]).await?;
    cluster.lose_node("n3").await?;
    let taint = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";
    cluster.stage.kubectl(&["taint", "node", "n3", taint]).await?;
    until("new disks", LIMIT, || async {
        let object = cluster.object().await?;
        let is_rebuilt = |old: &Value| {
            items(&object, "/status/brokers").iter().any(|new| {
                new["id"] == old["id"] && new["diskUUID"].is_string() && new["diskUUID"] != old["diskUUID"]
            })
        };
        let (brokers, operation) = (&object["status"]["brokers"], &object["status"]["operation"]);
        ensure!(lost.iter().all(is_rebuilt), "the brokers are {brokers}, and the operation is {operation}");
        Ok(())
    })
    .await?;
    wait_apart(cluster, ["n1", "n2", "n4"]).await
}

/// Waits until the cluster has settled with two brokers on each of these nodes, and each node has one voter and one replica of each
/// partition.
async fn wait_apart(cluster: Cluster<'_>, nodes: [&str; 3]) -> Result<()> {
    cluster.wait_settled().await?;
    let object =
        cluster.stage.wait_condition(NAMESPACE, CLUSTER, "Redundant", "True", "Redundant", LIMIT).await?;
    let node_of: BTreeMap<i64, &str> = items(&object, "/status/brokers")
        .iter()
        .map(|broker| (number(broker, "/id"), text(broker, "/node")))
        .collect();
    let has_two = |node: &&str| node_of.values().filter(|other| **other == *node).count() == 2;
    ensure!(nodes.iter().all(has_two), "the brokers are on {node_of:?}");
    let are_apart = |ids: &[i32]| {
        BTreeSet::from_iter(ids.iter().filter_map(|id| node_of.get(&i64::from(*id)))).len() == ids.len()
    };
    let voters = cluster.wait_voters(3).await?;
    ensure!(are_apart(&voters), "the voters are {voters:?}, and the brokers are on {node_of:?}");
    let mut client = kafka::connect(&cluster.bootstrap("outside").await?).await?;
    for topic in client.cluster(None).await?.topics {
        for partition in topic.partitions {
            ensure!(are_apart(&partition.replicas), "{}: {partition:?} on {node_of:?}", topic.name);
        }
    }
    Ok(())
}
