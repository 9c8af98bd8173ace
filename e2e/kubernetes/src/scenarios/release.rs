//! The previous release is upgraded as the manual says. It was installed without a registry, so its images have the tag `dev`.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde_json::json;

use super::Figures;
use super::traffic::Traffic;
use crate::stage::cluster::{Cluster, LIMIT};
use crate::stage::wait::until;
use crate::stage::{BROKER_IMAGE, OPERATOR, SYSTEM, Stage, manifest};

const NAMESPACE: &str = "e2e-release";
const BELOW_FLOOR_IMAGE: &str = "localhost/chronik-broker:below-floor";
/// The newest feature level of the previous release.
const FLOOR_LEVEL: u16 = 14;
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_nodes(&[1, 2, 3]).await?;
    stage.namespace(NAMESPACE).await?;
    under_load(Cluster { stage, namespace: NAMESPACE, name: "first" }, None, figures).await?;
    under_load(Cluster { stage, namespace: NAMESPACE, name: "aged" }, Some(BELOW_FLOOR_IMAGE), figures)
        .await?;
    stage.delete_namespace(NAMESPACE).await?;
    stage.uninstall_operator().await
}

/// With `founder`, the cluster is founded with that image, and keeps its lower feature level under the previous release.
async fn under_load(cluster: Cluster<'_>, founder: Option<&str>, figures: &Figures) -> Result<()> {
    let stage = cluster.stage;
    if let Some(image) = founder {
        let archive = stage.old.join("below-floor/images/chronik-broker.tar");
        stage.kubernetes.load_version(&archive, BROKER_IMAGE, image)?;
    }
    install_previous(stage).await?;
    create(cluster, founder).await?;
    cluster.wait_settled().await?;
    if founder.is_some() {
        let before = cluster.instances().await?;
        cluster.patch(json!({"image": null})).await?;
        cluster.wait_rolled(&before).await?;
    }
    has_level(cluster, if founder.is_some() { FLOOR_LEVEL - 1 } else { FLOOR_LEVEL }).await?;

    let mut traffic = Traffic::start(cluster, 3).await?;
    let before = cluster.instances().await?;
    let roll = async {
        upgrade(stage).await?;
        cluster.wait_rolled(&before).await?;
        has_level(cluster, FLOOR_LEVEL).await
    };
    traffic.step(&format!("helm upgrade of {}", cluster.name), roll).await?;

    let raise = async {
        cluster.patch(json!({"config": {"chronik.feature.level.wait.ms": "1000"}})).await?;
        has_level(cluster, FLOOR_LEVEL + 1).await
    };
    traffic.step("the feature level rises by itself", raise).await?;
    traffic.finish(|line| figures.add(line)).await?;
    stage.delete(NAMESPACE, "chronikcluster", cluster.name, LIMIT).await
}

async fn create(cluster: Cluster<'_>, image: Option<&str>) -> Result<()> {
    let mut three = manifest::cluster(NAMESPACE, cluster.name);
    three["spec"]["pools"][0]["replicas"] = json!(3);
    three["spec"]["image"] = json!(image);
    cluster.stage.volumes("local", &[1, 2, 3]).await?;
    cluster.stage.apply(&three).await
}

async fn install_previous(stage: &Stage) -> Result<()> {
    let previous = stage.old.join("previous");
    ensure!(
        previous.is_dir(),
        "{} is missing: run `cargo xtask e2e release`, which builds it",
        previous.display()
    );
    stage.uninstall_operator().await?;
    import_images(stage, previous.join("images"))?;
    stage.namespace(SYSTEM).await?;
    stage.install_operator_from(&previous, &[]).await
}

async fn upgrade(stage: &Stage) -> Result<()> {
    import_images(stage, stage.old.join("dist"))?;
    let chart = stage.old.join(format!("dist/chronik-operator-{VERSION}.tgz")).display().to_string();
    let command = ["upgrade", OPERATOR, &chart, "-n", SYSTEM, "--reset-then-reuse-values"];
    stage.helm(&command).await.map(drop)
}

fn import_images(stage: &Stage, dir: PathBuf) -> Result<()> {
    let import = |image| stage.kubernetes.load_everywhere(&dir.join(format!("chronik-{image}.tar")));
    tokio::task::block_in_place(|| ["broker", "operator"].into_iter().try_for_each(import))
}

async fn has_level(cluster: Cluster<'_>, level: u16) -> Result<()> {
    until(format!("the cluster has feature level {level}"), LIMIT, || async {
        let found =
            cluster.stage.broker_admin(NAMESPACE, cluster.name, "/v1/cluster").await?["featureLevel"].take();
        ensure!(found == level, "it has level {found}");
        Ok(())
    })
    .await
}
