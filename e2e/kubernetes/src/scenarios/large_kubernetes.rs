//! Kubernetes has thousands of nodes and volumes of others, while a broker waits for a free volume.
//!
//! These objects stay, since Kubernetes would take twenty minutes to delete them. So this scenario comes last.

use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::text;
use crate::stage::cluster::Cluster;
use crate::stage::nodes::FOREIGN;
use crate::stage::wait::{s, until};
use crate::stage::{Stage, manifest};

const NAMESPACE: &str = "e2e-large";
const CLASS: &str = "scarce";
const VOLUMES_PER_NODE: u32 = 5;
/// With these, the objects are as large as those of a cloud.
const NODE_PADDING_BYTES: usize = 11_000;
const VOLUME_PADDING_BYTES: usize = 1000;
const RECONCILIATIONS: usize = 7;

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

    // The requests for the clusters of earlier scenarios would be counted, too.
    stage.all_cleared().await?;

    let operator = stage.operator_pods().await?.into_iter().next().context("no operator")?;
    let grow_and_count = async |nodes: Range<u32>| {
        create_foreign(stage, nodes.clone()).await?;
        let requests = most_requests(cluster).await?;
        figures.add(format!(
            "{} nodes and {} volumes: at most {} requests per reconciliation, and {} MiB",
            nodes.end,
            nodes.end * VOLUMES_PER_NODE,
            requests.len(),
            peak_mebibytes(stage, &operator)?
        ));
        anyhow::Ok(requests)
    };
    let small = grow_and_count(0..50).await?;
    let large = grow_and_count(50..5000).await?;

    ensure!(large.len() <= small.len(), "the requests grow with Kubernetes, from {small:#?} to {large:#?}");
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

/// Waits for some reconciliations, and returns the requests of the one that has the most.
async fn most_requests(cluster: Cluster<'_>) -> Result<Vec<String>> {
    let log = cluster.stage.kubernetes.audit_log()?;
    // A reconciliation begins by reading its ChronikCluster.
    let object = format!("/namespaces/{}/chronikclusters/{}", cluster.namespace, cluster.name);

    until(format!("{RECONCILIATIONS} reconciliations"), s(180), || async {
        let requests = log.requests()?;
        let starts: Vec<usize> = (0..requests.len()).filter(|at| requests[*at].ends_with(&object)).collect();
        ensure!(starts.len() > RECONCILIATIONS, "only {} have begun", starts.len());

        let reconciliations = starts.array_windows().map(|[start, next]| &requests[*start..*next]);
        Ok(reconciliations.max_by_key(|requests| requests.len()).context("no reconciliation")?.to_vec())
    })
    .await
}

fn peak_mebibytes(stage: &Stage, operator: &Value) -> Result<u64> {
    let processes = stage.kubernetes.processes_of_pod(text(operator, "/metadata/uid"));
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", processes.first().context("no process")?))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    Ok(peak.trim().trim_end_matches(" kB").parse::<u64>()? / 1024)
}
