//! Examples and charts are valid, pods conform to `restricted`, idle programs need few resources, and the charts use
//! existing metrics.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::Figures;
use crate::stage::api::{number, text};
use crate::stage::wait::{s, until};
use crate::stage::{SYSTEM, Stage, kafka, manifest};
use chronik_failover::http::fetch_metrics;
use chronik_failover::process::output;

const NAMESPACE: &str = "e2e-hygiene";
const CLUSTER: &str = "idle";
/// Maximum working set of an idle operator or broker. This includes file caches.
const IDLE_MEBIBYTES_MAX: f64 = 128.0;
/// Maximum CPU usage of an idle operator or broker, in cores. There are still probes, and a resync every 10 s.
const IDLE_CPU_MAX: f64 = 0.1;

pub async fn run(stage: &Stage, figures: &Figures) -> Result<()> {
    stage.ensure_operator().await?;
    stage.namespace(NAMESPACE).await?;
    stage.volume(2).await?;
    stage.apply(&manifest::cluster(NAMESPACE, CLUSTER)).await?;
    stage.wait_ready(NAMESPACE, CLUSTER, s(90)).await?;
    let operator = stage.operator_pods().await?;
    let operator = operator.first().context("no operator")?;
    let watched = [
        ("operator, idle", 1, SYSTEM, text(operator, "/metadata/name").to_owned()),
        ("broker, idle", 2, NAMESPACE, format!("{CLUSTER}-main-0")),
    ];
    // The following checks only use the API server, so the operator and the broker stay idle.
    let mut at_first = Vec::new();
    for (_, node, namespace, pod) in &watched {
        // The latest measurement may be from before the cluster was ready.
        let earlier = usage(stage, *node, namespace, pod, None).await?;
        at_first.push(usage(stage, *node, namespace, pod, Some(&earlier)).await?);
    }
    examples(stage, figures).await?;
    charts(stage, figures).await?;
    restricted(stage, figures).await?;
    for ((what, node, namespace, pod), before) in watched.iter().zip(&at_first) {
        // The kubelet measures about every 10 s: both values must come from different measurements.
        let after = usage(stage, *node, namespace, pod, Some(before)).await?;
        let seconds = after.measured_at.duration_since(before.measured_at).as_secs_f64();
        let cpu = (after.cpu_ns - before.cpu_ns) as f64 / 1e9 / seconds;
        let mebibytes = after.memory_bytes as f64 / f64::from(1 << 20);
        figures.add(format!("{what}: {mebibytes:.0} MiB, {:.1} % of a CPU core", cpu * 100.0));
        ensure!(
            mebibytes < IDLE_MEBIBYTES_MAX && cpu < IDLE_CPU_MAX,
            "{what}: more than {IDLE_MEBIBYTES_MAX} MiB or {IDLE_CPU_MAX} CPU cores"
        );
    }
    metrics(stage, operator, figures).await?;
    stage.delete_namespace(NAMESPACE).await
}

/// The resource usage of a pod.
struct Usage {
    measured_at: Timestamp,
    cpu_ns: i64,
    memory_bytes: i64,
}

/// Reads the resource usage of a pod from the kubelet. With `before`, waits for a newer measurement.
async fn usage(
    stage: &Stage,
    node: u32,
    namespace: &str,
    pod: &str,
    before: Option<&Usage>,
) -> Result<Usage> {
    let path = format!("/api/v1/nodes/n{node}/proxy/stats/summary");
    until(format!("resource usage of {namespace}/{pod}"), s(60), || async {
        let summary: Value = serde_json::from_str(&stage.kubectl(&["get", "--raw", &path]).await?)?;
        let pods = summary["pods"].as_array().into_iter().flatten();
        let of = |of: &&Value| text(of, "/podRef/namespace") == namespace && text(of, "/podRef/name") == pod;
        let container = pods.into_iter().find(of).and_then(|pod| pod["containers"].get(0));
        let container = container.context("the kubelet does not know it yet")?;
        let usage = Usage {
            measured_at: text(container, "/cpu/time").parse().context("invalid time")?,
            cpu_ns: number(container, "/cpu/usageCoreNanoSeconds"),
            memory_bytes: number(container, "/memory/workingSetBytes"),
        };
        ensure!(usage.cpu_ns > 0 && usage.memory_bytes > 0, "no values yet: {container}");
        ensure!(before.is_none_or(|before| before.measured_at != usage.measured_at), "no new values yet");
        Ok(usage)
    })
    .await
}

