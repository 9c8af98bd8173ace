//! `rebalance`: runs `chronik cluster rebalance` in the pod of a broker, which has the credentials of a secured cluster.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use kube::api::{ListParams, Patch};
use serde_json::{Value, json};

use super::api::{ClusterHandle, Target, explain, manager};
use super::output::print_to_stderr;
use super::show;
use crate::broker::admin::ADMIN_PORT;
use crate::broker::kafka::OPERATOR_PORT;
use crate::cluster::desired::settings::TOKEN_FILE;
use crate::cluster::names::{CLUSTER_LABEL, CONTAINER, NEEDS_SHARE, TLS_DIR};
use crate::cluster::observed::facts::PodFacts;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Balance, ListenerType, OperationKind, Step};

/// How long `--stop` waits for the operator to notice its changes.
const OPERATOR_LIMIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The exit code of `chronik` for an option that it does not know.
const USAGE_ERROR: i32 = 2;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// Carry the plan out
    #[arg(long)]
    execute: bool,
    /// Also move partitions that were assigned by hand
    #[arg(long)]
    include_manual: bool,
    /// Print the plan as JSON
    #[arg(long, conflicts_with = "execute")]
    json: bool,
    /// Cancel all moves, end the rebalance of a scale-up, and change spec.balance from Auto to Advise
    #[arg(long, conflicts_with_all = ["execute", "include_manual", "json"])]
    stop: bool,
}

pub async fn run(args: &Args) -> Result<()> {
    let found = args.target.find().await?;
    if args.stop {
        stop_operator(&found).await?;
    }
    let pods = found.api::<Pod>().list(&own_objects(&found)).await.map_err(explain)?;
    let arguments = exec_arguments(&found.cluster, &pods.items, args)?;
    let status = args.target.connection.kubectl().args(arguments).status().context("cannot run kubectl")?;
    match status.code() {
        Some(0) => Ok(()),
        Some(USAGE_ERROR) => bail!("the brokers' version does not support this: upgrade them"),
        _ => bail!("`chronik cluster rebalance` has failed in the pod of a broker, or could not be started"),
    }
}

fn own_objects(found: &ClusterHandle) -> ListParams {
    ListParams::default().labels(&format!("{CLUSTER_LABEL}={}", found.cluster.name_any()))
}

/// The arguments of kubectl that run the command in a ready broker.
pub fn exec_arguments(cluster: &ChronikCluster, pods: &[Pod], args: &Args) -> Result<Vec<String>> {
    // The pod of a dead node counts as ready for most of a minute.
    let is_unreachable = |pod: &PodFacts| {
        let mut brokers = cluster.status.iter().flat_map(|status| &status.brokers);
        brokers.any(|broker| broker.pod == pod.name && broker.phase == "Unreachable")
    };
    let usable = pods
        .iter()
        .map(PodFacts::of)
        .filter(|pod| pod.ready && !pod.terminating && !pod.listeners.is_empty());
    let pod = usable.min_by_key(is_unreachable).context("no broker is ready: see `kubectl chronik why`")?;

    let mut arguments = vec![
        "exec".to_string(),
        pod.name.clone(),
        format!("--namespace={}", cluster.namespace().unwrap_or_default()),
        format!("--container={CONTAINER}"),
    ];
    arguments.extend(["--", "chronik", "cluster", "rebalance"].map(str::to_string));
    arguments.extend(connection_options(cluster, &pod));

    let flags = [
        ("--execute", args.execute),
        ("--include-manual", args.include_manual),
        ("--json", args.json),
        ("--stop", args.stop),
    ];
    arguments.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_string()));
    Ok(arguments)
}

/// How a tool in this pod reaches its broker. The pod decides, since it may not have restarted with the spec yet.
fn connection_options(cluster: &ChronikCluster, pod: &PodFacts) -> Vec<String> {
    let mut options = vec![format!("--token-file={TOKEN_FILE}")];
    if pod.peer_tls.is_on() {
        options.push(format!("--admin=https://localhost:{ADMIN_PORT}"));
        options.push(format!("--bootstrap=localhost:{OPERATOR_PORT}"));
        options.push(format!("--command-config={TLS_DIR}/operator.properties"));
    } else {
        let is_internal = |name: &str| {
            cluster.spec.listeners.iter().any(|one| one.name == name && one.kind == ListenerType::Internal)
        };
        let listener = pod.listeners.iter().min_by_key(|(name, _)| !is_internal(name));
        options.push(format!("--admin=localhost:{ADMIN_PORT}"));
        options.extend(listener.map(|(_, port)| format!("--bootstrap=localhost:{port}")));
    }
    options
}

/// Keeps the operator from turning balancing on again, and from replacing the moves of a scale-up.
async fn stop_operator(found: &ClusterHandle) -> Result<()> {
    if let Some(patch) = stop_patch(&found.cluster) {
        found.patch(patch).await?;
        print_to_stderr(
            "Changed spec.balance from Auto to Advise. If Helm or Git manages the cluster, change it there too.",
        );
    }

    // Without this annotation, the operator takes a new broker to have its share of the partitions.
    let claims = found.api::<PersistentVolumeClaim>();
    let mut new = claims.list(&own_objects(found)).await.map_err(explain)?.items;
    new.retain(|claim| claim.annotations().contains_key(NEEDS_SHARE));
    for claim in &new {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {NEEDS_SHARE: null}}}));
        claims.patch(&claim.name_any(), &manager(), &patch).await.map_err(explain)?;
    }
    if !new.is_empty() {
        print_to_stderr("The scale-up moves no more replicas to the new brokers.");
    }

    let operation = found.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    if operation.is_some_and(|operation| operation.kind == OperationKind::ScaleDown) {
        print_to_stderr("Warning: the scale-down continues until you raise replicas of the pool again");
    }

    // A reconciliation that has begun before these changes would undo what comes next.
    tokio::time::timeout(OPERATOR_LIMIT, until_noticed(found)).await.unwrap_or_else(|_| {
        print_to_stderr(
            "Warning: the operator has not reported the change; if moves begin again, repeat this",
        );
        Ok(())
    })
}

/// The JSON patch, if the spec lets the brokers start moves.
pub fn stop_patch(cluster: &ChronikCluster) -> Option<Value> {
    let patch = json!([{"op": "add", "path": "/spec/balance", "value": Balance::Advise}]);
    (cluster.spec.balance == Some(Balance::Auto)).then_some(patch)
}

async fn until_noticed(found: &ClusterHandle) -> Result<()> {
    while !is_stop_noticed(&found.read_again().await.map_err(explain)?) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub fn is_stop_noticed(cluster: &ChronikCluster) -> bool {
    let operation = cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    show::outdated(cluster).is_none() && operation.is_none_or(|operation| operation.step != Step::Rebalancing)
}
