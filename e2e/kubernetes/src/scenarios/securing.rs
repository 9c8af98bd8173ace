//! A running cluster is secured under load, grows, and goes back to plaintext.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use super::traffic::Traffic;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, manifest};

const NAMESPACE: &str = "e2e-securing";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "open" };
    let mut object = manifest::cluster(NAMESPACE, cluster.name);
    object["spec"]["pools"][0]["replicas"] = json!(3);
    stage.volumes("local", &[1, 2, 3]).await?;
    cluster.create(&object).await?;
    cluster.wait_ready().await?;
    let mut traffic = Traffic::start(cluster, 3).await?;
    traffic.step("secured, operator killed", secure(cluster)).await?;
    let grow = async {
        stage.ensure_nodes(&[4]).await?;
        stage.volume(4).await?;
        cluster.scale(4).await?;
        cluster.wait_settled_on(0..4).await
    };
    traffic.step("3 to 4 secured brokers", grow).await?;
    let back = async {
        cluster.patch(json!({"listeners": manifest::listeners(), "authorization": null})).await?;
        for stage in [json!("preferred"), json!("allowed"), json!("disabled"), Value::Null] {
            wait_stage(cluster, stage).await?;
        }
        cluster.wait_settled().await.map(drop)
    };
    traffic.step("back to plaintext", back).await?;
    traffic.finish(|line| figures.add(line)).await?;
    stage.delete_namespace(NAMESPACE).await
}

async fn secure(cluster: Cluster<'_>) -> Result<()> {
    let old = manifest::listeners();
    // Nothing answers there, which must not keep a broker from starting.
    let oauth = json!({"issuer": "test", "audience": "kafka", "jwksUrl": "https://localhost:1/keys", "caSecretName": "open-trust"});
    let new = json!({"name": "with-tokens", "port": 9093, "tls": {}, "authentication": {"type": "oauth", "oauth": oauth}});
    cluster
        .patch(
            json!({"listeners": [old[0], old[1], new], "authorization": {"superUsers": ["User:ANONYMOUS"]}}),
        )
        .await?;
    wait_stage(cluster, json!("disabled")).await?;
    wait_stage(cluster, json!("allowed")).await?;
    cluster.stage.kill_operator().await?;
    wait_stage(cluster, json!("preferred")).await?;
    wait_stage(cluster, json!("required")).await?;
    cluster.wait_settled().await.map(drop)
}

/// Also changes a topic, which the operator must be able to do in each stage.
async fn wait_stage(cluster: Cluster<'_>, wanted: Value) -> Result<()> {
    until(format!("TLS between brokers is {wanted}"), LIMIT, || async {
        let status = cluster.object().await?["status"].take();
        ensure!(status["security"]["peerTls"] == wanted, "{}, {}", status["security"], status["operation"]);
        Ok(())
    })
    .await?;
    let number = cluster.object().await?["metadata"]["resourceVersion"].take();
    let spec = json!({"partitions": 3, "replicas": 3, "minInSyncReplicas": 2, "config": {"delete.retention.ms": number}});
    cluster.stage.apply(&manifest::topic(NAMESPACE, cluster.name, "internal", &spec)).await?;
    cluster.stage.wait_topic_ready(NAMESPACE, "internal", LIMIT).await.map(drop)
}
