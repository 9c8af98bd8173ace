//! Functions for the scenarios: kubectl and helm, as a user would run them; reading from the Kubernetes API; load;
//! waiting.

pub mod api;
pub mod cluster;
pub mod kafka;
pub mod load;
pub mod manifest;
pub mod nodes;
pub mod provisioner;
pub mod wait;

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::{Api, Condition, condition, text};
use chronik_rig::metrics::Metrics;
use chronik_rig::process::tail;
use nodes::NodeWatch;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use wait::{s, until};

use crate::kubernetes::Kubernetes;
use chronik_failover::http::{fetch_metrics, http_get};

/// The image with `chronik-e2e-client`.
pub const CLIENT_IMAGE: &str = "localhost/chronik-e2e:dev";
/// The operator's default broker image.
pub const BROKER_IMAGE: &str = "localhost/chronik-broker:dev";
/// The image of the operator.
pub const OPERATOR_IMAGE: &str = "localhost/chronik-operator:dev";
/// The operator's namespace.
pub const SYSTEM: &str = "chronik-system";
/// The operator's Helm release.
pub const OPERATOR: &str = "chronik-operator";
/// The CRDs that its chart installs.
pub const CRDS: [&str; 4] = [
    "chroniklinks.chronik.io",
    "chronikusers.chronik.io",
    "chroniktopics.chronik.io",
    "chronikclusters.chronik.io",
];
/// Prefix of the directories with diagnostics of a failure.
pub const FAILED: &str = "failed-";
/// Time limit for kubectl and helm.
const COMMAND_TIMEOUT: Duration = s(180);

/// Access to the Kubernetes cluster and to everything else that scenarios need.
pub struct Stage {
    pub kubernetes: Kubernetes,
    pub api: Api,
    pub nodes: NodeWatch,
    /// Root directory of the repository.
    pub root: PathBuf,
    /// Directory for ledgers and for diagnostics after a failure.
    pub out: PathBuf,
    /// Directory with `charts` and `images` of two older versions, in `previous` and `below-floor`, and the current release in `dist`.
    pub old: PathBuf,
    /// Path of `chronik-e2e-client`, for load from outside Kubernetes.
    pub client: PathBuf,
    /// Whether to run the long version of the scenarios.
    pub full: bool,
    volumes: AtomicU32,
    cleared: Mutex<Vec<String>>,
}

impl Stage {
    /// Connects to the running Kubernetes cluster. Must run in the network namespace of its control plane.
    pub async fn open(
        root: PathBuf,
        out: PathBuf,
        old: PathBuf,
        client: PathBuf,
        full: bool,
    ) -> Result<Stage> {
        std::fs::create_dir_all(&out).with_context(|| out.display().to_string())?;
        let (kubernetes, api) = (Kubernetes::open()?, Api::connect().await?);
        let nodes = NodeWatch::start(api.clone());
        Ok(Stage {
            kubernetes,
            api,
            nodes,
            root,
            out,
            old,
            client,
            full,
            volumes: AtomicU32::new(0),
            cleared: Mutex::default(),
        })
    }

    /// Runs kubectl.
    pub async fn kubectl(&self, args: &[&str]) -> Result<String> {
        output_of("kubectl", args, run("kubectl", args, None).await?)
    }

    /// Runs kubectl with this on its standard input.
    pub async fn kubectl_with_input(&self, args: &[&str], input: String) -> Result<String> {
        output_of("kubectl", args, run("kubectl", args, Some(input)).await?)
    }

    /// Makes `kubectl chronik` available.
    pub fn ensure_plugin(&self) -> Result<()> {
        let plugin = self.kubernetes.bin().join("kubectl-chronik");
        if !plugin.is_symlink() {
            std::os::unix::fs::symlink(std::env::current_exe()?.with_file_name("chronik-operator"), plugin)?;
        }
        Ok(())
    }

    /// One value of a Secret.
    pub async fn secret(&self, namespace: &str, name: &str, key: &str) -> Result<String> {
        decode_base64(text(&self.api.get("secret", namespace, name).await?, &format!("/data/{key}")))
    }

    /// Runs helm.
    pub async fn helm(&self, args: &[&str]) -> Result<String> {
        output_of("helm", args, run("helm", args, None).await?)
    }

