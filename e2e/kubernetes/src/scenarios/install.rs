//! Installs both charts with helm, with a cluster on a local volume, and connects clients from inside and outside.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{items, number, text};
use crate::stage::cluster::Cluster;
use crate::stage::wait::s;
use crate::stage::{OPERATOR, SYSTEM, Stage, kafka, manifest, nodes, took};

const NAMESPACE: &str = "e2e-install";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    if stage.api.find("deployment", SYSTEM, OPERATOR).await?.is_none() {
        let begun = Instant::now();
        stage.ensure_operator().await?;
        figures.add(format!("operator: from helm install to ready {}", took(begun)));
    }
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "first" };
    let mut values = values();
    values["topics"] = json!({"orders": {"partitions": 3, "walProfile": "low"}});
    install(cluster, &values, &[2], figures).await?;
    let topic = stage.wait_topic_ready(NAMESPACE, "first-orders", s(30)).await?;
    ensure!(number(&topic, "/status/partitions") == 3, "topic status {}", topic["status"]);

    let before = cluster.instances().await?;
    cluster.install(&stage.root, &values).await?;
    cluster.wait_ready().await?;
    cluster.still_runs(&before).await.context("helm upgrade with the same values")?;
    stage.delete_namespace(NAMESPACE).await
}

/// The chart's values for one broker on a local volume.
pub fn values() -> Value {
    json!({"storage": {"storageClassName": "local"}, "listeners": manifest::listeners()})
}

/// Installs a cluster with a broker on each of these nodes, and checks it with clients and `helm test`.
pub async fn install(
    cluster: Cluster<'_>,
    values: &Value,
    on_nodes: &[u32],
    figures: &Figures,
) -> Result<()> {
    let stage = cluster.stage;
    stage.ensure_nodes(on_nodes).await?;
    stage.namespace(cluster.namespace).await?;
    stage.volumes("local", on_nodes).await?;
    let begun = Instant::now();
    cluster.install(&stage.root, values).await?;
    let applied = Instant::now();
    let object = cluster.wait_ready().await?;
    figures.add(format!(
        "cluster of {}: from apply to ready {} (helm install itself {:.1} s); WAL engine {}",
        on_nodes.len(),
        took(applied),
        (applied - begun).as_secs_f64(),
        text(&object, "/status/walEngine")
    ));

    ensure!(text(&object, "/status/clusterId").len() == 22, "cluster id {}", object["status"]["clusterId"]);
    let mut used = Vec::new();
    for broker in items(&object, "/status/brokers") {
        ensure!(
            broker["phase"] == "Ready" && !text(broker, "/diskUUID").is_empty(),
            "broker status {broker}"
        );
        cluster.directory(&format!("data-{}", text(broker, "/pod"))).await?;
        used.push(nodes::number(text(broker, "/node"))?);
    }
    used.sort_unstable();
    ensure!(used == on_nodes, "the brokers are on the nodes {used:?}");
    let helm_test = async {
        let begun = Instant::now();
        stage.helm(&["test", cluster.name, "-n", cluster.namespace, "--timeout", "120s"]).await?;
        figures.add(format!("helm test passed in {}", took(begun)));
        Ok(())
    };
    tokio::try_join!(clients(cluster, figures), helm_test)?;
    addresses(cluster).await
}

/// Connects from inside through the bootstrap Service and from outside through a node port, with the addresses in the
/// status.
async fn clients(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let Cluster { stage, namespace, name } = cluster;
    let inside = cluster.bootstrap("internal").await?;
    ensure!(inside.starts_with(&format!("{name}-bootstrap.{namespace}.svc")), "internal bootstrap {inside}");
    let begun = Instant::now();
    let smoke = ["produce-consume", "--bootstrap", &inside, "--topic", "smoke-inside"];
    stage.client_in_pod(namespace, "smoke", &smoke).await?;
    figures.add(format!(
        "client inside, at {inside}: records written and read back ({} including its pod)",
        took(begun)
    ));

    let outside = cluster.bootstrap("outside").await?;
    chronik_failover::client::smoke::produce_consume(&outside, "smoke-outside", 100, s(10)).await?;
    figures.add(format!("client outside, at {outside}: records written and read back"));
    Ok(())
}

/// Checks that clients outside get the address and the zone of each broker's node.
pub async fn addresses(cluster: Cluster<'_>) -> Result<()> {
    let seen = kafka::connect(&cluster.bootstrap("outside").await?).await?.cluster(Some(&[])).await?;
    for status in items(&cluster.object().await?, "/status/brokers") {
        let (id, node) = (number(status, "/id") as i32, nodes::number(text(status, "/node"))?);
        let broker = seen.brokers.get(&id).with_context(|| format!("no broker {id} in {seen:?}"))?;
        let is_on_node = broker.address.starts_with(&format!("{}:", cluster.stage.kubernetes.address(node)));
        ensure!(is_on_node && broker.rack == Some(format!("z{node}")), "clients see {broker:?} on n{node}");
    }
    Ok(())
}
