//! What the quickstart checks about the nodes: before the long build, and after it has loaded an image.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use chronik_rig::process::until;
use serde_json::{Value, json};

use super::Kubernetes;
use super::distribution::Distribution;
use crate::images;
use crate::release::stdout_of;

const BROKERS: u64 = 3;
/// What each broker of the example requests.
const BROKER_BYTES: u64 = 1 << 30;
/// For the operator and the pods of Kubernetes itself.
const OTHERS_BYTES: u64 = 256 << 20;
const START_LIMIT: Duration = Duration::from_secs(120);

pub fn before_build(kubernetes: &Kubernetes) -> Result<Distribution> {
    let context = kubernetes.context()?;
    let nodes = kubernetes.list("nodes").with_context(|| format!("cannot reach the context {context}"))?;
    let distribution = Distribution::of(&context, &nodes)?;
    check_nodes(&distribution, &nodes).with_context(|| format!("nothing was installed in {context}"))?;
    distribution.check_loader()?;

    let is_default = |class: &Value| {
        class["metadata"]["annotations"]["storageclass.kubernetes.io/is-default-class"] == "true"
    };
    ensure!(
        kubernetes.list("storageclasses")?.iter().any(is_default),
        "{context} has no default StorageClass, which the example needs: see docs/kubernetes/volumes.md"
    );
    Ok(distribution)
}

fn check_nodes(distribution: &Distribution, nodes: &[Value]) -> Result<()> {
    let own = images::architecture();
    let is_own = |node: &Value| node["status"]["nodeInfo"]["architecture"] == own;
    ensure!(nodes.iter().all(is_own), "its nodes cannot run programs for {own}");
    ensure!(
        nodes.len() == 1 || !matches!(distribution, Distribution::Minikube(_)),
        "minikube's volumes are writable only on its first node: use a profile with one node"
    );

    let brokers_that_fit = |node: &Value| {
        let bytes = node["status"]["allocatable"]["memory"].as_str().and_then(bytes_of);
        bytes.map_or(BROKERS, |bytes| bytes.saturating_sub(OTHERS_BYTES) / BROKER_BYTES)
    };
    ensure!(
        nodes.iter().map(brokers_that_fit).sum::<u64>() >= BROKERS,
        "its nodes lack the memory for three brokers of 1 GiB: they need about 4 GiB, as with `minikube start --memory 4g`"
    );
    Ok(())
}

/// A quantity of memory, as a kubelet writes it.
fn bytes_of(quantity: &str) -> Option<u64> {
    let units = [("Ki", 10), ("Mi", 20), ("Gi", 30), ("Ti", 40), ("", 0)];
    units
        .into_iter()
        .find_map(|(unit, shift)| Some(quantity.strip_suffix(unit)?.parse::<u64>().ok()? << shift))
}

/// Starts the image's program on each node. The programs that load images may fail with the exit status 0.
pub fn image_starts(kubernetes: &Kubernetes, image: &str) -> Result<()> {
    const POD: &str = "chronik-image-check";
    let kubectl = |args: &[&str]| stdout_of(kubernetes.command("kubectl").args(args));
    let delete = || kubectl(&["delete", "pod", POD, "--ignore-not-found", "--grace-period=1"]);

    for node in kubernetes.list("nodes")? {
        let node = node["metadata"]["name"].as_str().context("a node has no name")?;
        let placement = json!({ "spec": { "nodeName": node, "tolerations": [{ "operator": "Exists" }] } });
        delete()?;
        let overrides = format!("--overrides={placement}");
        kubectl(&[
            "run",
            POD,
            "--image",
            image,
            "--image-pull-policy=Never",
            "--restart=Never",
            &overrides,
            "--",
            "--version",
        ])?;

        let started = until("its pod ends", START_LIMIT, || {
            has_succeeded(&serde_json::from_str(&kubectl(&["get", "pod", POD, "-o", "json"])?)?)
        });
        if started.is_err() {
            eprint!("{}", kubectl(&["logs", POD]).unwrap_or_default());
        }
        delete()?;
        started.with_context(|| format!("{image} does not start on the node {node}"))?;
    }
    Ok(())
}

/// Fails if the pod never will.
fn has_succeeded(pod: &Value) -> Result<bool> {
    let status = &pod["status"];
    let state = &status["containerStatuses"][0]["state"];
    if state["waiting"]["reason"] == "ErrImageNeverPull" {
        bail!("the node does not have the image: see what the loading has printed above");
    }
    ensure!(status["phase"] != "Failed", "its pod has failed: {state}");
    Ok(status["phase"] == "Succeeded")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_cannot_run_the_example_are_refused() {
        let check = |distribution: &Distribution, memories: &[&str]| {
            let node = |memory| {
                let info = json!({ "architecture": images::architecture() });
                json!({ "status": { "nodeInfo": info, "allocatable": { "memory": memory } } })
            };
            check_nodes(distribution, &memories.iter().map(node).collect::<Vec<_>>())
                .map_err(|e| e.to_string())
        };
        let (kind, minikube) = (Distribution::Kind("a".into()), Distribution::Minikube("a".into()));
        assert_eq!(check(&minikube, &["3912740Ki"]), Ok(()));
        assert_eq!(check(&kind, &["2Gi", "2500Mi"]), Ok(()));
        assert!(check(&minikube, &["3072Mi"]).unwrap_err().contains("lack the memory"));
        assert!(check(&minikube, &["8Gi", "8Gi"]).unwrap_err().contains("with one node"));
    }
}
