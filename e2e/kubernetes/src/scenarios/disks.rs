//! Ordinary events that come together, in pools with disposable disks. No disk that is needed may go, and no broker be stranded.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{condition, text};
use crate::stage::cluster::{Change, Cluster, LIMIT};
use crate::stage::provisioner::Provisioner;
use crate::stage::wait::{s, until};
use crate::stage::{Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-disks";
const CLASS: &str = "provisioned";
const LABEL: &str = "e2e.chronik.io/disks";
const ZONE: &str = "topology.kubernetes.io/zone";
const POLICY: &str = "keep-claims";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_nodes(&[1, 2, 3, 4]).await?;
    stage.kubectl(&["label", "node", "n2", "n3", "n4", &format!("{LABEL}=true")]).await?;
    stage.namespace(NAMESPACE).await?;

    let provisioner = Provisioner::new(stage, NAMESPACE, CLASS).await?;
    let steps = async {
        without_successor(Cluster { stage, namespace: NAMESPACE, name: "static" }, figures).await?;
        in_zones(Cluster { stage, namespace: NAMESPACE, name: "zones" }, &provisioner, figures).await?;
        shrinking(Cluster { stage, namespace: NAMESPACE, name: "shrinking" }, figures).await
    };
    provisioner.during(steps).await?;

    // Pods on a deleted node would hold the namespace up.
    stage.delete("", "namespace", NAMESPACE, LIMIT).await?;
    stage.kubectl(&["label", "node", "--all", &format!("{LABEL}-")]).await?;
    for node in [5, 7] {
        stage.delete_node(node).await?;
    }
    stage.ensure_nodes(&[2]).await
}

fn disposable(cluster: Cluster<'_>, class: &str, replicas: u32) -> Value {
    let mut object = manifest::cluster(NAMESPACE, cluster.name);
    let pool = &mut object["spec"]["pools"][0];
    pool["replicas"] = json!(replicas);
    pool["nodeSelector"] = json!({LABEL: "true"});
    pool["storage"] = json!({"storageClassName": class, "size": "10Gi", "disposable": true});
    object
}

async fn without_successor(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    cluster.stage.volumes("static", &[2, 3, 4]).await?;
    cluster.create(&disposable(cluster, "static", 3)).await?;
    cluster.wait_settled().await?;
    let claims = cluster.claims().await?;

    cluster.stage.drain(2).await?;
    figures.add(cluster.wait_degraded("ReplacementBlocked", "kubectl uncordon n2").await?);
    cluster.stage.kubectl(&["uncordon", "n2"]).await?;
    cluster.wait_settled().await?;
    cluster.keeps_claims(&claims).await?;
    delete(cluster).await
}

async fn in_zones(cluster: Cluster<'_>, provisioner: &Provisioner<'_>, figures: &Figures) -> Result<()> {
    let mut object = disposable(cluster, CLASS, 3);
    let pool = &mut object["spec"]["pools"][0];
    pool["storage"]["walVolume"] = json!({"storageClassName": CLASS, "size": "1Gi"});
    pool["topologySpreadConstraints"] =
        json!([{"topologyKey": ZONE, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}]);
    cluster.create(&object).await?;
    cluster.wait_settled().await?;
    kafka::auto_create_topic(&cluster.bootstrap("outside").await?, "records").await?;

    restart_on_cordoned_node(cluster, figures).await?;
    let pod = pod_on(cluster, "n2").await?;
    cluster.stage.drain(2).await?;
    wait_without_volume(cluster, &pod).await?;
    cluster.stage.delete_node(2).await?;
    second_node(cluster, &pod, figures).await?;
    late_node(cluster, &pod, provisioner).await?;
    failed_replacement(cluster, figures).await?;
    delete(cluster).await
}

