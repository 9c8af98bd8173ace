//! Three brokers behind one node's address lose their StatefulSet, which costs no records, and then all their disks, after
//! which the cluster stays down until a user confirms an empty start.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use chronik_client::{Connection, Position};
use kafka_protocol::messages::MetadataRequest;
use serde_json::json;

use super::Figures;
use super::traffic::{TOPICS, Traffic};
use crate::stage::api::{condition, items, text};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::provisioner::Provisioner;
use crate::stage::wait::{s, until};
use crate::stage::{Stage, kafka, manifest, took};

const NAMESPACE: &str = "e2e-losses";
const CLUSTER: &str = "bereft";
const CLASS: &str = "losses";
const BROKERS: usize = 3;
/// The node whose address all brokers advertise.
const GATEWAY: u32 = 1;

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: CLUSTER };
    let mut object = manifest::cluster(NAMESPACE, CLUSTER);
    object["spec"]["deletionPolicy"] = json!("Delete");
    object["spec"]["pools"][0] = manifest::pool("main", CLASS);
    object["spec"]["pools"][0]["replicas"] = json!(BROKERS);
    object["spec"]["listeners"][1]["hostTemplate"] = json!(stage.kubernetes.address(GATEWAY));

    let provisioner = Provisioner::new(stage, NAMESPACE, CLASS).await?;
    cluster.create(&object).await?;
    let steps = async {
        cluster.wait_ready().await?;
        behind_one_address(cluster, figures).await?;
        let ledger = write_records(cluster).await?;
        stateful_set_deleted(cluster, &ledger, figures).await?;
        let old_id = all_disks_lost(cluster, figures).await?;
        empty_start(cluster, &old_id, figures).await
    };
    provisioner.during(steps).await?;

    // The claims of the new cluster are deleted with it, like those of the old one.
    stage.delete(NAMESPACE, "chronikcluster", CLUSTER, LIMIT).await?;
    for id in 0..BROKERS {
        stage.wait_deleted(NAMESPACE, "pvc", &format!("data-{CLUSTER}-main-{id}"), LIMIT).await?;
    }
    stage.delete_namespace(NAMESPACE).await
}

/// Each broker answers at the gateway's address, although two of them run on other nodes.
async fn behind_one_address(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    for node in ["n1", "n2", "n3"] {
        cluster.broker("node", node).await?;
    }

    let gateway = format!("{}:", cluster.stage.kubernetes.address(GATEWAY));
    until("all brokers reachable through one node", s(60), || async {
        let mut client = kafka::connect(&cluster.bootstrap("outside").await?).await?;
        let brokers = client.cluster(Some(&[])).await?.brokers;
        ensure!(brokers.len() == BROKERS, "clients see {brokers:?}");
        for broker in brokers.values() {
            ensure!(broker.address.starts_with(&gateway), "clients see {broker:?}");
            let connection = Connection::connect(&broker.address, s(5)).await;
            connection.with_context(|| broker.address.clone())?.call(&MetadataRequest::default()).await?;
        }
        Ok(())
    })
    .await?;
    figures.add("brokers on three nodes answer at the address of one node");
    Ok(())
}

/// Writes records to every partition, and returns the ledger of those that came from outside.
async fn write_records(cluster: Cluster<'_>) -> Result<PathBuf> {
    let traffic = Traffic::start(cluster, BROKERS).await?;
    let ledger = traffic.ledger();
    traffic.finish(|_line| ()).await?;
    Ok(ledger)
}

/// With `deletionPolicy: Delete`, only the deletion of the ChronikCluster deletes claims.
async fn stateful_set_deleted(cluster: Cluster<'_>, ledger: &Path, figures: &Figures) -> Result<()> {
    wait_claims_owned(cluster).await?;
    let (claims, brokers) = (cluster.claims().await?, cluster.instances().await?);

    let begun = Instant::now();
    cluster.kubectl(&["delete", "statefulset", &format!("{CLUSTER}-main")]).await?;
    cluster.wait_replaced(&brokers).await?;
    cluster.wait_settled().await?;
    let outage = took(begun);

    cluster.keeps_claims(&claims).await?;
    wait_claims_owned(cluster).await?;
    let report = cluster.stage.verify(&cluster.bootstrap("outside").await?, ledger).await?;
    ensure!(report.is_good(), "after the deletion of the StatefulSet: {report}");
    figures.add(format!("StatefulSet deleted: in sync again after {outage}; {report}"));
    Ok(())
}

