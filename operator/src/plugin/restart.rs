//! `restart`: writes `spec.restart`, and follows the operator's work.

use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use chronik_logic_data::units;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::api::{ClusterHandle, Target, explain};
use super::output::{list, print, print_to_stderr};
use super::show;
use crate::cluster::names;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{OperationKind, Restart};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// Only this broker; may be given more than once [default: all]
    #[arg(long = "broker", value_name = "ID", value_delimiter = ',')]
    brokers: Vec<i32>,
    /// Restart even if that makes partitions unavailable
    #[arg(long)]
    force: bool,
    /// Show the progress until the brokers are back
    #[arg(long)]
    wait: bool,
    /// With --wait: fail after this time, such as 600 or 10m; the restart continues [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = units::duration)]
    timeout: Option<Duration>,
}

pub async fn run(args: &Args) -> Result<()> {
    let found = args.target.find().await?;
    let requested = found.patch(request(&found.cluster, &args.brokers, args.force, found.now)?).await?;
    let whom = if args.brokers.is_empty() {
        "all brokers".to_string()
    } else {
        format!("broker {}", list(&args.brokers))
    };
    print(&format!("Requested a {}restart of {whom}.\n", if args.force { "forced " } else { "" }))?;

    let operation = found.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    if operation.is_some_and(|operation| operation.kind == OperationKind::Restart) {
        print_to_stderr("Warning: this replaces an earlier request that was not finished");
    }
    if requested.spec.paused {
        print_to_stderr(&format!("Warning: {}", show::PAUSED));
    }

    if !args.wait {
        return Ok(());
    }
    let limit = args.timeout.unwrap_or(Duration::MAX);
    tokio::time::timeout(limit, follow(&found, &requested)).await.map_err(|_| {
        anyhow!("the restart has not finished in {limit:?}, and stays requested: see `kubectl chronik why`")
    })?
}

/// The JSON patch. It replaces the whole request, so that `force` and `brokerIds` of an earlier one do not carry over.
pub fn request(cluster: &ChronikCluster, brokers: &[i32], force: bool, now: Timestamp) -> Result<Value> {
    let mut known: std::collections::BTreeSet<i32> =
        cluster.spec.pools.iter().flat_map(names::broker_ids).collect();
    // Brokers that are leaving are only in the status.
    known.extend(cluster.status.iter().flat_map(|status| &status.brokers).map(|broker| broker.id));
    if let Some(id) = brokers.iter().find(|id| !known.contains(id)) {
        bail!("the cluster has no broker {id}, only: {}", list(known));
    }
    let restart = Restart { requested_at: Time(now), broker_ids: brokers.to_vec(), force };
    Ok(json!([{"op": "add", "path": "/spec/restart", "value": restart}]))
}

async fn follow(found: &ClusterHandle, requested: &ChronikCluster) -> Result<()> {
    let mut shown = String::new();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let text = match found.read_again().await {
            Ok(cluster) => {
                ensure!(
                    cluster.spec.restart == requested.spec.restart,
                    "someone has replaced the request: see `kubectl chronik why`"
                );
                let Some(text) = progress(&cluster, found.now) else { return print("Done.\n") };
                text
            }
            Err(error) if matches!(&error, kube::Error::Api(status) if matches!(status.code, 401..=404)) => {
                return Err(explain(error));
            }
            Err(error) => format!("Trying again: {}\n", explain(error)),
        };
        if text != shown {
            print(&text)?;
            shown = text;
        }
    }
}

/// What a restart is doing. `None` if it has finished.
pub fn progress(cluster: &ChronikCluster, requested_at: Timestamp) -> Option<String> {
    let not_begun = || "Waiting for the operator.\n".to_string();
    let Some(status) = cluster.status.as_ref().filter(|_| show::outdated(cluster).is_none()) else {
        return Some(not_begun());
    };
    // What waits for a maintenance window is not part of the request.
    if let Some(operation) = status.operation.as_ref().filter(|operation| !operation.is_scheduled()) {
        return Some(show::operation(operation, None));
    }
    // An operator whose clock is behind has seen the request, and reports an idle cluster until it is due.
    let has_worked = status.conditions.iter().any(|condition| {
        matches!(condition.type_.as_str(), "Ready" | "Progressing")
            && condition.last_transition_time.0.as_second() >= requested_at.as_second()
    });
    let done =
        has_worked && !cluster.spec.paused && crate::crd::conditions::is_true(&status.conditions, "Ready");
    (!done).then(|| Some(show::conditions(status)).filter(|text| !text.is_empty()).unwrap_or_else(not_begun))
}