async fn restart_on_cordoned_node(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let (claims, pod) = (cluster.claims().await?, pod_on(cluster, "n2").await?);
    let mut running = cluster.instances().await?;
    running.retain(|name, _| *name == pod);
    cluster.stage.kubectl(&["cordon", "n2"]).await?;
    cluster.change(Change::Config).await?;
    cluster.wait_operation("Roll", "its node is cordoned").await?;
    figures.add(cluster.wait_degraded("RestartBlocked", "kubectl uncordon n2").await?);
    cluster.still_runs(&running).await?;

    let mut forced = manifest::restart();
    forced["force"] = json!(true);
    forced["brokerIds"] = json!([cluster.broker("pod", &pod).await?["id"]]);
    cluster.patch(json!({"restart": forced})).await?;
    cluster.wait_degraded("Unschedulable", "kubectl uncordon n2").await?;
    cluster.wait_reconciliations(5).await?;
    cluster.stage.kubectl(&["uncordon", "n2"]).await?;
    cluster.wait_settled().await?;
    cluster.keeps_claims(&claims).await
}

/// While the broker of `waiting` has no node, a provider takes a second one. Either of the two pods may get that back.
async fn second_node(cluster: Cluster<'_>, waiting: &str, figures: &Figures) -> Result<()> {
    let pod = pod_on(cluster, "n3").await?;
    let disk = cluster.broker("pod", &pod).await?["diskUUID"].take();
    cluster.stage.kubectl(&["cordon", "n3"]).await?;
    cluster.kubectl(&["delete", "pod", &pod]).await?;
    figures.add(
        cluster
            .wait_degraded("ReplacementBlocked", "`kubectl uncordon n3` or, if their disks are gone")
            .await?,
    );

    cluster.stage.kubectl(&["uncordon", "n3"]).await?;
    until("the second broker back on its disk", LIMIT, || async {
        let broker = cluster.broker("pod", &pod).await?;
        ensure!(broker["phase"] == "Ready" && broker["diskUUID"] == disk, "it is {broker}");
        Ok(())
    })
    .await?;
    wait_without_volume(cluster, waiting).await
}

/// A free node is in another zone, and the first one in the right zone goes before it has a volume.
async fn late_node(cluster: Cluster<'_>, pod: &str, provisioner: &Provisioner<'_>) -> Result<()> {
    add_node(cluster.stage, 5, "z3").await?;
    cluster.wait_reconciliations(5).await?;
    wait_without_volume(cluster, pod).await?;

    provisioner.set_paused(true);
    add_node(cluster.stage, 6, "z2").await?;
    until("a claim that waits on n6", LIMIT, || async {
        let claim = cluster.stage.api.get("pvc", NAMESPACE, &format!("data-{pod}")).await?;
        ensure!(
            claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"] == "n6",
            "it is {claim}"
        );
        Ok(())
    })
    .await?;
    cluster.stage.delete_node(6).await?;
    add_node(cluster.stage, 7, "z2").await?;
    until("a new claim", LIMIT, || async {
        let claims = cluster.list("pvc").await?;
        ensure!(!json!(claims).to_string().contains("\"n6\""), "one still waits on n6");
        Ok(())
    })
    .await?;

    provisioner.set_paused(false);
    cluster.wait_settled().await?;
    ensure!(cluster.broker("pod", pod).await?["node"] == "n7", "it has left its zone");
    cluster
        .stage
        .wait_condition(NAMESPACE, cluster.name, "Redundant", "True", "Redundant", LIMIT)
        .await
        .map(drop)
}

