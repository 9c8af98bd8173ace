//! One broker becomes three by a change of one number, and its topics get three replicas. Then all brokers stop at once.

use anyhow::{Result, ensure};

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

/// The brokers must find each other at new addresses, while none of them is ready.
async fn delete_pods(cluster: Cluster<'_>) -> Result<()> {
    let before = cluster.instances().await?;
    let pods: Vec<&str> = before.keys().map(String::as_str).collect();
    cluster.kubectl(&[&["delete", "pod", "--wait=false"], pods.as_slice()].concat()).await?;
    cluster.wait_rolled(&before).await
}
