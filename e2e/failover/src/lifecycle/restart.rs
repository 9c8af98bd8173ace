//! A rolling restart, by the calls that the operator makes.

use std::time::Duration;

use anyhow::{Context, Result};

use super::run::Run;
use crate::cluster::Cluster;
use crate::http::http_get;
use crate::{PATIENCE, admin};

const LEASE: &str = "/v1/disruption-lease";
const HOLDER: &str = r#"{"clusterUID": "lifecycle", "operationId": "rolling restart", "ttl": 3600}"#;

pub async fn run(run: &mut Run) -> Result<()> {
    run.step("3 brokers drained and restarted", roll).await?;
    run.set_silence_goal(Duration::from_secs(1));
    Ok(())
}

pub async fn roll(cluster: &mut Cluster) -> Result<()> {
    let granted = admin::call(1, "POST", LEASE, HOLDER).await?;
    let lease = granted["number"].as_u64().with_context(|| format!("no lease: {granted}"))?;
    for id in controller_last(cluster).await? {
        let drain = format!("/v1/brokers/{id}/drain?lease={lease}");
        admin::call(id, "PUT", &drain, "").await?;
        cluster.wait_for(id, "drain", "done").await?;
        stop_when_safe(cluster, id).await?;
        start_until_ready(cluster, id).await?;
        admin::call(id, "DELETE", &drain, "").await?;
        cluster.wait_for(id, "post-restart", "caughtUp").await?;
    }
    admin::call(1, "DELETE", &format!("{LEASE}?lease={lease}"), "").await?;
    Ok(())
}

/// The order of restarts that needs only one election.
pub async fn controller_last(cluster: &mut Cluster) -> Result<Vec<u16>> {
    let (controller, mut members) = (cluster.controller().await?, cluster.members());
    members.sort_by_key(|id| *id == controller);
    Ok(members)
}

pub async fn stop_when_safe(cluster: &mut Cluster, id: u16) -> Result<()> {
    cluster.wait_for(id, "pre-restart", "safe").await?;
    cluster.stop(id).await
}

pub async fn start_until_ready(cluster: &mut Cluster, id: u16) -> Result<()> {
    cluster.broker(id).start()?;
    let ask = async |_: &Cluster| http_get(&admin::address(id), "/readyz", None).await.map(drop);
    cluster.until(&format!("broker {id} is ready"), PATIENCE, ask).await
}
