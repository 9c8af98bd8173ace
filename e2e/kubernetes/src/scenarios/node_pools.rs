//! The nodes of a pool with disposable disks are replaced as cloud providers do it. Nobody helps the operator.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Figures;
use super::traffic::Traffic;
use crate::stage::api::text;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{Stage, kafka, manifest, nodes};

const NAMESPACE: &str = "e2e-node-pools";
const CLASS: &str = "nvme";
const BLUE: [u32; 3] = [2, 3, 4];
const GREEN: [u32; 3] = [5, 6, 7];

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_plugin()?;
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "cloud" };
    let mut three = manifest::cluster(NAMESPACE, cluster.name);
    let pool = &mut three["spec"]["pools"][0];
    pool["replicas"] = json!(3);
    pool["storage"] = json!({"storageClassName": CLASS, "size": "10Gi", "disposable": true});
    replace_class(stage, &manifest::storage_class(CLASS)).await?;
    for node in BLUE {
        add_node(stage, node).await?;
    }
    cluster.create(&three).await?;
    cluster.wait_settled().await?;

    let mut traffic = Traffic::start(cluster, 3).await?;
    replace_nodes(cluster, &mut traffic).await?;
    traffic.step("node returns with an empty disk", empty_disk(cluster)).await?;
    traffic.step("disk not mounted, and mounted again", unmounted_disk(cluster)).await?;
    let ledger = traffic.ledger();
    traffic.finish(|line| figures.add(line)).await?;
    cluster.prints(&["chronik", "status"], &["Last new disk: broker", "copied in", "local"]).await?;
    println!("{}", cluster.kubectl(&["chronik", "status"]).await?);

    figures.add(format!("two nodes at once: {}", two_nodes(cluster).await?));
    figures.add(format!("an unreplicated topic: {}", unreplicated_topic(cluster).await?));
    let report = stage.verify(&cluster.bootstrap("outside").await?, &ledger).await?;
    ensure!(report.is_good(), "at the end: {report}");
    stage.delete_namespace(NAMESPACE).await
}

/// Like a provider, this does not wait for the brokers between two nodes: only the disruption budget holds it back.
async fn replace_nodes(cluster: Cluster<'_>, traffic: &mut Traffic<'_>) -> Result<()> {
    let stage = cluster.stage;
    for (old, new) in BLUE.into_iter().zip(GREEN) {
        let surge = async {
            add_node(stage, new).await?;
            stage.drain(old).await?;
            delete_node(stage, old).await
        };
        traffic.step(&format!("new names: n{old} becomes n{new}"), surge).await?;
    }
    for node in GREEN {
        let recreate = async {
            stage.drain(node).await?;
            delete_node(stage, node).await?;
            add_node(stage, node).await
        };
        traffic.step(&format!("same names: n{node}"), recreate).await?;
    }

    // A broker that is still starting would need a new node before the first drain.
    traffic.step("the last copy ends", cluster.wait_settled_on(0..3)).await?;
    // Without a provisioner, a drained disk would be kept until a volume is free.
    replace_class(stage, &manifest::provisioned_class(CLASS)).await?;
    // The scheduler now expects a volume on any node, also on the operator's.
    stage.kubectl(&["cordon", "n1", "n5", "n6", "n7"]).await?;
    for (old, new) in GREEN.into_iter().zip(BLUE) {
        let autoscale = async {
            stage.drain(old).await?;
            wait_for_unbound_claim(cluster).await?;
            add_node(stage, new).await
        };
        traffic.step(&format!("all drained first: n{old} becomes n{new}"), autoscale).await?;
    }
    let end = async {
        cluster.wait_settled_on(0..3).await?;
        for node in GREEN {
            delete_node(stage, node).await?;
        }
        cluster.wait_voters(3).await?;
        stage.kubectl(&["uncordon", "n1"]).await?;
        replace_class(stage, &manifest::storage_class(CLASS)).await
    };
    traffic.step("the last copy ends; old nodes deleted", end).await
}

/// Starts a node with an empty disk, always at the same path, and makes a volume of it as a provisioner would.
async fn add_node(stage: &Stage, node: u32) -> Result<()> {
    let path = stage.kubernetes.volume(&format!("nvme-{node}"))?;
    // The volume comes first. The scheduler sometimes misses one that appears after its node, and tries again only after 5 minutes.
    let name = format!("nvme-{node}-{}", k8s_openapi::jiff::Timestamp::now().as_millisecond());
    stage.apply(&manifest::local_volume(&name, CLASS, node, &path)).await?;

    stage.start_nodes(&[node])?;
    stage.kubernetes.mount(node, &stage.kubernetes.volume(&format!("nvme-{node}.disk"))?, &path)?;
    stage.ensure_nodes(&[node]).await
}

/// The node ends, and its disk with it.
async fn delete_node(stage: &Stage, node: u32) -> Result<()> {
    stage.delete_node(node).await?;
    Ok(std::fs::remove_dir_all(stage.kubernetes.volume(&format!("nvme-{node}.disk"))?)?)
}