/// Waits until the ChronikCluster is the only owner of each claim, without being its controller.
async fn wait_claims_owned(cluster: Cluster<'_>) -> Result<()> {
    let object = cluster.object().await?;
    until("the claims owned by the ChronikCluster", s(60), || async {
        let claims = cluster.list("pvc").await?;
        ensure!(claims.len() == BROKERS, "there are {} claims", claims.len());
        for claim in claims {
            let owners = items(&claim, "/metadata/ownerReferences");
            let is_owned = matches!(
                owners,
                [owner] if owner["uid"] == object["metadata"]["uid"] && owner["controller"] != true
            );
            ensure!(is_owned, "{} has the owners {owners:?}", claim["metadata"]["name"]);
        }
        Ok(())
    })
    .await
}

/// Deletes all claims and pods, as a cleanup does after the loss of a node pool. Returns the id of the lost cluster.
async fn all_disks_lost(cluster: Cluster<'_>, figures: &Figures) -> Result<String> {
    let status = cluster.object().await?["status"].take();
    ensure!(status["founded"] == true, "the status is {status}");
    let id = text(&status, "/clusterId").to_owned();
    let brokers = cluster.instances().await?;

    let begun = Instant::now();
    cluster.kubectl(&["delete", "pvc", "--all", "--wait=false"]).await?;
    cluster.kubectl(&["delete", "pod", "--all", "--wait=false"]).await?;
    cluster.wait_replaced(&brokers).await?;
    let advice = cluster.wait_degraded("NoDiskLeft", &format!("chronik.io/start-empty={id}")).await?;
    figures.add(format!("all claims and pods deleted: NoDiskLeft after {}: {advice}", took(begun)));

    // A broker that founded a cluster would do so as soon as it had a new volume.
    until("new volumes", LIMIT, || async {
        let claims = cluster.list("pvc").await?;
        let bound = claims.iter().filter(|claim| claim["status"]["phase"] == "Bound").count();
        ensure!(bound == BROKERS, "{bound} claims are bound");
        Ok(())
    })
    .await?;
    cluster.wait_reconciliations(5).await?;
    cluster.wait_degraded("NoDiskLeft", &id).await?;
    for pod in cluster.list("pod").await? {
        ensure!(condition(&pod, "Ready").status != "True", "{} is ready", pod["metadata"]["name"]);
    }
    let object = cluster.object().await?;
    let is_down = condition(&object, "Ready").status == "False";
    ensure!(is_down && text(&object, "/status/clusterId") == id, "the status is {}", object["status"]);
    Ok(id)
}

/// The annotation starts a cluster with a new id, in which the ChronikTopics are created again.
async fn empty_start(cluster: Cluster<'_>, old_id: &str, figures: &Figures) -> Result<()> {
    let begun = Instant::now();
    let confirmation = format!("chronik.io/start-empty={old_id}");
    cluster.kubectl(&["annotate", "chronikcluster", CLUSTER, &confirmation]).await?;
    cluster.wait_settled().await?;
    let object = cluster.object().await?;
    let new_id = text(&object, "/status/clusterId");
    ensure!(!new_id.is_empty() && new_id != old_id, "the id {old_id} became {new_id:?}");
    figures.add(format!("empty start confirmed: Ready with a new id after {}", took(begun)));

    // The condition of a ChronikTopic may still be that of the old cluster, so the brokers are asked first.
    let bootstrap = cluster.bootstrap("outside").await?;
    for topic in TOPICS {
        let end = until(format!("topic {topic} in the new cluster"), LIMIT, || async {
            Ok(kafka::connect(&bootstrap).await?.list_offset(topic, 0, Position::Latest).await?)
        })
        .await?;
        ensure!(end == 0, "topic {topic} ends at offset {end}");
        cluster.stage.wait_topic_ready(NAMESPACE, topic, LIMIT).await?;
        kafka::produce(&bootstrap, topic, 3).await?;
    }
    wait_claims_owned(cluster).await
}
