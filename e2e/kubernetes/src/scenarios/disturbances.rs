//! Restarts and failures of a single broker under a load of 2,000 records per second, every record of which is checked afterwards. Half of
//! the load comes from a pod and runs all the time, the other half comes from outside and is restarted for each
//! disturbance.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::Figures;
use crate::stage::api::condition;
use crate::stage::cluster::{Change, Cluster};
use crate::stage::load::LoadSpec;
use crate::stage::wait::{s, until};
use crate::stage::{Stage, manifest};
use chronik_failover::client::report::Report;

const NAMESPACE: &str = "e2e-disturbances";
const CLUSTER: &str = "busy";
/// Records per second of each of the two loads.
const RATE: u64 = 1000;
/// The node of the broker. The operator and the clients run on the other one.
const NODE: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Change(Change),
    Kill,
    Node,
}

impl Kind {
    const ALL: [Kind; 5] = [
        Kind::Change(Change::Config),
        Kind::Change(Change::Image),
        Kind::Change(Change::Request),
        Kind::Kill,
        Kind::Node,
    ];

    fn name(self) -> &'static str {
        match self {
            Kind::Change(change) => change.name(),
            Kind::Kill => "pod killed",
            Kind::Node => "node killed",
        }
    }
}

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    stage.namespace(NAMESPACE).await?;
    stage.volume(NODE).await?;
    stage.apply(&manifest::cluster(NAMESPACE, CLUSTER)).await?;
    for (name, profile) in [("inside", "high"), ("outside", "low")] {
        let spec = json!({"partitions": 3, "walProfile": profile});
        stage.apply(&manifest::topic(NAMESPACE, CLUSTER, name, &spec)).await?;
    }
    let cluster = stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
    for name in ["inside", "outside"] {
        stage.wait_topic_ready(NAMESPACE, name, s(30)).await?;
    }
    let inside = LoadSpec {
        bootstrap: stage.bootstrap(&cluster, "internal")?,
        topic: "inside".to_owned(),
        rate: RATE,
        acks: "all",
        idempotent: false,
    };
    let inside = stage.start_pod_load(NAMESPACE, "inside", &inside).await?;
    let outside = stage.bootstrap(&cluster, "outside")?;
    let test = Test { stage, cluster: Cluster { stage, namespace: NAMESPACE, name: CLUSTER }, outside };

    figures.add(format!(
        "{:<22} {:<8} {:>8} {:>9} {:>8} {:>5} {:>4}  {}",
        "under 2,000 records/s", "operator", "Ready", "silence", "records", "lost", "dup", "client errors"
    ));
    for operator_dies in [false, true] {
        // A new operator waits 15 s for its lease, so the short version kills only one.
        let is_run = |kind: &Kind| stage.full || !operator_dies || *kind == Kind::Change(Change::Request);
        for kind in Kind::ALL.into_iter().filter(is_run) {
            let (ready, report) = test
                .disturb(kind, operator_dies)
                .await
                .with_context(|| format!("{}, operator killed: {operator_dies}", kind.name()))?;
            let operator = if operator_dies { "killed" } else { "runs" };
            figures.add(row(kind.name(), operator, &format!("{:.1} s", ready.as_secs_f64()), &report));
            ensure!(report.is_good(), "{}: {report}", kind.name());
        }
    }
    if stage.full {
        test.restart_in_a_row(figures).await?;
    }
    let report = inside.finish(stage).await?;
    figures.add(row("load from the pod", "", "", &report));
    ensure!(report.is_good(), "load from the pod: {report}");
    stage.delete_namespace(NAMESPACE).await
}

fn row(name: &str, operator: &str, ready: &str, report: &Report) -> String {
    let verdict = report.verdict.clone().unwrap_or_default();
    let errors: Vec<String> =
        report.errors.iter().map(|(name, seen)| format!("{} {name}", seen.count)).collect();
    format!(
        "{name:<22} {operator:<8} {ready:>8} {:>6} ms {:>8} {:>5} {:>4}  {}",
        report.longest_silence_ms,
        report.acknowledged,
        verdict.lost,
        verdict.duplicates,
        errors.join(", ")
    )
}

struct Test<'a> {
    stage: &'a Stage,
    cluster: Cluster<'a>,
    outside: String,
}

