//! Kubernetes has thousands of nodes and volumes of others, while a broker waits for a free volume.
//!
//! These objects stay, since Kubernetes would take twenty minutes to delete them. So this scenario comes last.

use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::text;
use crate::stage::cluster::Cluster;
use crate::stage::nodes::FOREIGN;
use crate::stage::{Stage, manifest};

const NAMESPACE: &str = "e2e-large";
const CLASS: &str = "scarce";
const VOLUMES_PER_NODE: u32 = 5;
/// With these, the objects are as large as those of a cloud.
const NODE_PADDING_BYTES: usize = 11_000;
const VOLUME_PADDING_BYTES: usize = 1000;
const RECONCILIATIONS: u32 = 7;
/// The operator reads and replaces its Lease every two seconds.
const LEASE_REQUESTS_PER_SECOND: f64 = 1.0;

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    let cluster = Cluster { stage, namespace: NAMESPACE, name: "first" };
    let mut three = manifest::cluster(NAMESPACE, cluster.name);
    let pool = &mut three["spec"]["pools"][0];
    pool["replicas"] = json!(3);
    pool["storage"] = json!({"storageClassName": CLASS, "size": "10Gi", "disposable": true});
    stage.volumes(CLASS, &[1, 2, 3]).await?;
    cluster.create(&three).await?;
    cluster.wait_settled().await?;
    stage.drain(2).await?;
    cluster.wait_degraded("ReplacementBlocked", "kubectl uncordon n2").await?;

    let operator = stage.operator_pods().await?.into_iter().next().context("no operator")?;
    let mut requests = Vec::new();
    for nodes in [0..50, 50..5000] {
        create_foreign(stage, nodes.clone()).await?;
        requests.push(requests_per_reconciliation(cluster).await?);
        figures.add(format!(
            "{} nodes and {} volumes: {:.1} requests per reconciliation, at most {} MiB",
            nodes.end,
            nodes.end * VOLUMES_PER_NODE,
            requests[requests.len() - 1],
            peak_mebibytes(stage, &operator)?
        ));
    }

    // A sample may include one renewal of the Lease more than was subtracted.
    ensure!(requests[1] <= requests[0] + 2.0, "the requests grow with the size of Kubernetes");
    let now = stage.operator_pods().await?;
    ensure!(
        now[0]["status"]["containerStatuses"] == operator["status"]["containerStatuses"],
        "the operator was restarted"
    );

    // After `kubectl uncordon`, the taint stays for minutes: the node controller is busy with the new nodes.
    stage.make_schedulable("n2").await?;
    cluster.wait_ready().await?;
    stage.delete_namespace(NAMESPACE).await
}

async fn create_foreign(stage: &Stage, nodes: Range<u32>) -> Result<()> {
    let objects = nodes.flat_map(|index| {
        let volumes = (0..VOLUMES_PER_NODE).map(move |number| ("pv", foreign_volume(index, number)));
        std::iter::once(("node", foreign_node(index))).chain(volumes)
    });
    let created =
        stream::iter(objects).map(|(kind, object)| async move { stage.api.create(kind, &object).await });
    created.buffer_unordered(16).try_collect().await
}

fn foreign_node(index: u32) -> Value {
    let (labels, annotations) =
        (json!({FOREIGN: "true"}), json!({"padding": "x".repeat(NODE_PADDING_BYTES)}));
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": format!("foreign-{index}"), "labels": labels, "annotations": annotations},
        "spec": {"taints": [{"key": FOREIGN, "effect": "NoSchedule"}]},
    })
}

fn foreign_volume(node: u32, number: u32) -> Value {
    let mut volume = manifest::local_volume(
        &format!("foreign-{node}-{number}"),
        "foreign",
        1000 + node,
        Path::new("/foreign"),
    );
    volume["metadata"]["annotations"] = json!({"padding": "x".repeat(VOLUME_PADDING_BYTES)});
    volume
}

/// The median, since other clusters are reconciled too while they are deleted. Only the operator uses a ServiceAccount.
async fn requests_per_reconciliation(cluster: Cluster<'_>) -> Result<f64> {
    let requests = || async {
        let text = cluster.stage.kubectl(&["get", "--raw", "/metrics"]).await?;
        let of_accounts = [("flow_schema", "service-accounts")];
        anyhow::Ok(
            chronik_rig::metrics::Metrics { text }
                .sum("apiserver_flowcontrol_dispatched_requests_total", &of_accounts),
        )
    };

    let mut samples = Vec::new();
    for _ in 0..=RECONCILIATIONS {
        let reconciliations = cluster.wait_reconciliations(1).await?;
        samples.push((reconciliations, requests().await?, Instant::now()));
    }

    let between = |pair: &[(f64, f64, Instant)]| {
        let ((first, before, start), (last, after, end)) = (pair[0], pair[1]);
        let for_lease = (end - start).as_secs_f64() * LEASE_REQUESTS_PER_SECOND;
        (after - before - for_lease) / (last - first)
    };
    let mut costs: Vec<f64> = samples.windows(2).map(between).collect();
    costs.sort_by(f64::total_cmp);
    Ok(costs[costs.len() / 2])
}

fn peak_mebibytes(stage: &Stage, operator: &Value) -> Result<u64> {
    let processes = stage.kubernetes.processes_of_pod(text(operator, "/metadata/uid"));
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", processes.first().context("no process")?))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    Ok(peak.trim().trim_end_matches(" kB").parse::<u64>()? / 1024)
}
