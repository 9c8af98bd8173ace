//! The conditions must be true, since people and GitOps tools act on them. So must the commands that the alerts advise.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::condition;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, kafka, manifest, took};

const NAMESPACE: &str = "e2e-conditions";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "honest" };
    stage.ensure_nodes(&[1, 2, 3]).await?;
    stage.volumes("local", &[1, 2, 3]).await?;
    cluster.create(&three_brokers(cluster)).await?;
    creation_is_not_degraded(cluster).await?;
    let bootstrap = cluster.bootstrap("outside").await?;
    until("a topic", LIMIT, || kafka::auto_create_topic(&bootstrap, "orders")).await?;

    tools_in_a_pod_have_the_token(cluster).await?;
    unready_sidecars_end_available(Cluster { name: "watched", ..cluster }).await?;
    dead_nodes_end_redundant_and_available(cluster, figures).await?;
    stage.delete_namespace(NAMESPACE).await?;
    // Kubernetes would wait a minute for those on the dead nodes.
    cluster.kubectl(&["delete", "pods", "--all", "--force", "--wait=false"]).await.map(drop)
}

fn three_brokers(cluster: Cluster<'_>) -> Value {
    let mut manifest = manifest::cluster(NAMESPACE, cluster.name);
    manifest["spec"]["pools"][0]["replicas"] = json!(3);
    manifest
}

async fn creation_is_not_degraded(cluster: Cluster<'_>) -> Result<()> {
    let object = until("Ready or Degraded", LIMIT, || async {
        let object = cluster.object().await?;
        let is_true = |name| condition(&object, name).status == "True";
        ensure!(is_true("Ready") || is_true("Degraded"), "Ready is {}", condition(&object, "Ready"));
        Ok(object)
    })
    .await?;

    let degraded = condition(&object, "Degraded");
    ensure!(degraded.status == "False", "Degraded is {degraded}");
    cluster.wait_settled().await.map(drop)
}

async fn tools_in_a_pod_have_the_token(cluster: Cluster<'_>) -> Result<()> {
    let pod = format!("{}-main-0", cluster.name);
    let exec = ["exec", "-n", NAMESPACE, &pod, "--", "chronik"];

    // Only the admin API can tell that there is no tier.
    let tier = cluster.stage.kubectl(&[&exec[..], &["tier", "status"]].concat()).await?;
    ensure!(tier.contains("This cluster has no tier"), "{tier}");

    // With --json, it takes no plan but the controller's.
    let plan = cluster.stage.kubectl(&[&exec[..], &["cluster", "rebalance", "--json"]].concat()).await?;
    ensure!(serde_json::from_str::<Value>(&plan)?["moves"].is_array(), "{plan}");
    Ok(())
}

async fn unready_sidecars_end_available(cluster: Cluster<'_>) -> Result<()> {
    let Cluster { stage, name, .. } = cluster;
    let mut watched = three_brokers(cluster);
    let agent = json!({
        "name": "agent", "image": "localhost/pause:1", "readinessProbe": {"tcpSocket": {"port": 9100}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    watched["spec"]["pools"][0]["podTemplate"] = json!({"sidecars": [agent]});
    stage.volumes("local", &[1, 2, 3]).await?;
    stage.apply(&watched).await?;

    stage.wait_condition(NAMESPACE, name, "Available", "False", "NoEndpoints", LIMIT).await?;
    until("Degraded", LIMIT, || async {
        let degraded = condition(&cluster.object().await?, "Degraded");
        ensure!(degraded.status == "True" && degraded.message.contains("agent"), "it is {degraded}");
        Ok(())
    })
    .await?;
    stage.delete(NAMESPACE, "chronikcluster", name, LIMIT).await
}

async fn dead_nodes_end_redundant_and_available(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let stage = cluster.stage;
    stage.wait_condition(NAMESPACE, cluster.name, "Redundant", "True", "Redundant", LIMIT).await?;

    for (node, name) in [("n2", "Redundant"), ("n3", "Available")] {
        let begun = Instant::now();
        cluster.lose_node(node).await?;
        let ended = until(format!("the end of {name}"), LIMIT, || async {
            let now = condition(&cluster.object().await?, name);
            ensure!(now.status == "False", "it is {now}");
            Ok(now)
        })
        .await?;
        figures.add(format!("{} after {node} died, {name} was {ended}", took(begun)));
    }

    for node in ["n2", "n3"] {
        // If another scenario needs it, it registers again.
        stage.delete("", "node", node, LIMIT).await?;
    }
    Ok(())
}