    /// `kubectl apply`.
    pub async fn apply(&self, manifest: &Value) -> Result<()> {
        self.kubectl_with_input(&["apply", "-f", "-"], manifest.to_string()).await.map(drop)
    }

    /// `kubectl apply` of a manifest that must be rejected, with an error that contains `why`.
    pub async fn apply_rejected(&self, manifest: &Value, why: &str) -> Result<()> {
        self.rejected(&["apply"], manifest, why).await
    }

    /// The same for another command of kubectl that takes a manifest.
    pub async fn rejected(&self, command: &[&str], manifest: &Value, why: &str) -> Result<()> {
        let output = run("kubectl", &[command, &["-f", "-"]].concat(), Some(manifest.to_string())).await?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success(), "was accepted: {manifest}");
        ensure!(error.contains(why), "rejected, but not because of {why:?}: {error}");
        Ok(())
    }

    /// Fails unless the API server would accept these manifests, given as YAML.
    pub async fn validate(&self, manifests: &str) -> Result<()> {
        let args = ["apply", "--server-side", "--force-conflicts", "--dry-run=server", "-f", "-"];
        output_of("kubectl", &args, run("kubectl", &args, Some(manifests.to_owned())).await?).map(drop)
    }

    /// Deletes an object and waits until it no longer exists.
    pub async fn delete(&self, namespace: &str, kind: &str, name: &str, limit: Duration) -> Result<()> {
        self.kubectl(&["-n", namespace, "delete", kind, name, "--wait=false", "--ignore-not-found"]).await?;
        self.wait_deleted(namespace, kind, name, limit).await
    }

    /// Waits until an object no longer exists.
    pub async fn wait_deleted(&self, namespace: &str, kind: &str, name: &str, limit: Duration) -> Result<()> {
        until(format!("{kind} {namespace}/{name} deleted"), limit, || async {
            let found = self.api.find(kind, namespace, name).await?;
            let Some(found) = found else { return Ok(()) };
            bail!("still exists, with finalizers {}", found["metadata"]["finalizers"])
        })
        .await
    }

    /// Creates a namespace that enforces the pod security standard `restricted`.
    pub async fn namespace(&self, name: &str) -> Result<()> {
        self.apply(&manifest::namespace(name)).await
    }

    /// Creates a local volume with the StorageClass `local` on a node.
    pub async fn volume(&self, node: u32) -> Result<()> {
        self.volumes("local", &[node]).await
    }

    /// Creates a StorageClass, and a local volume on each of these nodes.
    pub async fn volumes(&self, class: &str, nodes: &[u32]) -> Result<()> {
        let mut items = vec![manifest::storage_class(class)];
        for node in nodes {
            let number = self.volumes.fetch_add(1, Ordering::Relaxed);
            // Unique even if scenarios run several times in the same Kubernetes cluster.
            let name = format!("volume-{}-{number}", std::process::id());
            items.push(manifest::local_volume(&name, class, *node, &self.kubernetes.volume(&name)?));
        }
        self.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items})).await
    }

    /// Installs the operator if necessary, on node 1, which no test kills.
    pub async fn ensure_operator(&self) -> Result<()> {
        if self.api.find("deployment", SYSTEM, OPERATOR).await?.is_none() {
            self.namespace(SYSTEM).await?;
            self.install_operator().await?;
        }
        self.wait_operator_ready(s(60)).await
    }

    /// `helm upgrade --install` of the operator's chart. The resync interval is shorter than the default, so that tests
    /// do not have to wait long.
    pub async fn install_operator(&self) -> Result<()> {
        self.install_operator_with(&[]).await
    }

    /// The same with further arguments.
    pub async fn install_operator_with(&self, more: &[&str]) -> Result<()> {
        self.install_operator_from(&self.root, more).await
    }

    /// The same with the chart below another directory.
    pub async fn install_operator_from(&self, root: &Path, more: &[&str]) -> Result<()> {
        let chart = root.join("charts/chronik-operator").display().to_string();
        let node = r"nodeSelector.kubernetes\.io/hostname=n1";
        let args = ["upgrade", "--install", OPERATOR, &chart, "-n", SYSTEM, "--wait"];
        let args = [args.as_slice(), &["--set", node, "--set", "resyncSeconds=10"], more].concat();
        self.helm(&args).await.map(|_| ())
    }

    /// Removes the operator and its CRDs, if they are installed.
    pub async fn uninstall_operator(&self) -> Result<()> {
        if self.api.find("deployment", SYSTEM, OPERATOR).await?.is_some() {
            self.delete_crds().await?;
            self.helm(&["uninstall", OPERATOR, "-n", SYSTEM, "--wait"]).await?;
        }
        Ok(())
    }

    /// Deletes the CRDs, with all clusters, topics and users.
    pub async fn delete_crds(&self) -> Result<()> {
        self.kubectl(
            &[["delete", "crd"].as_slice(), &CRDS, &["--wait=false", "--ignore-not-found"]].concat(),
        )
        .await?;
        for crd in CRDS {
            self.wait_deleted("", "crd", crd, s(90)).await?;
        }
        Ok(())
    }

    /// Waits until exactly one operator pod exists and is ready.
    pub async fn wait_operator_ready(&self, limit: Duration) -> Result<()> {
        until("the operator ready", limit, || async {
            let pods = self.operator_pods().await?;
            ensure!(pods.len() == 1, "{} pods", pods.len());
            ensure!(condition(&pods[0], "Ready").status == "True", "not ready");
            Ok(())
        })
        .await
    }

    /// The operator's pods.
    pub async fn operator_pods(&self) -> Result<Vec<Value>> {
        self.api.list("pod", SYSTEM, Some("app.kubernetes.io/name=chronik-operator")).await
    }

    /// Kills the operator's pod without a graceful shutdown. The Deployment creates a new one.
    pub async fn kill_operator(&self) -> Result<()> {
        for pod in self.operator_pods().await? {
            let name = text(&pod, "/metadata/name");
            // A killed process does not release its lease: the next one has to wait until it expires.
            for process in self.kubernetes.processes_of_pod(text(&pod, "/metadata/uid")) {
                chronik_failover::process::signal(process, rustix::process::Signal::KILL);
            }
            let delete = ["-n", SYSTEM, "delete", "pod", name, "--grace-period=0", "--force", "--wait=false"];
            self.kubectl(&delete).await?;
        }
        Ok(())
    }

    /// Waits until a cluster is ready for its latest spec, and returns it.
    pub async fn wait_ready(&self, namespace: &str, name: &str, limit: Duration) -> Result<Value> {
        let cluster = self.wait_condition(namespace, name, "Ready", "True", "Ready", limit).await?;
        let wanted: i64 =
            api::items(&cluster, "/spec/pools").iter().map(|pool| api::number(pool, "/replicas")).sum();
        let ready = text(&cluster, "/status/ready");
        ensure!(ready == format!("{wanted}/{wanted}"), "Ready with {ready} brokers, not {wanted}");
        Ok(cluster)
    }

    /// Waits until a condition of a cluster has this status and reason.
    pub async fn wait_condition(
        &self,
        namespace: &str,
        name: &str,
        kind: &str,
        status: &str,
        reason: &str,
        limit: Duration,
    ) -> Result<Value> {
        self.wait_condition_of("chronikcluster", namespace, name, (kind, status, reason), limit).await
    }

    /// Waits until a topic is ready for its latest spec.
    pub async fn wait_topic_ready(&self, namespace: &str, name: &str, limit: Duration) -> Result<Value> {
        self.wait_condition_of("chroniktopic", namespace, name, ("Ready", "True", "Synced"), limit).await
    }

    /// Waits until a topic is not ready for this reason.
    pub async fn wait_topic_not_ready(
        &self,
        namespace: &str,
        name: &str,
        reason: &str,
        limit: Duration,
    ) -> Result<Value> {
        self.wait_condition_of("chroniktopic", namespace, name, ("Ready", "False", reason), limit).await
    }

    /// Waits until a condition of an object has this status and reason for its latest spec.
    pub async fn wait_condition_of(
        &self,
        kind: &str,
        namespace: &str,
        name: &str,
        (wanted, status, reason): (&str, &str, &str),
        limit: Duration,
    ) -> Result<Value> {
        until(format!("{kind} {namespace}/{name}: {wanted} {status} {reason}"), limit, || async {
            let object = self.api.get(kind, namespace, name).await?;
            let generation = api::number(&object, "/metadata/generation");
            let observed = api::number(&object, "/status/observedGeneration");
            ensure!(observed == generation, "generation {generation}, observed {observed}");
            let is: Condition = condition(&object, wanted);
            ensure!(is.status == status && is.reason == reason, "{wanted} is {is}");
            Ok(object)
        })
        .await
    }

    /// The pod of a cluster's only broker.
    pub async fn broker_pod(&self, namespace: &str, cluster: &str) -> Result<Value> {
        self.api.get("pod", namespace, &format!("{cluster}-main-0")).await
    }

    /// The uid of the broker's pod and the restart count of its container. They only change if the broker restarts.
    pub async fn pod_instance(&self, namespace: &str, cluster: &str) -> Result<(String, i64)> {
        Ok(cluster::instance(&self.broker_pod(namespace, cluster).await?))
    }

    /// The current metrics of the broker.
    pub async fn broker_metrics(&self, namespace: &str, cluster: &str) -> Result<Metrics> {
        fetch_metrics(&self.admin_address(namespace, cluster).await?).await
    }

    /// Calls the broker's admin API with its token.
    pub async fn broker_admin(&self, namespace: &str, cluster: &str, path: &str) -> Result<Value> {
        let token = self.secret(namespace, &format!("{cluster}-admin-token"), "token").await?;
        let address = self.admin_address(namespace, cluster).await?;
        let body = http_get(&address, path, Some(token.trim())).await?;
        Ok(serde_json::from_str(&body)?)
    }

    async fn admin_address(&self, namespace: &str, cluster: &str) -> Result<String> {
        let pod = self.broker_pod(namespace, cluster).await?;
        let ip = text(&pod, "/status/podIP");
        ensure!(!ip.is_empty(), "the broker's pod has no address yet");
        Ok(format!("{ip}:9644"))
    }

    /// The bootstrap servers of a listener, from the status of the cluster.
    pub fn bootstrap(&self, cluster: &Value, listener: &str) -> Result<String> {
        let all = cluster.pointer("/status/listeners").and_then(Value::as_array);
        let of = all.into_iter().flatten().find(|of| text(of, "/name") == listener);
        let bootstrap = of.map(|of| text(of, "/bootstrap")).unwrap_or_default();
        ensure!(
            !bootstrap.is_empty(),
            "no bootstrap address of {listener} in {}",
            cluster["status"]["listeners"]
        );
        Ok(bootstrap.to_owned())
    }

    /// Deletes a namespace and everything in it. [`all_cleared`](Self::all_cleared) waits for the deletion at the end.
    pub async fn delete_namespace(&self, namespace: &str) -> Result<()> {
        self.kubectl(&["delete", "namespace", namespace, "--wait=false"]).await?;
        self.cleared.lock().unwrap_or_else(PoisonError::into_inner).push(namespace.to_owned());
        Ok(())
    }

    /// Waits until all namespaces that scenarios have deleted no longer exist.
    pub async fn all_cleared(&self) -> Result<()> {
        let cleared = self.cleared.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for namespace in cleared {
            self.wait_deleted("", "namespace", &namespace, s(60)).await?;
        }
        Ok(())
    }

    /// Saves diagnostics after a scenario has failed: objects, Events and logs.
    pub async fn diagnose(&self, scenario: &str) {
        let dir = self.out.join(format!("{FAILED}{scenario}"));
        let _ = std::fs::create_dir_all(&dir);
        let commands: [(&str, &[&str]); 7] = [
            ("objects", &["get", "nodes,pods,pvc,pv,statefulsets,services,chronik", "-A", "-o", "wide"]),
            ("clusters.yaml", &["get", "chronikclusters", "-A", "-o", "yaml"]),
            ("topics.yaml", &["get", "chroniktopics", "-A", "-o", "yaml"]),
            ("pods.yaml", &["get", "pods", "-A", "-o", "yaml"]),
            ("events", &["get", "events", "-A", "--sort-by=.lastTimestamp"]),
            ("operator.log", &["-n", SYSTEM, "logs", "deployment/chronik-operator", "--tail=400"]),
            (
                "operator-before.log",
                &["-n", SYSTEM, "logs", "deployment/chronik-operator", "-p", "--tail=200"],
            ),
        ];
        for (name, args) in commands {
            if let Ok(output) = run("kubectl", args, None).await {
                let _ = std::fs::write(dir.join(name), [output.stdout, output.stderr].concat());
            }
        }
        for pod in self.brokers().await {
            let (namespace, name) = (text(&pod, "/metadata/namespace"), text(&pod, "/metadata/name"));
            let args = ["-n", namespace, "logs", name, "--tail=300"];
            if let Ok(output) = run("kubectl", &args, None).await {
                let file = dir.join(format!("{namespace}-{name}.log"));
                let _ = std::fs::write(file, [output.stdout, output.stderr].concat());
            }
        }
        println!("   diagnostics: {}", dir.display());
    }

    /// Uncordons a node and removes its taints.
    pub async fn make_schedulable(&self, node: &str) -> Result<()> {
        let schedulable = r#"{"spec": {"unschedulable": null, "taints": null}}"#;
        self.kubectl(&["patch", "node", node, "-p", schedulable]).await?;
        Ok(())
    }

    /// Cleans up after a failure, so that the next scenario is not affected: starts killed nodes and deletes the
    /// scenario's volumes and namespaces.
    pub async fn recover(&self) -> Result<()> {
        for node in self.api.list("node", "", Some(&format!("!{}", nodes::FOREIGN))).await? {
            self.make_schedulable(text(&node, "/metadata/name")).await?;
        }
        let killed: Result<Vec<u32>> = self.nodes.killed().iter().map(|name| nodes::number(name)).collect();
        self.ensure_nodes(&killed?).await?;
        // A free volume would attract the next broker to its node.
        self.kubectl(&["delete", "pv", "--all", "--wait=false"]).await?;
        let cleared = self.cleared.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for namespace in self.api.list("namespace", "", None).await? {
            let name = text(&namespace, "/metadata/name");
            if name.starts_with("e2e-") && cleared.iter().all(|cleared| cleared != name) {
                self.delete_namespace(name).await?;
            }
        }
        Ok(())
    }

    async fn brokers(&self) -> Vec<Value> {
        let mut brokers = Vec::new();
        for namespace in self.api.list("namespace", "", None).await.unwrap_or_default() {
            let name = text(&namespace, "/metadata/name");
            let label = Some("app.kubernetes.io/component=broker");
            brokers.extend(self.api.list("pod", name, label).await.unwrap_or_default());
        }
        brokers
    }
}

