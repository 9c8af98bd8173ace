//! A voter gets a new disk, and its old one comes back.

use std::fs::rename;
use std::path::Path;

use anyhow::Result;

use super::expect_message;
use super::restart::{start_until_ready, stop_when_safe};
use super::run::Run;
use crate::cluster::Cluster;

pub async fn run(run: &mut Run) -> Result<()> {
    let replace = async |cluster: &mut Cluster| {
        let id = cluster.controller().await?;
        Ok((id, cluster.replace_disk(id).await?))
    };
    let (id, old) = run.step("the controller killed, its disk replaced", replace).await?;
    run.step("the old disk refused", async |cluster| bring_back(cluster, id, &old).await).await
}

async fn bring_back(cluster: &mut Cluster, id: u16, old: &Path) -> Result<()> {
    stop_when_safe(cluster, id).await?;
    let (data, new) = (cluster.broker(id).data(), old.with_file_name("new-data"));
    rename(&data, &new)?;
    rename(old, &data)?;
    expect_message(&cluster.broker(id).start_refused().await?, "with an empty data directory")?;
    rename(&data, old)?;
    rename(&new, &data)?;
    start_until_ready(cluster, id).await
}