/// Checks that the API server accepts every file in `examples/`, except those for Compose.
async fn examples(stage: &Stage, figures: &Figures) -> Result<()> {
    // Strimzi is not installed, so a minimal CRD stands in for its own. It does not check the object's fields.
    stage.apply(&manifest::any_kind("kafka.strimzi.io", "KafkaConnect", "kafkaconnects")).await?;

    let mut files = Vec::new();
    let mut dirs = vec![stage.root.join("examples")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).with_context(|| dir.display().to_string())? {
            let path = entry?.path();
            match path.extension().and_then(|extension| extension.to_str()) {
                _ if path.ends_with("compose") => {}
                _ if path.is_dir() => dirs.push(path),
                Some("yaml" | "yml") => files.push(path),
                _ => {}
            }
        }
    }
    ensure!(!files.is_empty(), "there are no examples");
    files.sort();
    // Namespaces that the examples refer to are created temporarily.
    let mut created = Vec::new();
    for file in &files {
        for name in namespaces(file)? {
            if stage.api.find("namespace", "", &name).await?.is_none() {
                stage.namespace(&name).await?;
                created.push(name);
            }
        }
        let shown = file.display().to_string();
        stage.kubectl(&["apply", "--dry-run=server", "-n", &namespace_of(file)?, "-f", &shown]).await?;
    }
    for name in created {
        stage.kubectl(&["delete", "namespace", &name, "--wait=false"]).await?;
    }
    figures.add(format!("{} examples pass --dry-run=server", files.len()));
    Ok(())
}

/// Checks that the API server accepts the charts' objects for values that no other scenario sets.
async fn charts(stage: &Stage, figures: &Figures) -> Result<()> {
    // Minimal CRDs of the Prometheus operator.
    for (kind, plural) in [("ServiceMonitor", "servicemonitors"), ("PrometheusRule", "prometheusrules")] {
        stage.apply(&manifest::any_kind("monitoring.coreos.com", kind, plural)).await?;
    }
    let secrets = json!([{"name": "registry"}]);
    let digest = format!("sha256:{}", "0".repeat(64));
    let renderings = [
        (
            "chronik-operator",
            json!({"watchNamespaces": [NAMESPACE], "replicaCount": 2, "imagePullSecrets": secrets,
                "image": {"digest": digest}, "brokerImage": {"digest": digest}}),
        ),
        (
            "chronik-operator",
            json!({"commonLabels": {"team": "kafka"}, "metrics": {"serviceMonitor": {"enabled": true},
                "prometheusRule": {"enabled": true}, "dashboard": {"enabled": true}}}),
        ),
        (
            "chronik-operator",
            json!({"seccompInstaller": {"enabled": true, "createNamespace": false, "namespace": "default",
                "imagePullSecrets": secrets}}),
        ),
        (
            "chronik-operator",
            json!({"serviceAccount": {"create": false, "name": "default"}, "rbac": {"create": false},
                "crds": {"install": false}, "priorityClassName": "123"}),
        ),
        (
            "chronik-cluster",
            json!({"name": "true", "pool": {"name": "on", "priorityClassName": "123", "nodeSelector": {"disk": "nvme"}},
                "storage": {"storageClassName": "123", "walVolume": {"enabled": true}}, "imagePullSecrets": secrets,
                "image": {"repository": "r", "digest": digest},
                "io": {"seccompProfile": {"type": "Localhost", "localhostProfile": "chronik/io-uring.json"}}}),
        ),
        (
            "chronik-cluster",
            json!({"restart": {"requestedAt": "2026-01-01T00:00:00Z"}, "config": {"num.partitions": 3, "log.retention.bytes": 10_000_000_000_i64, "auto.create.topics.enable": false},
                "walProfiles": {"bulk": {"policy": "hybrid"}}, "defaultWalProfile": "bulk",
                "networkPolicy": {"metricsFrom": {"team": "kafka"}},
                "users": {"bare": {}, "shop": {"authentication": {"type": "tls"}, "quotas": {"producerByteRate": 10_000_000_000_i64},
                    "acls": [{"resource": {"type": "topic", "name": "*"}, "operations": ["Read"]}]}},
                "topics": {"orders": {"partitions": 3, "config": {"segment.bytes": "2097152"}}},
                "listeners": [{"name": "internal", "port": 9092, "type": "internal"},
                    {"name": "outside", "port": 9094, "type": "nodeport"}]}),
        ),
    ];
    let file = stage.out.join("values.json");
    let mut objects = 0;
    for (chart, values) in renderings {
        std::fs::write(&file, values.to_string())?;
        let path = stage.root.join("charts").join(chart).display().to_string();
        let args = ["template", "shown", &path, "-n", NAMESPACE, "-f", &file.display().to_string()];
        let rendered = stage.helm(&args).await?;
        objects += rendered.lines().filter(|line| line.starts_with("kind: ")).count();
        stage.validate(&rendered).await.with_context(|| format!("{chart} with {values}"))?;
    }
    figures.add(format!("{objects} objects from the charts, with six sets of values, pass --dry-run=server"));
    Ok(())
}

