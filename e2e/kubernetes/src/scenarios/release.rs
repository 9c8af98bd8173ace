//! The previous release is upgraded as the manual says. It was installed without a registry, so its images have the tag `dev`.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde_json::json;

use super::Figures;
use super::traffic::Traffic;
use crate::stage::api::items;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{BROKER_IMAGE, OPERATOR, SYSTEM, Stage, manifest};

const NAMESPACE: &str = "e2e-release";
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_nodes(&[1, 2, 3]).await?;
    stage.namespace(NAMESPACE).await?;
    under_load(Cluster { stage, namespace: NAMESPACE, name: "first" }, figures).await?;
    wrong_domain(Cluster { stage, namespace: NAMESPACE, name: "astray" }).await?;
    stage.delete_namespace(NAMESPACE).await?;
    stage.uninstall_operator().await
}

async fn under_load(cluster: Cluster<'_>, figures: &Figures) -> Result<()> {
    let stage = cluster.stage;
    install_previous(stage, &[]).await?;
    create(cluster).await?;
    cluster.wait_settled().await?;
    has_version(cluster, "0.1.0").await?;

    let mut traffic = Traffic::start(cluster, 3).await?;
    let before = cluster.instances().await?;
    let roll = async {
        upgrade(stage, &[]).await?;
        cluster.wait_rolled(&before).await?;
        has_version(cluster, VERSION).await
    };
    traffic.step("helm upgrade", roll).await?;
    let raise = ["exec", "first-main-0", "-n", NAMESPACE, "--", "chronik", "cluster", "upgrade"];
    traffic.step("feature level raised", async { stage.kubectl(&raise).await.map(drop) }).await?;
    traffic.finish(|line| figures.add(line)).await
}

/// The previous operator has given the brokers names that do not resolve. Their image stays the same.
async fn wrong_domain(cluster: Cluster<'_>) -> Result<()> {
    let stage = cluster.stage;
    install_previous(stage, &["--set", "clusterDomain=wrong.test"]).await?;
    create(cluster).await?;
    cluster.patch(json!({"image": BROKER_IMAGE})).await?;
    cluster
        .prints(&["get", "chronikcluster", cluster.name, "-o", "yaml"], &["ready: 1/3", "wrong.test:9645"])
        .await?;

    upgrade(stage, &["--set", "clusterDomain="]).await?;
    cluster.wait_settled().await?;
    cluster.wait_voters(3).await.map(drop)
}

async fn create(cluster: Cluster<'_>) -> Result<()> {
    let mut three = manifest::cluster(NAMESPACE, cluster.name);
    three["spec"]["pools"][0]["replicas"] = json!(3);
    cluster.stage.volumes("local", &[1, 2, 3]).await?;
    cluster.stage.apply(&three).await
}

async fn install_previous(stage: &Stage, values: &[&str]) -> Result<()> {
    let previous = stage.old.join("previous");
    ensure!(
        previous.is_dir(),
        "{} is missing: run `cargo xtask e2e release`, which builds it",
        previous.display()
    );
    stage.uninstall_operator().await?;
    import_images(stage, previous.join("images"))?;
    stage.namespace(SYSTEM).await?;
    stage.install_operator_from(&previous, values).await
}

async fn upgrade(stage: &Stage, values: &[&str]) -> Result<()> {
    import_images(stage, stage.old.join("dist"))?;
    let chart = stage.old.join(format!("dist/chronik-operator-{VERSION}.tgz")).display().to_string();
    let command = ["upgrade", OPERATOR, &chart, "-n", SYSTEM, "--reset-then-reuse-values"];
    stage.helm(&[&command, values].concat()).await.map(drop)
}

fn import_images(stage: &Stage, dir: PathBuf) -> Result<()> {
    let import = |image| stage.kubernetes.load_everywhere(&dir.join(format!("chronik-{image}.tar")));
    tokio::task::block_in_place(|| ["broker", "operator"].into_iter().try_for_each(import))
}

async fn has_version(cluster: Cluster<'_>, version: &str) -> Result<()> {
    until(format!("all brokers have version {version}"), LIMIT, || async {
        let object = cluster.object().await?;
        let brokers = items(&object, "/status/brokers");
        ensure!(brokers.iter().all(|broker| broker["version"] == version), "they are {brokers:?}");
        Ok(())
    })
    .await
}