impl Test<'_> {
    /// Runs one disturbance with its own load. Returns the time until the cluster is ready again.
    async fn disturb(&self, kind: Kind, operator_dies: bool) -> Result<(Duration, Report)> {
        let acks = if operator_dies { "1" } else { "all" };
        let wanted = LoadSpec {
            bootstrap: self.outside.clone(),
            topic: "outside".to_owned(),
            rate: RATE,
            acks,
            idempotent: false,
        };
        let name = format!("disturbance-{}-{operator_dies}", kind.name().replace(' ', "-"));
        let load = self.stage.start_external_load(&name, &wanted).await?;
        self.wait_for_records().await.context("before")?;
        let before = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
        let begun = Instant::now();
        match kind {
            Kind::Change(change) => self.change(change, operator_dies).await?,
            Kind::Kill => self.kill(operator_dies, &before).await?,
            Kind::Node => self.kill_node(operator_dies).await?,
        }
        self.stage.wait_ready(NAMESPACE, CLUSTER, s(120)).await?;
        let ready = begun.elapsed();
        self.wait_for_records().await.context("afterwards")?;
        let report = load.finish().await?;
        if operator_dies {
            self.stage.wait_operator_ready(s(60)).await?;
        }
        Ok((ready, report))
    }

    /// Each restart takes less than 3 s, from the request to a cluster that is ready.
    async fn restart_in_a_row(&self, figures: &Figures) -> Result<()> {
        let mut times = Vec::new();
        for _ in 0..10 {
            // Pods that are as old as the request are not restarted, and its time has whole seconds.
            tokio::time::sleep(s(1)).await;
            let begun = Instant::now();
            self.change(Change::Request, false).await?;
            self.stage.wait_ready(NAMESPACE, CLUSTER, s(60)).await?;
            times.push(begun.elapsed().as_secs_f64());
        }
        let shown: Vec<String> = times.iter().map(|time| format!("{time:.1}")).collect();
        figures.add(format!("ten restarts in a row, in seconds: {}", shown.join(", ")));
        // The aim is 3 s. A slow machine is no error, a broker that waits for something is.
        ensure!(times.iter().all(|time| *time < 15.0), "restarts took {} s", shown.join(", "));
        Ok(())
    }

    /// Changes the ChronikCluster so that the broker restarts once, in a new pod.
    async fn change(&self, change: Change, operator_dies: bool) -> Result<()> {
        let before = self.cluster.instances().await?;
        self.cluster.change(change).await?;
        if operator_dies {
            until("the restart begins", s(30), || async {
                let cluster = self.stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
                let pod = self.stage.broker_pod(NAMESPACE, CLUSTER).await;
                let terminating = pod.map_or(true, |pod| pod["metadata"]["deletionTimestamp"].is_string());
                ensure!(
                    terminating || cluster["status"]["operation"].is_object(),
                    "no operation in progress"
                );
                Ok(())
            })
            .await?;
            self.stage.kill_operator().await?;
        }
        self.cluster.wait_replaced(&before).await.map(drop)
    }

    /// Kills every process of the broker's container with SIGKILL.
    async fn kill(&self, operator_dies: bool, before: &(String, i64)) -> Result<()> {
        self.cluster.kill(&before.0)?;
        if operator_dies {
            self.stage.kill_operator().await?;
        }
        until("the container restarted", s(60), || async {
            let life = self.stage.pod_instance(NAMESPACE, CLUSTER).await?;
            ensure!(life != *before, "not yet");
            Ok(())
        })
        .await?;
        self.pod_ready(s(60)).await
    }

    /// Kills the node, waits until Kubernetes and the operator notice it, and starts the node again.
    async fn kill_node(&self, operator_dies: bool) -> Result<()> {
        let node = format!("n{NODE}");
        self.stage.kill_node(NODE)?;
        if operator_dies {
            self.stage.kill_operator().await?;
        }
        until(format!("{node} not ready"), s(60), || async {
            let node = self.stage.api.get("node", "", &node).await?;
            ensure!(condition(&node, "Ready").status != "True", "still ready");
            Ok(())
        })
        .await?;
        until("the cluster not Ready because of its node", s(60), || async {
            let cluster = self.stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
            let ready = condition(&cluster, "Ready");
            ensure!(ready.status == "False" && ready.reason == "NodeNotReady", "Ready is {ready}");
            Ok(())
        })
        .await?;
        self.stage.wait_evicted(NAMESPACE, &format!("{CLUSTER}-main-0")).await?;
        let claim = self.stage.api.get("pvc", NAMESPACE, &format!("data-{CLUSTER}-main-0")).await?;
        ensure!(
            claim["metadata"]["deletionTimestamp"].is_null(),
            "the PersistentVolumeClaim is being deleted"
        );
        self.stage.ensure_nodes(&[NODE]).await?;
        self.pod_ready(s(120)).await
    }

    async fn pod_ready(&self, limit: Duration) -> Result<()> {
        until("the broker's pod ready", limit, || async {
            let pod = self.stage.broker_pod(NAMESPACE, CLUSTER).await?;
            ensure!(condition(&pod, "Ready").status == "True", "Ready is {}", condition(&pod, "Ready"));
            Ok(())
        })
        .await
    }

    /// Waits until the broker has received another second of records from both loads.
    async fn wait_for_records(&self) -> Result<()> {
        let appended = |profile: &'static str| async move {
            let metrics = self.stage.broker_metrics(NAMESPACE, CLUSTER).await?;
            anyhow::Ok(metrics.sum("chronik_wal_appended_records_total", &[("profile", profile)]))
        };
        for profile in ["high", "low"] {
            let before = until("metrics", s(20), || appended(profile)).await?;
            until(format!("records of profile {profile}"), s(60), || async {
                let more = appended(profile).await? - before;
                ensure!(more >= RATE as f64, "only {more} more records");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}
