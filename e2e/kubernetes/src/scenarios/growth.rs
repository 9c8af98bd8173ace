//! One broker becomes three by a change of one number, and its topics get three replicas. Then all brokers stop at once.
//! At the end, balancing is turned on and stopped, and a topic gets leader racks.

use anyhow::{Result, ensure};
use serde_json::json;

use super::Figures;
use super::traffic::{TOPICS, Traffic, apply_topics};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-growth";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "growing" };
    stage.volume(2).await?;
    cluster.create(&manifest::cluster(NAMESPACE, cluster.name)).await?;
    cluster.wait_ready().await?;
    let mut traffic = Traffic::start(cluster, 1).await?;
    grow(cluster, &mut traffic).await?;
    traffic.step("all pods deleted at once", delete_pods(cluster)).await?;
    traffic.finish(|line| figures.add(line)).await?;
    balance(cluster).await?;
    leader_racks(cluster).await?;
    stage.delete_namespace(NAMESPACE).await
}

/// Grows a cluster whose only broker is on node 2.
pub async fn grow(cluster: Cluster<'_>, traffic: &mut Traffic<'_>) -> Result<()> {
    cluster.stage.volumes("local", &[1, 3]).await?;
    let scale = async {
        cluster.scale(3).await?;
        cluster.wait_settled_on(0..3).await?;
        cluster.wait_voters(3).await.map(drop)
    };
    traffic.step("1 to 3 brokers", scale).await?;
    traffic.step("topics from 1 to 3 replicas", replicate(cluster)).await
}

async fn replicate(cluster: Cluster<'_>) -> Result<()> {
    apply_topics(cluster, 3).await?;
    let bootstrap = cluster.bootstrap("outside").await?;
    for name in TOPICS {
        let status = cluster.stage.api.get("chroniktopic", cluster.namespace, name).await?["status"].take();
        ensure!(status["replicas"] == 3, "{name} is Ready with {status}");
        until(format!("{name} replicated"), LIMIT, || async {
            let topic = kafka::connect(&bootstrap).await?.topic(name).await?;
            ensure!(topic.partitions.iter().all(|partition| partition.isr.len() == 3), "{topic:?}");
            let min = kafka::setting(&bootstrap, name, "min.insync.replicas").await?;
            ensure!(min.as_deref() == Some("2"), "min.insync.replicas is {min:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn balance(cluster: Cluster<'_>) -> Result<()> {
    let (before, show) = (cluster.instances().await?, ["chronik", "rebalance", "--json"]);
    cluster.stage.ensure_plugin()?;
    cluster.patch(json!({"balance": "Auto"})).await?;
    cluster.prints(&show, &[r#""mode": "auto""#]).await?;
    cluster.kubectl(&["chronik", "rebalance", "--stop"]).await?;
    let balance = cluster.object().await?["spec"]["balance"].take();
    ensure!(balance == "Advise", "spec.balance is {balance}");
    cluster.prints(&show, &[r#""mode": "advise""#]).await?;
    cluster.still_runs(&before).await
}

async fn leader_racks(cluster: Cluster<'_>) -> Result<()> {
    let (name, patch) = (TOPICS[0], json!({"spec": {"leaderRacks": ["z1", "nowhere"]}}).to_string());
    cluster.kubectl(&["patch", "chroniktopic", name, "--type=merge", "-p", &patch]).await?;
    let noticed = ("Ready", "True", "UnknownLeaderRack");
    cluster.stage.wait_condition_of("chroniktopic", cluster.namespace, name, noticed, LIMIT).await?;
    cluster
        .prints(&["get", "chroniktopic", name, "-o", "wide"], &["in nowhere; its racks are z1, z2, z3"])
        .await
}

/// The brokers must find each other at new addresses, while none of them is ready.
async fn delete_pods(cluster: Cluster<'_>) -> Result<()> {
    let before = cluster.instances().await?;
    let pods: Vec<&str> = before.keys().map(String::as_str).collect();
    cluster.kubectl(&[&["delete", "pod", "--wait=false"], pods.as_slice()].concat()).await?;
    cluster.wait_rolled(&before).await
}
