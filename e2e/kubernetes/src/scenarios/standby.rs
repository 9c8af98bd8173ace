//! A standby cluster from YAML takes over when the first one is lost.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_client::CommittedOffset;
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{items, text};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::load::LoadSpec;
use crate::stage::wait::until;
use crate::stage::{Stage, kafka, manifest, took};

const NAMESPACE: &str = "e2e-standby";
const LINK: &str = "from-first";
const TOPIC: &str = "orders";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let first = Cluster { stage, namespace: NAMESPACE, name: "first" };
    let standby = Cluster { name: "standby", ..first };
    stage.volumes("local", &[1, 2, 3, 1, 2, 3]).await?;
    let begun = Instant::now();
    first.create(&three_brokers(first.name)).await?;
    let user =
        manifest::user(NAMESPACE, first.name, "link", &json!({"authentication": {"type": "scram-sha-512"}}));
    let topic = manifest::topic(NAMESPACE, first.name, TOPIC, &json!({"partitions": 3}));
    let source = json!({"clusterRef": {"name": first.name}, "listener": "closed", "secretName": "link"});
    let mut link = manifest::topic(NAMESPACE, standby.name, LINK, &json!({"source": source, "topics": ".*"}));
    link["kind"] = json!("ChronikLink");
    stage.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [three_brokers(standby.name), user, topic, link]})).await?;
    tokio::try_join!(
        first.wait_settled(),
        standby.wait_settled(),
        stage.wait_topic_ready(NAMESPACE, TOPIC, LIMIT)
    )?;
    wait_link(stage, "True", "Mirroring").await?;
    figures.add(format!("from the YAML to two clusters and a link with TLS and SCRAM: {}", took(begun)));
    let policy = format!("networkpolicy/{LINK}-link");
    standby.prints(&["get", &policy, "-o", "yaml"], &["chronik.io/cluster: standby", "port: 9093"]).await?;

    let (old, new) = (first.bootstrap("outside").await?, standby.bootstrap("outside").await?);
    let load = |bootstrap: &str, topic: &str| LoadSpec {
        bootstrap: bootstrap.into(),
        topic: topic.into(),
        rate: 1000,
        acks: "all",
        idempotent: true,
    };
    until("a topic", LIMIT, || kafka::auto_create_topic(&old, "busy")).await?;
    let before = stage.start_external_load("before", &load(&old, TOPIC)).await?;
    let busy = stage.start_external_load("busy", &load(&old, "busy")).await?;
    until("both topics in the status", LIMIT, || async {
        let link = stage.api.get("chroniklink", NAMESPACE, LINK).await?;
        let states = Vec::from_iter(items(&link, "/status/topics").iter().map(|topic| text(topic, "/state")));
        ensure!(states == ["Mirroring"; 2], "{}", link["status"]);
        Ok(())
    })
    .await?;
    println!("{}", standby.kubectl(&["get", "chroniklinks", "-o", "wide"]).await?);
    let refusal = kafka::produce(&new, TOPIC, 1).await.err().context("the copy accepts a record")?;
    ensure!(format!("{refusal:#}").contains("POLICY_VIOLATION"), "{refusal:#}");
    let ledger = before.ledger.clone();
    ensure!(before.finish().await?.is_good(), "the load has failed");
    let offsets = [CommittedOffset { topic: TOPIC.into(), partition: 1, offset: 77 }];
    until("a commit", LIMIT, || async { Ok(kafka::connect(&old).await?.commit("readers", &offsets).await?) })
        .await?;
    let has_everything = || async {
        let (report, found) =
            (stage.verify(&new, &ledger).await?, kafka::connect(&new).await?.committed("readers").await?);
        ensure!(report.is_good() && found == offsets, "{report}; the group has the offsets {found:?}");
        Ok(report)
    };
    until("the copy", LIMIT, has_everything).await?;

    let pods = first.instances().await?;
    first.kubectl(&["delete", "chronikcluster", first.name, "--wait=false"]).await?;
    // Some may have stopped already.
    pods.values().for_each(|(uid, _)| drop(first.kill(uid)));
    wait_link(stage, "False", "SourceMissing").await?;
    drop(busy);
    let begun = Instant::now();
    let force = json!({"spec": {"promotion": {"force": true}}}).to_string();
    standby.kubectl(&["patch", "chroniklink", LINK, "--type=merge", "-p", &force]).await?;
    until("a record on the standby", LIMIT, || kafka::produce(&new, "busy", 1)).await?;
    figures.add(format!("from spec.promotion.force to the first acknowledged record: {}", took(begun)));
    wait_link(stage, "True", "Promoted").await?;
    figures.add(format!("on the standby: {}", has_everything().await?));
    let after = stage.start_external_load("after", &load(&new, "busy")).await?;
    stage.delete(NAMESPACE, "chroniklink", LINK, LIMIT).await?;
    let sources = stage.api.get("secret", NAMESPACE, "standby-link-sources").await?;
    ensure!(sources["data"].is_null(), "the brokers still have the source's credentials");
    let report = after.finish().await?;
    ensure!(report.is_good(), "after the promotion: {report}");
    figures.add(format!("after the promotion: {report}"));
    stage.delete_namespace(NAMESPACE).await
}

fn three_brokers(name: &str) -> Value {
    let mut cluster = manifest::cluster(NAMESPACE, name);
    let spec = &mut cluster["spec"];
    (spec["pools"][0]["replicas"], spec["deletionPolicy"]) = (json!(3), json!("Delete"));
    spec["config"] = json!({"offsets.topic.num.partitions": 5});
    let closed = json!({
        "name": "closed", "port": 9093, "tls": {}, "authentication": {"type": "scram-sha-512"},
        "networkPolicyPeers": [{"podSelector": {"matchLabels": {"app": "shop"}}}],
    });
    spec["listeners"].as_array_mut().into_iter().for_each(|listeners| listeners.push(closed.clone()));
    cluster
}

async fn wait_link(stage: &Stage, status: &str, reason: &str) -> Result<Value> {
    stage.wait_condition_of("chroniklink", NAMESPACE, LINK, ("Ready", status, reason), LIMIT).await
}