async fn run(program: &str, args: &[&str], stdin: Option<String>) -> Result<Output> {
    let mut child = Command::new(program)
        .args(args)
        .stdin(if stdin.is_some() { Stdio::piped() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {program}"))?;
    if let (Some(text), Some(mut pipe)) = (stdin, child.stdin.take()) {
        pipe.write_all(text.as_bytes()).await?;
    }
    let limit = tokio::time::timeout(COMMAND_TIMEOUT, child.wait_with_output());
    limit.await.with_context(|| format!("{program} {}: timed out", args.join(" ")))?.map_err(Into::into)
}

/// The standard output of a successful command.
fn output_of(program: &str, args: &[&str], output: Output) -> Result<String> {
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    let printed = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    bail!("{program} {}: {}\n{}", args.join(" "), output.status, tail(&printed))
}

/// Decodes a value of a Secret.
fn decode_base64(text: &str) -> Result<String> {
    let mut bytes = Vec::new();
    let (mut bits, mut count) = (0u32, 0);
    for letter in text.bytes().filter(|letter| *letter != b'=') {
        let value = match letter {
            b'A'..=b'Z' => letter - b'A',
            b'a'..=b'z' => letter - b'a' + 26,
            b'0'..=b'9' => letter - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            other => bail!("{:?} is not a base64 character", other as char),
        };
        bits = (bits << 6) | u32::from(value);
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
        }
    }
    Ok(String::from_utf8(bytes)?)
}

/// The time since then, for tables.
pub fn took(since: Instant) -> String {
    format!("{:.1} s", since.elapsed().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_decoded() {
        assert_eq!(decode_base64("aGVsbG8=").unwrap(), "hello");
        assert_eq!(decode_base64("aGVsbG8h").unwrap(), "hello!");
        assert_eq!(decode_base64("").unwrap(), "");
        assert!(decode_base64("a b").is_err());
    }
}