/// The provisioner of a class cannot be changed.
async fn replace_class(stage: &Stage, class: &Value) -> Result<()> {
    stage.kubectl(&["delete", "storageclass", CLASS, "--ignore-not-found"]).await?;
    stage.apply(class).await
}

/// What makes an autoscaler add a node.
async fn wait_for_unbound_claim(cluster: Cluster<'_>) -> Result<()> {
    until("a claim without a volume", LIMIT, || async {
        let claims = cluster.list("pvc").await?;
        ensure!(claims.iter().any(|claim| claim["spec"]["volumeName"].is_null()), "all are bound");
        Ok(())
    })
    .await
}

/// A broker, and the disk below its volume.
struct Mounted {
    pod: String,
    node: u32,
    path: PathBuf,
    disk: PathBuf,
    uuid: Value,
}

async fn mounted(cluster: Cluster<'_>, node: &str) -> Result<Mounted> {
    let broker = cluster.broker("node", node).await?;
    let pod = text(&broker, "/pod").to_owned();
    let path = cluster.directory(&format!("data-{pod}")).await?;
    let (disk, uuid) = (path.with_extension("disk"), broker["diskUUID"].clone());
    Ok(Mounted { pod, node: nodes::number(node)?, path, disk, uuid })
}

async fn empty_disk(cluster: Cluster<'_>) -> Result<()> {
    let Mounted { pod, node, path, disk, uuid } = mounted(cluster, "n2").await?;
    let claims = cluster.claims().await?;
    cluster.stage.kubernetes.unmount(node, &path)?;
    std::fs::rename(&disk, disk.with_extension("old"))?;
    std::fs::create_dir(&disk)?;
    cluster.stage.kubernetes.mount(node, &disk, &path)?;
    cluster.kubectl(&["delete", "pod", &pod]).await?;

    until("a new disk", LIMIT, || async {
        let now = cluster.broker("pod", &pod).await?["diskUUID"].take();
        ensure!(now.is_string() && now != uuid, "it has the disk {now}");
        Ok(())
    })
    .await?;
    cluster.wait_settled_on(0..3).await?;
    cluster.keeps_claims(&claims).await
}

async fn unmounted_disk(cluster: Cluster<'_>) -> Result<()> {
    let Mounted { pod, node, path, disk, uuid } = mounted(cluster, "n3").await?;
    cluster.stage.kubernetes.unmount(node, &path)?;
    cluster.kubectl(&["delete", "pod", &pod]).await?;
    println!(
        "   {}",
        cluster.wait_degraded("DiskNotMounted", "does not seem to be mounted on node n3").await?
    );
    ensure!(std::fs::read_dir(&path)?.next().is_none(), "the broker has written to the node's own disk");

    // As the message says. A mount beside the pod would propagate into its volume, and end with it.
    cluster.stage.kill_node(node)?;
    cluster.stage.start_nodes(&[node])?;
    cluster.stage.kubernetes.mount(node, &disk, &path)?;
    cluster.stage.ensure_nodes(&[node]).await?;
    cluster.wait_settled_on(0..3).await?;
    ensure!(cluster.broker("pod", &pod).await?["diskUUID"] == uuid, "the disk was replaced");
    Ok(())
}

/// A provider ignores the disruption budget.
async fn two_nodes(cluster: Cluster<'_>) -> Result<String> {
    let claims = cluster.claims().await?;
    let (one, other) = (cluster.broker("node", "n2").await?, cluster.broker("node", "n3").await?);
    cluster.stage.kubectl(&["cordon", "n2", "n3"]).await?;
    cluster.kubectl(&["delete", "pod", text(&one, "/pod"), text(&other, "/pod")]).await?;
    let why = cluster
        .wait_degraded("ReplacementBlocked", "is drained; the metadata quorum has no majority")
        .await?;

    cluster.stage.kubectl(&["uncordon", "n2", "n3"]).await?;
    cluster.wait_settled_on(0..3).await?;
    cluster.keeps_claims(&claims).await?;
    Ok(why)
}

async fn unreplicated_topic(cluster: Cluster<'_>) -> Result<String> {
    let claims = cluster.claims().await?;
    let bootstrap = cluster.bootstrap("outside").await?;
    kafka::create_topic(&bootstrap, "scratch", 3).await?;
    let broker = cluster.broker("node", "n2").await?;
    cluster.stage.kubectl(&["cordon", "n2"]).await?;
    println!("   {}", cluster.wait_degraded("DrainBlocked", "it has only one replica").await?);
    cluster.cannot_evict(text(&broker, "/pod")).await?;

    cluster.patch(json!({"restart": manifest::restart()})).await?;
    cluster.wait_operation("Restart", "its node is cordoned").await?;

    cluster.kubectl(&["delete", "pod", text(&broker, "/pod")]).await?;
    let why = cluster.wait_degraded("ReplacementBlocked", "it has only one replica").await?;
    cluster.stage.kubectl(&["uncordon", "n2"]).await?;
    cluster.wait_settled_on(0..3).await?;
    cluster.keeps_claims(&claims).await?;
    Ok(why)
}