/// The namespaces that a manifest refers to.
fn namespaces(file: &PathBuf) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    let named = text.lines().filter_map(|line| line.trim().strip_prefix("namespace: "));
    let mut names: Vec<String> = named.map(|name| name.trim().trim_matches('"').to_owned()).collect();
    names.sort();
    names.dedup();
    Ok(names)
}

/// The value for `kubectl -n`: it must match the namespace in the manifest, if there is one.
fn namespace_of(file: &PathBuf) -> Result<String> {
    Ok(namespaces(file)?.into_iter().next().unwrap_or_else(|| NAMESPACE.to_owned()))
}

/// Checks that the namespaces of all pods so far enforce `restricted`.
async fn restricted(stage: &Stage, figures: &Figures) -> Result<()> {
    for name in [SYSTEM, NAMESPACE] {
        let namespace = stage.api.get("namespace", "", name).await?;
        let enforced = &namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"];
        ensure!(enforced == "restricted", "{name} enforces {enforced}");
        ensure!(!stage.api.list("pod", name, None).await?.is_empty(), "{name} has no pods");
    }
    figures.add("operator, brokers and clients run where `restricted` is enforced");
    Ok(())
}

/// Checks that the programs export every metric that charts and dashboards use, with `cargo xtask charts --check`.
async fn metrics(stage: &Stage, operator: &Value, figures: &Figures) -> Result<()> {
    // Some metrics only exist after records or errors were counted.
    let cluster = stage.api.get("chronikcluster", NAMESPACE, CLUSTER).await?;
    let outside = stage.bootstrap(&cluster, "outside")?;
    chronik_failover::client::smoke::produce_consume(&outside, "measured", 100, s(10)).await?;
    ensure!(
        kafka::setting(&outside, "nowhere", "segment.bytes").await.is_err(),
        "a topic that was never created exists"
    );
    let broker = stage.broker_metrics(NAMESPACE, CLUSTER).await?;
    let operator = fetch_metrics(&format!("{}:8080", text(operator, "/status/podIP"))).await?;
    ensure!(operator.sum("chronik_operator_leader", &[]) == 1.0, "the only operator is not the leader");
    let files = [("live-broker", &broker), ("live-operator", &operator)];
    for (name, metrics) in files {
        std::fs::write(stage.out.join(name), &metrics.text)?;
    }
    let Some(xtask) = std::env::var_os("CHRONIK_XTASK") else {
        figures.add("metric names: not checked, because this was not started by `cargo xtask e2e`");
        return Ok(());
    };
    let mut check = Command::new(xtask);
    check.current_dir(&stage.root).args(["charts", "--check"]);
    for (name, _) in files {
        check.arg(format!("--{name}")).arg(stage.out.join(name));
    }
    tokio::task::block_in_place(|| output(&mut check)).context("metric names")?;
    figures.add("the programs export all metrics that charts and documents refer to");
    Ok(())
}
