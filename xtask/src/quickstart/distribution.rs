//! The distributions of Kubernetes that run on a developer's machine, and how each imports an image.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use chronik_rig::system::on_path;
use serde_json::Value;

use crate::release::stdout_of;

/// With the name of the cluster or profile.
#[derive(Debug, PartialEq, Eq)]
pub enum Distribution {
    Kind(String),
    K3d(String),
    Minikube(String),
    K3s,
}

impl Distribution {
    /// Goes by the nodes, since anyone can name a context.
    pub fn of(context: &str, nodes: &[Value]) -> Result<Distribution> {
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        match detect(context, nodes, boot_id.trim()) {
            Some(distribution) => Ok(distribution),
            None => bail!(
                "the current context, {context}, is not kind, k3d, minikube, or k3s on this machine, so nothing \
                 was installed. Select another one with `kubectl config use-context`, or follow \
                 docs/kubernetes/install.md"
            ),
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Distribution::Kind(_) => "kind",
            Distribution::K3d(_) => "k3d",
            Distribution::Minikube(_) => "minikube",
            Distribution::K3s => "k3s",
        }
    }

    /// The path of the program that loads images. `sudo` may search fewer directories than `PATH` has.
    fn loader(&self) -> Result<PathBuf> {
        let name = self.name();
        let program = on_path(name).or_else(|| on_path(&format!("/usr/local/bin/{name}")));
        program.with_context(|| format!("this needs the program {name}, to load the images into the nodes"))
    }

    /// Fails if the images could not be loaded later.
    pub fn check_loader(&self) -> Result<()> {
        let loader = self.loader()?;
        if let Distribution::Kind(cluster) = self {
            // Docker Desktop's nodes are those of kind, too, but it hides their containers by default.
            let known = stdout_of(Command::new(loader).args(["get", "clusters"]))?;
            ensure!(
                known.lines().any(|line| line == cluster),
                "kind does not know the cluster {cluster}. In Docker Desktop, turn on \"Show system containers\""
            );
        }
        Ok(())
    }

    pub fn load_command(&self, archive: &Path) -> Result<Command> {
        let words = match self {
            Distribution::Kind(cluster) => vec!["load", "image-archive", "--name", cluster],
            // The default mode only logs a failure.
            Distribution::K3d(cluster) => vec!["image", "import", "--mode", "direct", "--cluster", cluster],
            Distribution::Minikube(profile) => vec!["image", "load", "--profile", profile],
            Distribution::K3s => vec!["ctr", "images", "import"],
        };

        let mut command = Command::new(self.loader()?);
        if *self == Distribution::K3s && !rustix::process::geteuid().is_root() {
            command = Command::new("sudo");
            command.arg(self.loader()?);
        }
        command.args(words).arg(archive);
        Ok(command)
    }
}

/// `boot_id`: that of this machine's kernel.
fn detect(context: &str, nodes: &[Value], boot_id: &str) -> Option<Distribution> {
    let node = nodes.first()?;
    let text = |pointer: &str| node.pointer(pointer).and_then(Value::as_str).unwrap_or_default();

    // kind://docker/CLUSTER/NODE
    if let Some(path) = text("/spec/providerID").strip_prefix("kind://") {
        return Some(Distribution::Kind(path.split('/').nth(1)?.to_owned()));
    }
    if let Some(profile) = node["metadata"]["labels"]["minikube.k8s.io/name"].as_str() {
        return Some(Distribution::Minikube(profile.to_owned()));
    }
    if !text("/status/nodeInfo/kubeletVersion").contains("+k3s") {
        return None;
    }
    if let Some(cluster) =
        context.strip_prefix("k3d-").filter(|_| text("/metadata/name").starts_with(context))
    {
        return Some(Distribution::K3d(cluster.to_owned()));
    }
    // k3s also runs in production.
    (nodes.len() == 1 && text("/status/nodeInfo/bootID") == boot_id).then_some(Distribution::K3s)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_cluster_on_this_machine_is_accepted() {
        let found = |context, nodes: &[Value]| detect(context, nodes, "here");
        let k3s = |name: &str, boot_id: &str| {
            let info = json!({"kubeletVersion": "v1.34.1+k3s1", "bootID": boot_id});
            json!({"metadata": {"name": name}, "status": {"nodeInfo": info}})
        };
        let kind = json!({"spec": {"providerID": "kind://docker/trial/trial-control-plane"}});
        let minikube = json!({"metadata": {"labels": {"minikube.k8s.io/name": "p1"}}});
        let cloud = json!({"spec": {"providerID": "aws:///us-east-1a/i-0abc"}});

        assert_eq!(found("renamed", &[kind]), Some(Distribution::Kind("trial".into())));
        assert_eq!(found("p1", &[minikube]), Some(Distribution::Minikube("p1".into())));
        assert_eq!(found("k3d-a", &[k3s("k3d-a-server-0", "vm")]), Some(Distribution::K3d("a".into())));
        assert_eq!(found("default", &[k3s("laptop", "here")]), Some(Distribution::K3s));

        assert_eq!(found("kind-production", &[cloud]), None);
        assert_eq!(found("default", &[k3s("server", "elsewhere")]), None);
        assert_eq!(found("default", &[k3s("laptop", "here"), k3s("agent", "elsewhere")]), None);
    }
}
