//! Two states that the operator cannot leave by itself: a new broker on the node of an old one, and a quorum without a majority.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::json;

use super::Figures;
use crate::stage::api::{items, text};
use crate::stage::cluster::{Change, Cluster, LIMIT};
use crate::stage::load::LoadSpec;
use crate::stage::wait::until;
use crate::stage::{Stage, kafka, manifest, took};

const NAMESPACE: &str = "e2e-recovery";
const CLUSTER: &str = "unlucky";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_plugin()?;
    let cluster = Cluster { stage, namespace: NAMESPACE, name: CLUSTER };
    let mut three = manifest::cluster(NAMESPACE, CLUSTER);
    three["spec"]["pools"][0]["replicas"] = json!(3);
    stage.volumes("local", &[1, 2, 3]).await?;
    cluster.create(&three).await?;
    cluster.wait_settled().await?;
    let (bootstrap, topic) = (cluster.bootstrap("outside").await?, "kept".to_owned());
    until("a topic", LIMIT, || kafka::auto_create_topic(&bootstrap, &topic)).await?;
    let spec = LoadSpec { bootstrap, topic, rate: 50, acks: "all", idempotent: true };
    let load = stage.start_external_load(&spec.topic, &spec).await?;
    let ledger = load.ledger.clone();

    node_taken(cluster, figures).await?;
    let report = load.finish().await?;
    ensure!(report.is_good(), "{report}");
    majority_lost(cluster, figures).await?;
    let report = stage.verify(&cluster.bootstrap("outside").await?, &ledger).await?;
    ensure!(report.is_good(), "after the recovery: {report}");
    figures.add(format!("after the recovery: {report}"));
    stage.delete_namespace(NAMESPACE).await
}

/// A fourth broker has no node of its own, but a volume on that of another broker.
async fn node_taken(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let Cluster { stage, .. } = cluster;
    let before = cluster.instances().await?;
    let victim = cluster.broker("node", "n2").await?;
    stage.volume(2).await?;
    cluster.scale(4).await?;
    cluster.change(Change::Config).await?;
    cluster.prints(&["chronik", "why"], &["has no node yet, and could take the node of broker"]).await?;
    cluster.still_runs(&before).await?;

    // Whether the waiting pod or the successor of the deleted one comes first is up to the scheduler.
    until("the new broker on the node", LIMIT, || async {
        let new = stage.api.get("pod", NAMESPACE, &format!("{CLUSTER}-main-3")).await?;
        if new["spec"]["nodeName"].is_null() {
            cluster.kubectl(&["delete", "pod", text(&victim, "/pod")]).await?;
        }
        ensure!(new["spec"]["nodeName"] == "n2", "not yet");
        Ok(())
    })
    .await?;
    cluster.prints(&["chronik", "why"], &["Broker 3 has taken its node"]).await?;
    cluster.prints(&["chronik", "status"], &["3/4 brokers ready"]).await?;
    // Its replica on the new broker has nowhere to go until that one has stopped.
    let bootstrap = cluster.bootstrap("outside").await?;
    until("a topic on the new broker", LIMIT, || kafka::auto_create_topic(&bootstrap, "meanwhile")).await?;

    let begun = Instant::now();
    cluster.scale(3).await?;
    cluster.wait_removed("main", 3).await?;
    cluster.wait_settled_on(0..3).await?;
    figures.add(format!("a broker that had taken another's node was taken back in {}", took(begun)));
    Ok(())
}

async fn majority_lost(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let Cluster { stage, .. } = cluster;
    stage.ensure_nodes(&[4, 5]).await?;
    stage.volumes("local", &[4, 5]).await?;
    let (budget, allowed) =
        (["get", "pdb", "-o", "jsonpath=allowed={.items[0].status.disruptionsAllowed}"], "allowed=");
    cluster.prints(&budget, &[&format!("{allowed}1")]).await?;
    let refusal = cluster.kubectl(&["chronik", "recover", "--yes"]).await;
    ensure!(refusal.as_ref().is_err_and(|e| e.to_string().contains("no recovery is needed")), "{refusal:?}");

    let begun = Instant::now();
    cluster.lose_node("n2").await?;
    cluster.prints(&budget, &[&format!("{allowed}0")]).await?;
    cluster.prints(&["chronik", "status"], &["Ready=False"]).await?;
    figures.add(format!("a dead node closed the disruption budget and ended Ready within {}", took(begun)));
    cluster.lose_node("n3").await?;
    cluster.prints(&["chronik", "status"], &["1/3 brokers ready, state of the partitions unknown"]).await?;
    let status = cluster.object().await?["status"].take();
    ensure!(items(&status, "/brokers").iter().all(|broker| broker["quorum"] != "controller"), "{status}");
    for node in ["n2", "n3"] {
        stage
            .kubectl(&["taint", "node", node, "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"])
            .await?;
    }
    until("both nodes lost", LIMIT, || async {
        let object = cluster.object().await?;
        let lost = items(&object, "/status/brokers").iter().filter(|broker| broker["nodeLostAt"].is_string());
        ensure!(lost.count() == 2, "not yet");
        Ok(())
    })
    .await?;
    cluster.wait_operation("ReplaceDisk", "kubectl chronik recover").await?;

    let command = ["chronik", "recover", "-n", NAMESPACE];
    let refusal = stage.kubectl_with_input(&command, "no\n".to_owned()).await;
    ensure!(refusal.as_ref().is_err_and(|e| e.to_string().contains("nothing was written")), "{refusal:?}");
    cluster.wait_operation("ReplaceDisk", "kubectl chronik recover").await?;
    let begun = Instant::now();
    let printed = stage.kubectl_with_input(&command, format!("{CLUSTER}\n")).await?;
    println!("{printed}");
    ensure!(
        printed.contains("becomes the only voter") && printed.contains("was in sync: 2 of 2"),
        "{printed}"
    );
    cluster.wait_settled_on(0..3).await?;
    cluster.wait_voters(3).await?;
    figures.add(format!("from `kubectl chronik recover` to three brokers in sync: {}", took(begun)));
    for node in ["n2", "n3"] {
        // If another scenario needs it, it registers again, without the taint.
        stage.delete("", "node", node, LIMIT).await?;
    }
    Ok(())
}
