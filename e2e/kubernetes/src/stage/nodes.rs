//! Starts, kills and watches the nodes. If a node is not ready although no test has killed it, the run fails: its results would be caused
//! by the test machine and not by the broker.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Stage;
use super::api::{Api, condition, text};
use super::wait::{s, until};

/// How often the nodes are checked. A node is always not ready for longer than this.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The label of Node objects that no machine stands behind.
pub const FOREIGN: &str = "e2e.chronik.io/foreign";

impl Stage {
    /// Starts those of these nodes that do not run.
    pub fn start_nodes(&self, nodes: &[u32]) -> Result<()> {
        let running = self.kubernetes.nodes();
        let missing: Vec<u32> = nodes.iter().copied().filter(|node| !running.contains(node)).collect();
        missing.iter().for_each(|node| self.nodes.expect(&format!("n{node}")));
        tokio::task::block_in_place(|| self.kubernetes.start_nodes(&missing))
    }

    /// The same, and waits until all are ready.
    pub async fn ensure_nodes(&self, nodes: &[u32]) -> Result<()> {
        self.start_nodes(nodes)?;
        for name in nodes.iter().map(|node| format!("n{node}")) {
            until(format!("{name} ready"), s(120), || async {
                let node = self.api.get("node", "", &name).await?;
                ensure!(condition(&node, "Ready").status == "True", "not yet");
                ensure!(node["spec"]["taints"].is_null(), "it has the taints {}", node["spec"]["taints"]);
                Ok(())
            })
            .await?;
            self.nodes.settled(&name);
        }
        Ok(())
    }

    /// Kills a node with all its containers.
    pub fn kill_node(&self, node: u32) -> Result<()> {
        self.nodes.expect(&format!("n{node}"));
        tokio::task::block_in_place(|| self.kubernetes.kill_node(node))
    }

    pub async fn drain(&self, node: u32) -> Result<()> {
        self.kubectl(&["drain", &format!("n{node}"), "--ignore-daemonsets", "--force"]).await.map(drop)
    }

    /// Kills a node, and deletes its Node object.
    pub async fn delete_node(&self, node: u32) -> Result<()> {
        self.kill_node(node)?;
        self.delete("", "node", &format!("n{node}"), s(240)).await
    }

    /// Waits until Kubernetes tries to delete a pod of a dead node.
    pub async fn wait_evicted(&self, namespace: &str, pod: &str) -> Result<()> {
        until(format!("Kubernetes evicts {pod}"), s(60), || async {
            let pod = self.api.get("pod", namespace, pod).await?;
            ensure!(pod["metadata"]["deletionTimestamp"].is_string(), "not yet");
            Ok(())
        })
        .await
    }
}

/// The number of the node with this name.
pub fn number(name: &str) -> Result<u32> {
    name.trim_start_matches('n').parse().with_context(|| format!("{name:?} is not the name of a node"))
}

/// A background task that checks the nodes.
#[derive(Clone, Debug, Default)]
pub struct NodeWatch {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// Killed by a test, and not ready again yet.
    expected: BTreeSet<String>,
    surprises: Vec<String>,
}

impl NodeWatch {
    /// Watches until the program ends.
    pub fn start(api: Api) -> NodeWatch {
        let watch = NodeWatch::default();
        let task = watch.clone();
        tokio::spawn(async move {
            loop {
                if let Ok(nodes) = api.list("node", "", Some(&format!("!{FOREIGN}"))).await {
                    for node in &nodes {
                        let ready = condition(node, "Ready");
                        task.check(text(node, "/metadata/name"), ready.status == "True", &ready.to_string());
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        watch
    }

    /// Allows `node` to be not ready, until [`settled`](Self::settled) is called.
    pub fn expect(&self, node: &str) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).expected.insert(node.to_owned());
    }

    /// Ends the permission of [`expect`](Self::expect), because `node` is ready again.
    pub fn settled(&self, node: &str) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).expected.remove(node);
    }

    /// The nodes that a test has killed and not started again.
    pub fn killed(&self) -> Vec<String> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).expected.iter().cloned().collect()
    }

    /// Descriptions of nodes that were not ready although no test had killed them.
    pub fn surprises(&self) -> Vec<String> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).surprises.clone()
    }

    fn check(&self, node: &str, ready: bool, why: &str) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let what = format!("{node} was not ready: {why}");
        if !ready && !state.expected.contains(node) && !state.surprises.contains(&what) {
            println!("!! {what}");
            state.surprises.push(what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_that_no_test_has_killed_are_reported() {
        let watch = NodeWatch::default();
        watch.check("n1", true, "");
        watch.expect("n1");
        watch.check("n1", false, "killed");
        assert!(watch.surprises().is_empty());
        watch.settled("n1");
        watch.check("n1", false, "slow");
        watch.check("n1", false, "slow");
        assert_eq!(watch.surprises(), ["n1 was not ready: slow"]);
    }
}
