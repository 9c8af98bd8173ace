//! Operations that must wait, and how the status, `kubectl get` and the plugin `kubectl chronik` explain them.

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::Figures;
use super::traffic::{TOPICS, Traffic};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::s;
use crate::stage::{Stage, manifest};
use chronik_failover::client::smoke::produce_consume;

const NAMESPACE: &str = "e2e-waiting";
const CLUSTER: &str = "patient";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_plugin()?;
    let cluster = Cluster { stage, namespace: NAMESPACE, name: CLUSTER };
    let mut three = manifest::cluster(NAMESPACE, CLUSTER);
    three["spec"]["pools"][0]["replicas"] = json!(3);
    three["spec"]["rollout"] = window(6);
    stage.volumes("local", &[1, 2, 3]).await?;
    cluster.create(&three).await?;
    cluster.wait_ready().await?;
    cluster.prints(&["chronik", "status", CLUSTER], &["3/3", "n1", "n2", "n3", "controller"]).await?;

    let mut traffic = Traffic::start(cluster, 3).await?;
    traffic.step("too few brokers requested, and taken back", too_few(cluster, figures)).await?;
    traffic.step("restart by the plugin, outside the window", restart(cluster)).await?;
    traffic.step("new port that waits for its window", postponed(cluster, figures)).await?;
    traffic.finish(|line| figures.add(line)).await?;
    stage.delete_namespace(NAMESPACE).await
}

/// A `rollout` with a maintenance window of two hours.
fn window(begins_in_hours: i64) -> Value {
    let time = |hours| (Timestamp::now() + SignedDuration::from_hours(hours)).strftime("%H:%M").to_string();
    json!({"maintenanceWindows": [{"start": time(begins_in_hours), "end": time(begins_in_hours + 2)}]})
}

/// Two brokers cannot hold three replicas.
async fn too_few(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let before = cluster.instances().await?;
    cluster
        .prints(&["chronik", "scale", CLUSTER, "--replicas=4"], &["3 -> 4", "Nothing was changed"])
        .await?;
    let refusal = cluster.kubectl(&["chronik", "scale", CLUSTER, "--replicas=2", "--execute"]).await;
    let names_topic = |error: &anyhow::Error| TOPICS.iter().any(|topic| error.to_string().contains(topic));
    ensure!(refusal.as_ref().is_err_and(names_topic), "the plugin says {refusal:?}");
    ensure!(cluster.object().await?["spec"]["pools"][0]["replicas"] == 3, "the plugin has changed the spec");
    cluster.scale(2).await?;
    figures.add(format!(
        "3 to 2 brokers waits: {}",
        explained(cluster, "ScaleDown", "replication factor").await?
    ));
    cluster.kubectl(&["chronik", "scale", CLUSTER, "--replicas=3", "--execute"]).await?;
    cluster.wait_settled_on(0..3).await?;
    // This fails if the broker is still cordoned.
    cluster.stage.apply(&manifest::topic(NAMESPACE, CLUSTER, "later", &json!({"replicas": 3}))).await?;
    cluster.stage.wait_topic_ready(NAMESPACE, "later", LIMIT).await?;
    cluster.still_runs(&before).await
}

async fn restart(cluster: Cluster<'_>) -> Result<()> {
    let before = cluster.instances().await?;
    let restart = async {
        cluster.kubectl(&["chronik", "restart", CLUSTER, "--wait"]).await?;
        cluster.instances().await
    };
    let lease = cluster.prints(&["chronik", "lease", CLUSTER], &["chronik-operator"]);
    let (after, (), ()) = tokio::try_join!(restart, lease, cluster.wait_rolled(&before))?;
    cluster.still_runs(&after).await.context("--wait ended too early")
}

/// The port of a listener changes. Each broker must be reachable at its old one until it restarts.
async fn postponed(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let before = cluster.instances().await?;
    let mut listeners = manifest::listeners();
    listeners[1]["port"] = json!(9095);
    cluster.patch(json!({"listeners": listeners})).await?;
    figures.add(format!("a change waits: {}", explained(cluster, "Roll", "maintenance window").await?));
    cluster.wait_ready().await?;
    produce_consume(&cluster.bootstrap("outside").await?, "later", 10, s(10)).await?;
    cluster.still_runs(&before).await?;
    cluster.patch(json!({"rollout": window(-1)})).await?;
    cluster.wait_rolled(&before).await
}

/// Waits until every place where users look names the operation and this cause. Returns what the status says.
async fn explained(cluster: Cluster<'_>, operation: &str, cause: &str) -> Result<String> {
    let causes = cluster.wait_operation(operation, cause).await?;
    cluster.prints(&["get", "chronikcluster", CLUSTER], &[operation, cause]).await?;
    cluster.prints(&["chronik", "why", CLUSTER], &[cause]).await?;
    cluster.prints(&["events", "--for", &format!("chronikcluster/{CLUSTER}")], &[cause]).await?;
    Ok(causes)
}
