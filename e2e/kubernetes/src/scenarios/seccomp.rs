//! Brokers with a seccomp profile that blocks io_uring, like the default one of newer container runtimes.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::Figures;
use crate::stage::api::{condition, number, text};
use crate::stage::wait::{s, until};
use crate::stage::{Stage, kafka, manifest};

const NAMESPACE: &str = "e2e-seccomp";
/// Below the kubelet's seccomp directory.
const PROFILE: &str = "chronik-e2e/no-io-uring.json";
const CLUSTER: &str = "guarded";
/// The namespace of the chart's installer, and the profile that it installs.
const INSTALLER: &str = "chronik-seccomp";
const CHART_PROFILE: &str = "chronik/io-uring.json";

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    let profile = json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{
            "names": ["io_uring_setup", "io_uring_enter", "io_uring_register"], "action": "SCMP_ACT_ERRNO", "errnoRet": 1,
        }],
    });
    stage.kubernetes.seccomp_profile(PROFILE, &profile.to_string())?;
    stage.namespace(NAMESPACE).await?;
    stage.volume(2).await?;
    let mut cluster = manifest::cluster(NAMESPACE, CLUSTER);
    cluster["spec"]["io"] = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": PROFILE}});
    stage.apply(&cluster).await?;
    let ready = stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
    engine_is(stage, "pwrite", "Pwrite", figures).await?;
    let bootstrap = stage.bootstrap(&ready, "outside")?;
    kafka::create_topic(&bootstrap, "guarded", 1).await?;
    kafka::produce(&bootstrap, "guarded", 5).await?;

    // With engine Required the broker does not start, and the conditions report the reason.
    cluster["spec"]["io"]["engine"] = json!("Required");
    stage.apply(&cluster).await?;
    let unavailable = until("the WAL engine unavailable, and not Ready", s(90), || async {
        let cluster = stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
        let (engine, ready) = (condition(&cluster, "WalEngine"), condition(&cluster, "Ready"));
        ensure!(engine.status == "False" && engine.reason == "Unavailable", "WalEngine is {engine}");
        ensure!(ready.status == "False", "Ready is {ready}");
        ensure!(
            format!("{engine} {ready}").contains("io_uring"),
            "neither {engine} nor {ready} names io_uring"
        );
        Ok(format!("WalEngine {engine}; Ready {ready}"))
    })
    .await?;
    figures.add(format!("engine Required: {}", unavailable.lines().next().unwrap_or_default()));

    // With the chart's profile, which the installer copies to the nodes, io_uring works.
    install_profile(stage).await?;
    cluster["spec"]["io"]["seccompProfile"]["localhostProfile"] = json!(CHART_PROFILE);
    stage.apply(&cluster).await?;
    stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
    engine_is(stage, "io_uring", "IoUring", figures).await?;
    kafka::produce(&bootstrap, "guarded", 5).await?;
    stage.delete_namespace(NAMESPACE).await
}

/// Installs the chart's profile on every node, with its DaemonSet.
async fn install_profile(stage: &Stage) -> Result<()> {
    stage.install_operator_with(&["--set", "seccompInstaller.enabled=true"]).await?;
    until("the profile on every node", s(60), || async {
        let sets = stage.api.list("daemonset", INSTALLER, None).await?;
        let set = sets.first().context("no DaemonSet")?;
        let [wanted, ready] =
            ["/status/desiredNumberScheduled", "/status/numberReady"].map(|count| number(set, count));
        ensure!(
            wanted == stage.kubernetes.nodes().len() as i64 && ready == wanted,
            "{ready} of {wanted} ready"
        );
        Ok(())
    })
    .await?;
    // Removing the installer and its namespace does not remove the profile from the nodes.
    stage.install_operator().await?;
    stage.wait_deleted("", "namespace", INSTALLER, s(60)).await
}

/// Checks that status, condition, metrics and admin API report this engine.
async fn engine_is(stage: &Stage, engine: &str, reason: &str, figures: &Figures) -> Result<()> {
    let cluster = stage.wait_condition(NAMESPACE, CLUSTER, "WalEngine", "True", reason, s(30)).await?;
    let status = [text(&cluster, "/status/walEngine"), text(&cluster, "/status/brokers/0/walEngine")];
    ensure!(status == [engine, engine], "status says {status:?}");
    let metrics = stage.broker_metrics(NAMESPACE, CLUSTER).await?;
    ensure!(
        metrics.has("chronik_wal_engine_info", &[("engine", engine)]),
        "the metrics report another engine"
    );
    let identity = stage.broker_admin(NAMESPACE, CLUSTER, "/v1/identity").await?;
    ensure!(text(&identity, "/walEngine") == engine, "identity {identity}");
    figures.add(format!("ready with {engine}: {}", text(&identity, "/walEngineReason")));
    Ok(())
}
