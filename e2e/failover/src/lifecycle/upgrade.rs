//! Older versions are replaced by the current one, broker by broker.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::restart::{controller_last, roll, start_until_ready, stop_when_safe};
use super::run::Run;
use super::{expect_message, growth};
use crate::broker::Peers;
use crate::cluster::Cluster;
use crate::{PATIENCE, admin};

pub async fn three_brokers(run: &mut Run, old: &Path, new: &Path) -> Result<()> {
    run.step("to the new version, the controller last", async |cluster| replace_all(cluster, new).await)
        .await?;
    run.step("back to the old version", async |cluster| replace_all(cluster, old).await).await?;
    run.step("forward again; no new level meanwhile", async |cluster| forward_again(cluster, new).await)
        .await?;
    run.step("the feature level raised", raise_level).await?;
    run.step("the old version refused", async |cluster| {
        stop_when_safe(cluster, 1).await?;
        cluster.broker(1).program = old.to_owned();
        expect_message(&cluster.broker(1).start_refused().await?, "newer version")?;
        start_as(cluster, 1, new).await
    })
    .await?;
    run.step("3 brokers drained and restarted", roll).await
}

/// The cluster was founded by the release before `previous`, and nobody has raised its level.
pub async fn below_floor(run: &mut Run, previous: &Path, new: &Path) -> Result<()> {
    run.step("to the previous release", async |cluster| replace_all(cluster, previous).await).await?;
    run.step("the first new broker names the step", async |cluster| {
        let before = level(2).await?;
        stop_when_safe(cluster, 1).await?;
        cluster.broker(1).program = new.to_owned();
        expect_message(&cluster.broker(1).start_refused().await?, "`chronik cluster upgrade`")?;
        start_as(cluster, 1, previous).await?;
        ensure!(level(1).await? == before, "the refused broker has changed the level");
        Ok(())
    })
    .await?;
    run.step("the previous release raises the level", async |cluster| {
        let current = std::mem::replace(&mut cluster.tools.program, previous.to_owned());
        let raised = raise_level(cluster).await;
        cluster.tools.program = current;
        raised
    })
    .await?;
    run.step("to the new version", async |cluster| replace_all(cluster, new).await).await
}

pub async fn single_broker(run: &mut Run, new: &Path) -> Result<()> {
    run.step("the only broker to the new version", async |cluster| {
        cluster.broker(1).peers = Peers::Listener;
        replace_all(cluster, new).await
    })
    .await?;
    run.step("1 to 3 brokers, 3 replicas", growth::to_three).await
}

/// Without drains, which the first version does not have.
async fn replace_all(cluster: &mut Cluster, program: &Path) -> Result<()> {
    for id in controller_last(cluster).await? {
        stop_when_safe(cluster, id).await?;
        start_as(cluster, id, program).await?;
    }
    Ok(())
}

/// Begins with the controller, so that either version may be elected while both run.
async fn forward_again(cluster: &mut Cluster, new: &Path) -> Result<()> {
    for id in controller_last(cluster).await?.into_iter().rev() {
        let refusal = cluster.tools.run("cluster upgrade").await.err();
        let refusal =
            refusal.with_context(|| format!("the level was raised, although broker {id} is old"))?;
        expect_message(&refusal.to_string(), "INVALID_UPDATE_VERSION")?;
        stop_when_safe(cluster, id).await?;
        start_as(cluster, id, new).await?;
    }
    Ok(())
}

async fn start_as(cluster: &mut Cluster, id: u16, program: &Path) -> Result<()> {
    cluster.broker(id).program = program.to_owned();
    start_until_ready(cluster, id).await?;
    cluster.wait_for(id, "post-restart", "caughtUp").await
}

async fn raise_level(cluster: &mut Cluster) -> Result<()> {
    let before = level(1).await?;
    cluster.tools.run("cluster upgrade").await?;
    let is_raised = async |cluster: &Cluster| {
        for id in cluster.members() {
            ensure!(level(id).await? > before, "broker {id} still has level {before}");
        }
        Ok(())
    };
    cluster.until("the level is raised", PATIENCE, is_raised).await
}

async fn level(id: u16) -> Result<u64> {
    admin::call(id, "GET", "/v1/cluster", "").await?["featureLevel"].as_u64().context("no feature level")
}
