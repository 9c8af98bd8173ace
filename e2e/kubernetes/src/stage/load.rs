//! Load on a cluster, from outside Kubernetes (through a node port) or from a pod (through the bootstrap Service).

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::process::{Child, Command};

use super::Stage;
use super::api::text;
use super::manifest;
use super::wait::{s, until};
use chronik_failover::client::report::Report;

/// Maximum duration of a load, in case the test does not stop it.
const SECONDS_MAX: u64 = 3600;
/// Time limit for the remaining acknowledgements and for reading everything back.
const FINISH_TIMEOUT: Duration = s(180);

/// Parameters of a load.
#[derive(Clone, Debug)]
pub struct LoadSpec {
    pub bootstrap: String,
    pub topic: String,
    pub rate: u64,
    /// `all` or `1`.
    pub acks: &'static str,
    pub idempotent: bool,
}

impl LoadSpec {
    fn args(&self, until: &str, out: &str) -> Vec<String> {
        let (rate, seconds) = (self.rate.to_string(), SECONDS_MAX.to_string());
        #[rustfmt::skip]
        let args = [
            "load", "--bootstrap", &self.bootstrap, "--topic", &self.topic, "--rate", &rate, "--seconds", &seconds,
            "--acks", self.acks, "--until", until, "--out", out, "--verify",
        ];
        args.into_iter().chain(self.idempotent.then_some("--idempotent")).map(str::to_owned).collect()
    }
}

/// A running load from outside Kubernetes.
pub struct ExternalLoad {
    child: Child,
    until: PathBuf,
    /// The ledger file, to verify the records again later.
    pub ledger: PathBuf,
    log: PathBuf,
}

/// A running load from a pod.
pub struct PodLoad {
    namespace: String,
    name: String,
}

impl Stage {
    /// Starts a load from outside Kubernetes.
    pub async fn start_external_load(&self, name: &str, spec: &LoadSpec) -> Result<ExternalLoad> {
        self.start_external_load_as(name, spec, None).await
    }

    /// The same with a `client.properties`.
    pub async fn start_external_load_as(
        &self,
        name: &str,
        spec: &LoadSpec,
        properties: Option<&Path>,
    ) -> Result<ExternalLoad> {
        let [until, ledger, log] =
            ["stop", "ledger", "log"].map(|kind| self.out.join(format!("{name}.{kind}")));
        for file in [&until, &ledger] {
            let _ = std::fs::remove_file(file);
        }
        let stderr = std::fs::File::create(&log)?;
        let args = spec.args(&until.to_string_lossy(), &ledger.to_string_lossy());
        let child = Command::new(&self.client)
            .args(args)
            .envs(properties.map(|file| ("CHRONIK_COMMAND_CONFIG", file)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", self.client.display()))?;
        Ok(ExternalLoad { child, until, ledger, log })
    }

    /// Starts a load from a pod, and returns when the pod is running.
    pub async fn start_pod_load(&self, namespace: &str, name: &str, spec: &LoadSpec) -> Result<PodLoad> {
        let args = spec.args("/tmp/stop", "/tmp/ledger");
        self.apply(&manifest::client_pod(namespace, name, &args)).await?;
        let load = PodLoad { namespace: namespace.to_owned(), name: name.to_owned() };
        until(format!("pod {namespace}/{name} running"), s(60), || async {
            let pod = self.api.get("pod", namespace, name).await?;
            let phase = text(&pod, "/status/phase").to_owned();
            ensure!(phase != "Failed", "the client failed: {}", self.pod_log(namespace, name).await?);
            ensure!(phase == "Running", "phase {phase}");
            Ok(())
        })
        .await?;
        Ok(load)
    }

    /// Runs the client in a pod until it exits, and returns its output.
    pub async fn client_in_pod(&self, namespace: &str, name: &str, args: &[&str]) -> Result<String> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        self.run_pod(namespace, name, &manifest::client_pod(namespace, name, &args)).await
    }

    /// The same for any pod.
    pub async fn run_pod(&self, namespace: &str, name: &str, pod: &serde_json::Value) -> Result<String> {
        self.apply(pod).await?;
        let (phase, log) = self.wait_pod_finished(namespace, name, s(90)).await?;
        ensure!(phase == "Succeeded", "{namespace}/{name} {phase}: {log}");
        self.kubectl(&["-n", namespace, "delete", "pod", name, "--wait=false"]).await?;
        Ok(log)
    }

    async fn wait_pod_finished(
        &self,
        namespace: &str,
        name: &str,
        limit: Duration,
    ) -> Result<(String, String)> {
        let phase = until(format!("pod {namespace}/{name} finished"), limit, || async {
            let pod = self.api.get("pod", namespace, name).await?;
            let phase = text(&pod, "/status/phase").to_owned();
            ensure!(phase == "Succeeded" || phase == "Failed", "phase {phase}");
            Ok(phase)
        })
        .await?;
        Ok((phase, self.pod_log(namespace, name).await?))
    }

    async fn pod_log(&self, namespace: &str, name: &str) -> Result<String> {
        self.kubectl(&["-n", namespace, "logs", name]).await
    }

    /// Reads the records of a cluster back and compares them with a ledger.
    pub async fn verify(&self, bootstrap: &str, ledger: &Path) -> Result<Report> {
        let ledger = ledger.to_string_lossy();
        let output = Command::new(&self.client)
            .args(["verify", "--bootstrap", bootstrap, "--ledger", &ledger])
            .stdin(Stdio::null())
            .output()
            .await?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        report(&text).with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

impl ExternalLoad {
    /// Stops the load, waits until everything has been read back, and returns the report.
    pub async fn finish(self) -> Result<Report> {
        std::fs::write(&self.until, "")?;
        let output = tokio::time::timeout(FINISH_TIMEOUT, self.child.wait_with_output())
            .await
            .map_err(|_| anyhow!("the load has not finished within {} s", FINISH_TIMEOUT.as_secs()))??;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        report(&text).with_context(|| std::fs::read_to_string(&self.log).unwrap_or_default())
    }
}

impl PodLoad {
    /// Stops the load, waits until everything has been read back, and returns the report.
    pub async fn finish(self, stage: &Stage) -> Result<Report> {
        let (namespace, name) = (self.namespace.as_str(), self.name.as_str());
        let stop = ["-n", namespace, "exec", name, "--", "chronik-e2e-client", "stop", "/tmp/stop"];
        stage.kubectl(&stop).await?;
        let (_, log) = stage.wait_pod_finished(namespace, name, FINISH_TIMEOUT).await?;
        stage.kubectl(&["-n", namespace, "delete", "pod", name, "--wait=false"]).await?;
        report(&log)
    }
}

/// Parses the report: the last line of the client's output that is JSON.
fn report(text: &str) -> Result<Report> {
    match text.lines().rev().find(|line| line.starts_with('{')) {
        Some(line) => serde_json::from_str(line).with_context(|| line.to_owned()),
        None => bail!("the client printed no report: {text}"),
    }
}
