//! A cluster from the chart gives up its plaintext listeners: one is secured in place, and then the other is removed.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Figures, install};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, took};

const NAMESPACE: &str = "e2e-lockdown";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "locked" };
    let mut values = install::values();
    values["pool"] = json!({"replicas": 3});
    values["topics"] = json!({"orders": {"partitions": 3, "replicas": 3}});
    install::install(cluster, &values, &[1, 2, 3], figures).await?;

    let scram = json!({"type": "scram-sha-512"});
    let all_topics = json!({"resource": {"type": "topic", "name": "*"}, "operations": ["All"]});
    let secured =
        json!({"name": "internal", "port": 9092, "type": "internal", "tls": {}, "authentication": scram});
    values["listeners"][0] = secured.clone();
    values["authorization"] = json!({"superUsers": ["User:ANONYMOUS"]});
    values["users"] = json!({"test": {"authentication": scram, "acls": [all_topics]}});
    values["test"] = json!({"userSecret": "locked-test"});
    figures.add(format!("a listener secured in place: {}", upgrade(cluster, &values).await?));

    values["listeners"] = json!([secured]);
    values["authorization"] = json!({"type": "acl"});
    values["topics"]["orders"]["partitions"] = json!(4);
    figures.add(format!("the last plaintext listener removed: {}", upgrade(cluster, &values).await?));
    stage.delete_namespace(NAMESPACE).await
}

/// Returns how long the brokers have taken, once `helm test` has passed as the user.
async fn upgrade(cluster: Cluster<'_>, values: &Value) -> Result<String> {
    let (stage, before, begun) = (cluster.stage, cluster.instances().await?, Instant::now());
    cluster.install(&stage.root, values).await?;
    cluster.wait_replaced(&before).await?;
    until("the last restart", LIMIT, || async {
        let status = cluster.wait_ready().await?["status"].take();
        ensure!(status["security"]["peerTls"] == "required" && status["operation"].is_null(), "{status}");
        Ok(())
    })
    .await?;
    let time = took(begun);
    stage.wait_topic_ready(NAMESPACE, "locked-orders", LIMIT).await?;
    cluster.kubectl(&["wait", "--for=condition=Ready", "chronikuser/locked-test", "--timeout=60s"]).await?;
    let said = stage.helm(&["test", cluster.name, "-n", NAMESPACE, "--timeout", "120s"]).await?;
    ensure!(said.contains("Succeeded"), "no test has run: {said}");
    Ok(time)
}