/// A replacement is denied, and is then no longer needed. It must not justify a later deletion.
async fn failed_replacement(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let (stage, pod) = (cluster.stage, pod_on(cluster, "n4").await?);
    let (data, wal) = (format!("data-{pod}"), format!("wal-{pod}"));
    let uid = stage.api.get("pvc", NAMESPACE, &data).await?["metadata"]["uid"].take();
    stage.apply(&manifest::denied_claim_deletions(POLICY, NAMESPACE)).await?;
    until("the policy in effect", LIMIT, || async {
        ensure!(
            cluster.kubectl(&["delete", "pvc", &data, "--dry-run=server", "--wait=false"]).await.is_err(),
            "not yet"
        );
        Ok(())
    })
    .await?;

    stage.kubectl(&["cordon", "n4"]).await?;
    cluster.kubectl(&["delete", "pod", &pod]).await?;
    cluster.wait_degraded("ReplacementBlocked", POLICY).await?;
    stage.kubectl(&["uncordon", "n4"]).await?;
    cluster.wait_settled().await?;
    stage.kubectl(&["delete", "validatingadmissionpolicy,validatingadmissionpolicybinding", POLICY]).await?;

    until("the WAL's claim deleted", LIMIT, || async {
        cluster.kubectl(&["delete", "pvc", &wal, "--wait=false"]).await
    })
    .await?;
    cluster.kubectl(&["delete", "pod", &pod]).await?;
    figures.add(cluster.wait_degraded("BrokerFailing", "").await?);
    cluster.wait_reconciliations(3).await?;
    let claim = stage.api.get("pvc", NAMESPACE, &data).await?;
    ensure!(
        claim["metadata"]["uid"] == uid && claim["metadata"]["deletionTimestamp"].is_null(),
        "it is {claim}"
    );
    Ok(())
}

/// The node pool and the cluster shrink together.
async fn shrinking(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    cluster.create(&disposable(cluster, CLASS, 4)).await?;
    cluster.wait_settled().await?;
    let bootstrap = cluster.bootstrap("outside").await?;
    kafka::connect(&bootstrap)
        .await?
        .create_topic(&chronik_client::NewTopic {
            name: "records".to_owned(),
            partitions: Some(8),
            replication_factor: Some(3),
            configs: Vec::new(),
        })
        .await?;
    kafka::produce(&bootstrap, "records", 10).await?;

    let pod = format!("{}-main-0", cluster.name);
    let node = text(&cluster.broker("pod", &pod).await?, "/node").to_owned();
    cluster.stage.drain(crate::stage::nodes::number(&node)?).await?;
    wait_without_volume(cluster, &pod).await?;
    let began = std::time::Instant::now();
    cluster.scale(3).await?;
    until("three brokers", s(400), || cluster.wait_settled_on(0..3)).await?;
    figures.add(format!("a scale-down has freed a node for a new disk in {}", crate::stage::took(began)));
    cluster.stage.kubectl(&["uncordon", &node]).await.map(drop)
}

async fn pod_on(cluster: Cluster<'_>, node: &str) -> Result<String> {
    Ok(text(&cluster.broker("node", node).await?, "/pod").to_owned())
}

/// Waits until a broker has a new claim, for which the scheduler has found no node. Nobody has to act for that.
async fn wait_without_volume(cluster: Cluster<'_>, pod: &str) -> Result<()> {
    until(format!("{pod} without a volume"), LIMIT, || async {
        let claim = cluster.stage.api.get("pvc", NAMESPACE, &format!("data-{pod}")).await?;
        let has_node = claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"].is_string();
        ensure!(claim["spec"]["volumeName"].is_null() && !has_node, "its claim is {claim}");
        let degraded = condition(&cluster.object().await?, "Degraded");
        ensure!(degraded.status == "False", "Degraded is {degraded}");
        Ok(())
    })
    .await
}

async fn add_node(stage: &Stage, node: u32, zone: &str) -> Result<()> {
    stage.ensure_nodes(&[node]).await?;
    let labels = [format!("{ZONE}={zone}"), format!("{LABEL}=true")];
    stage
        .kubectl(&["label", "--overwrite", "node", &format!("n{node}"), &labels[0], &labels[1]])
        .await
        .map(drop)
}

async fn delete(cluster: Cluster<'_>) -> Result<()> {
    cluster.stage.delete(NAMESPACE, "chronikcluster", cluster.name, LIMIT).await?;
    cluster.kubectl(&["delete", "pvc", "--all"]).await.map(drop)
}
