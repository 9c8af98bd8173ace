//! Charts, operator and broker of the previous release are upgraded one by one under load. Then the cluster grows.

use anyhow::{Result, ensure};
use serde_json::json;

use super::traffic::Traffic;
use super::{Figures, growth, install};
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{BROKER_IMAGE, OPERATOR_IMAGE, SYSTEM, Stage, manifest};

const NAMESPACE: &str = "e2e-upgrade";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    install_old_operator(stage).await?;
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "aged" };
    stage.namespace(NAMESPACE).await?;
    stage.volume(2).await?;
    cluster.install(&stage.old.join("previous"), &install::values()).await?;
    cluster.wait_ready().await?;
    // Unlike the chart's cluster, this one leaves everything to the operator's defaults.
    let bare = Cluster { name: "bare", ..cluster };
    let mut minimal = manifest::cluster(NAMESPACE, bare.name);
    minimal["spec"]["pools"][0] =
        json!({"name": "main", "storage": {"storageClassName": "local", "size": "10Gi"}});
    stage.volume(1).await?;
    stage.apply(&minimal).await?;
    bare.wait_ready().await?;

    let mut traffic = Traffic::start(cluster, 1).await?;
    let (before, bare_before) = (cluster.instances().await?, bare.instances().await?);
    let operator = async {
        stage.install_operator_with(&["--set", "brokerImage.tag=old"]).await?;
        wait_adopted(cluster).await?;
        wait_adopted(bare).await
    };
    traffic.step("operator upgraded", operator).await?;
    cluster.still_runs(&before).await?;
    let chart = async {
        cluster.install(&stage.root, &install::values()).await?;
        wait_adopted(cluster).await
    };
    traffic.step("chart of the cluster upgraded", chart).await?;
    cluster.still_runs(&before).await?;
    bare.still_runs(&bare_before).await?;
    stage.delete(NAMESPACE, "chronikcluster", bare.name, LIMIT).await?;

    let broker = async {
        stage.install_operator().await?;
        cluster.wait_rolled(&before).await?;
        cluster.has_image(BROKER_IMAGE).await
    };
    traffic.step("broker upgraded", broker).await?;
    growth::grow(cluster, &mut traffic).await?;
    traffic.finish(|line| figures.add(line)).await?;
    stage.delete_namespace(NAMESPACE).await
}

/// Removes the current operator and its CRDs first.
async fn install_old_operator(stage: &Stage) -> Result<()> {
    let old = stage.old.join("previous");
    ensure!(old.is_dir(), "{} is missing: run `cargo xtask e2e upgrade`, which builds it", old.display());
    stage.ensure_nodes(&[1, 2, 3]).await?;
    for (program, image) in [("broker", BROKER_IMAGE), ("operator", OPERATOR_IMAGE)] {
        let archive = old.join(format!("images/chronik-{program}.tar"));
        stage.kubernetes.load_version(&archive, image, &image.replace(":dev", ":old"))?;
    }
    stage.uninstall_operator().await?;
    stage.namespace(SYSTEM).await?;
    stage.install_operator_from(&old, &["--set", "image.tag=old,brokerImage.tag=old"]).await
}

/// Waits until the operator has reconciled a new generation of the cluster, finds it ready and has nothing to do.
async fn wait_adopted(cluster: Cluster<'_>) -> Result<()> {
    // Only the new CRD and the new operator know this field.
    cluster.patch(json!({"holdFeatureLevel": true})).await?;
    until("a status of the new operator", LIMIT, || async {
        let object = cluster.wait_ready().await?;
        let status = &object["status"];
        let is_current = status["observedGeneration"] == object["metadata"]["generation"];
        ensure!(is_current && status["operation"].is_null(), "the status is {status}");
        Ok(())
    })
    .await
}
