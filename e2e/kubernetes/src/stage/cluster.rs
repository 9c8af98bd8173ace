//! A ChronikCluster of any size: changing it, and waiting for the result.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::api::{condition, items, number, text};
use super::wait::{s, until};
use super::{BROKER_IMAGE, Stage, kafka, manifest, nodes};
use chronik_failover::process::signal;

/// Time limit for an operation on several brokers, on a busy machine.
pub const LIMIT: Duration = s(240);
const OTHER_IMAGE: &str = "localhost/chronik-broker:dev2";

/// The [`instance`] of each broker, by the name of its pod.
pub type Instances = BTreeMap<String, (String, i64)>;

/// The uid of a pod and the restart count of its container. They only change if the broker restarts.
pub fn instance(pod: &Value) -> (String, i64) {
    (text(pod, "/metadata/uid").to_owned(), number(pod, "/status/containerStatuses/0/restartCount"))
}

/// A change of the spec that restarts every broker once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Config,
    Image,
    Request,
}

impl Change {
    pub fn name(self) -> &'static str {
        match self {
            Change::Config => "configuration changed",
            Change::Image => "image changed",
            Change::Request => "restart requested",
        }
    }
}

/// A cluster with the listeners of [`manifest::listeners`].
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    pub stage: &'a Stage,
    pub namespace: &'static str,
    pub name: &'static str,
}

impl Cluster<'_> {
    /// `helm upgrade --install` of the cluster's chart below `root`.
    pub async fn install(&self, root: &Path, values: &Value) -> Result<()> {
        let file = self.stage.out.join(format!("{}-values.json", self.name));
        std::fs::write(&file, values.to_string())?;
        let [chart, file] =
            [root.join("charts/chronik-cluster"), file].map(|path| path.display().to_string());
        self.stage
            .helm(&["upgrade", "--install", self.name, &chart, "-n", self.namespace, "-f", &file])
            .await
            .map(drop)
    }

    /// Applies its manifest in a new namespace, with three nodes running.
    pub async fn create(&self, manifest: &Value) -> Result<()> {
        self.stage.ensure_operator().await?;
        self.stage.ensure_nodes(&[1, 2, 3]).await?;
        self.stage.namespace(self.namespace).await?;
        self.stage.apply(manifest).await
    }

    /// Runs kubectl in its namespace.
    pub async fn kubectl(&self, args: &[&str]) -> Result<String> {
        self.stage.kubectl(&[args, &["-n", self.namespace]].concat()).await
    }

    /// Waits until a command of kubectl prints all these texts.
    pub async fn prints(&self, command: &[&str], texts: &[&str]) -> Result<()> {
        until(format!("kubectl {} prints {texts:?}", command.join(" ")), LIMIT, || async {
            let printed = self.kubectl(command).await?;
            ensure!(texts.iter().all(|text| printed.contains(text)), "it prints\n{printed}");
            Ok(())
        })
        .await
    }

    /// The ChronikCluster.
    pub async fn object(&self) -> Result<Value> {
        self.stage.api.get("chronikcluster", self.namespace, self.name).await
    }

    /// Its objects of a kind.
    pub async fn list(&self, kind: &str) -> Result<Vec<Value>> {
        self.stage.api.list(kind, self.namespace, Some(&format!("chronik.io/cluster={}", self.name))).await
    }

    /// The current bootstrap servers of a listener.
    pub async fn bootstrap(&self, listener: &str) -> Result<String> {
        self.stage.bootstrap(&self.object().await?, listener)
    }

    pub async fn instances(&self) -> Result<Instances> {
        let pods = self.list("pod").await?;
        Ok(pods.iter().map(|pod| (text(pod, "/metadata/name").to_owned(), instance(pod))).collect())
    }

    /// Fails if one of these brokers has restarted.
    pub async fn still_runs(&self, before: &Instances) -> Result<()> {
        let now = self.instances().await?;
        for (pod, instance) in before {
            ensure!(
                now.get(pod) == Some(instance),
                "{pod} was restarted: {instance:?} became {:?}",
                now.get(pod)
            );
        }
        Ok(())
    }

    /// The directory of a claim's local volume.
    pub async fn directory(&self, claim: &str) -> Result<PathBuf> {
        let claim = self.stage.api.get("pvc", self.namespace, claim).await?;
        let volume = self.stage.api.get("pv", "", text(&claim, "/spec/volumeName")).await?;
        let path = text(&volume, "/spec/local/path");
        ensure!(!path.is_empty(), "not on a local volume: {}", volume["spec"]);
        Ok(path.into())
    }

    /// Merges these fields into the spec.
    pub async fn patch(&self, spec: Value) -> Result<()> {
        let patch = json!({"spec": spec}).to_string();
        self.kubectl(&["patch", "chronikcluster", self.name, "--type=merge", "-p", &patch]).await.map(drop)
    }

    /// Sets the replicas of the first pool.
    pub async fn scale(&self, replicas: u32) -> Result<()> {
        let mut pools = self.object().await?["spec"]["pools"].take();
        pools[0]["replicas"] = json!(replicas);
        self.patch(json!({"pools": pools})).await
    }

    pub async fn change(&self, change: Change) -> Result<()> {
        let object = self.object().await?;
        let spec = match change {
            Change::Config => {
                let idle = 600_000 + number(&object, "/metadata/generation");
                json!({"config": {"connections.max.idle.ms": idle.to_string()}})
            }
            Change::Image if text(&object, "/spec/image") == OTHER_IMAGE => json!({"image": BROKER_IMAGE}),
            Change::Image => {
                self.stage.kubernetes.tag_image(BROKER_IMAGE, OTHER_IMAGE)?;
                json!({"image": OTHER_IMAGE})
            }
            Change::Request => json!({"restart": manifest::restart()}),
        };
        self.patch(spec).await
    }

    /// Kills every process of a broker's container with SIGKILL.
    pub fn kill(&self, pod_uid: &str) -> Result<()> {
        let processes = self.stage.kubernetes.processes_of_pod(pod_uid);
        ensure!(!processes.is_empty(), "no process of the pod {pod_uid} found");
        processes.into_iter().for_each(|pid| signal(pid, Signal::KILL));
        Ok(())
    }

    /// The status of the broker that has this value in a field.
    pub async fn broker(&self, field: &str, value: &str) -> Result<Value> {
        Ok(self.brokers(field, value).await?.remove(0))
    }

    /// The status of all such brokers, as soon as there is one.
    pub async fn brokers(&self, field: &str, value: &str) -> Result<Vec<Value>> {
        until(format!("a broker with {field} {value}"), LIMIT, || async {
            let object = self.object().await?;
            let mut found = items(&object, "/status/brokers").to_vec();
            found.retain(|broker| broker[field] == value);
            ensure!(!found.is_empty(), "the brokers are {}", object["status"]["brokers"]);
            Ok(found)
        })
        .await
    }

    /// Fails unless the disruption budget prevents the eviction of this pod.
    pub async fn cannot_evict(&self, pod: &str) -> Result<()> {
        let path = format!("/api/v1/namespaces/{}/pods/{pod}/eviction", self.namespace);
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
        self.stage.rejected(&["create", "--raw", &path], &eviction, "disruption budget").await
    }

    /// The node dies without a word, and the disks of its brokers with it.
    pub async fn lose_node(&self, node: &str) -> Result<()> {
        let brokers = self.brokers("node", node).await?;
        self.stage.kubernetes.set_wire(nodes::number(node)?, "down")?;
        self.stage.kill_node(nodes::number(node)?)?;
        for broker in brokers {
            std::fs::remove_dir_all(self.directory(&format!("data-{}", text(&broker, "/pod"))).await?)?;
        }
        Ok(())
    }

    /// Waits until each of these pods has a successor, with the image of the spec. Returns the first successors.
    pub async fn wait_replaced(&self, before: &Instances) -> Result<Instances> {
        let successors = tokio::sync::Mutex::new(Instances::new());
        until("new pods", LIMIT, || async {
            let mut successors = successors.lock().await;
            for (pod, instance) in self.instances().await? {
                if before.get(&pod).is_some_and(|old| old.0 != instance.0) {
                    successors.entry(pod).or_insert(instance);
                }
            }
            ensure!(successors.len() == before.len(), "only {:?}", successors.keys());
            Ok(())
        })
        .await?;
        if let Some(image) = self.object().await?["spec"]["image"].as_str() {
            self.has_image(image).await?;
        }
        Ok(successors.into_inner())
    }

    /// Fails if a broker has another image.
    pub async fn has_image(&self, wanted: &str) -> Result<()> {
        for pod in self.list("pod").await? {
            let image = text(&pod, "/spec/containers/0/image");
            ensure!(image == wanted, "{} has the image {image}, not {wanted}", pod["metadata"]["name"]);
        }
        Ok(())
    }

    /// Waits until each of these brokers has restarted exactly once, and the cluster has settled.
    pub async fn wait_rolled(&self, before: &Instances) -> Result<()> {
        let successors = self.wait_replaced(before).await?;
        self.wait_settled().await?;
        self.still_runs(&successors).await
    }

    /// Waits until the status shows an operation of this type, whose `blockedBy` contains `cause`. Returns `blockedBy`.
    pub async fn wait_operation(&self, kind: &str, cause: &str) -> Result<String> {
        until(format!("operation {kind} {cause}"), LIMIT, || async {
            let operation = self.object().await?["status"]["operation"].take();
            let causes: Vec<&str> =
                items(&operation, "/blockedBy").iter().filter_map(Value::as_str).collect();
            let causes = causes.join("; ");
            ensure!(operation["type"] == kind && causes.contains(cause), "the operation is {operation}");
            Ok(causes)
        })
        .await
    }

    /// Waits until the cluster is Degraded for this reason, with these words. Returns the message.
    pub async fn wait_degraded(&self, reason: &str, words: &str) -> Result<String> {
        until(format!("Degraded with {reason}"), LIMIT, || async {
            let degraded = condition(&self.object().await?, "Degraded");
            ensure!(degraded.reason == reason && degraded.message.contains(words), "it is {degraded}");
            Ok(degraded.message)
        })
        .await
    }

    /// Waits until the operator has reconciled clusters so many more times, to show that it does not do something.
    pub async fn wait_reconciliations(&self, more: u32) -> Result<()> {
        let count = || async {
            let operator = self.stage.operator_pods().await?.into_iter().next().context("no operator")?;
            let metrics =
                chronik_failover::http::fetch_metrics(&format!("{}:8080", text(&operator, "/status/podIP")))
                    .await?;
            anyhow::Ok(metrics.sum("chronik_operator_reconciles_total", &[("kind", "cluster")]))
        };
        let wanted = count().await? + f64::from(more);
        until(format!("{more} reconciliations"), LIMIT, || async {
            let now = count().await?;
            ensure!(now >= wanted, "{} are missing", wanted - now);
            Ok(())
        })
        .await
    }

    /// The UIDs of the claims, and whether they are being deleted.
    pub async fn claims(&self) -> Result<Vec<Value>> {
        let all = self.list("pvc").await?;
        Ok(all
            .iter()
            .map(|claim| json!([claim["metadata"]["uid"], claim["metadata"]["deletionTimestamp"]]))
            .collect())
    }

    pub async fn keeps_claims(&self, before: &[Value]) -> Result<()> {
        let now = self.claims().await?;
        ensure!(now == before && now.len() >= 3, "the claims {before:?} became {now:?}");
        Ok(())
    }

    pub async fn wait_ready(&self) -> Result<Value> {
        self.stage.wait_ready(self.namespace, self.name, LIMIT).await
    }

    /// Waits until the cluster is Ready, and clients see the same: exactly its brokers, and all replicas in sync. The status
    /// alone may be that of an operator that was killed. Returns the brokers that have replicas.
    pub async fn wait_settled(&self) -> Result<BTreeSet<i32>> {
        until("the cluster settled", LIMIT, || async {
            let object = self.wait_ready().await?;
            ensure!(
                object["status"]["operation"].is_null(),
                "the operation is {}",
                object["status"]["operation"]
            );
            let degraded = condition(&object, "Degraded");
            ensure!(degraded.status == "False", "Degraded is {degraded}");
            let mut client = kafka::connect(&self.stage.bootstrap(&object, "outside")?).await?;
            let registered = client.members().await?.brokers;
            let is_complete = registered.len() == items(&object, "/status/brokers").len();
            ensure!(
                is_complete && registered.iter().all(|(_, fenced)| !fenced),
                "the brokers are {registered:?}"
            );
            let mut holders = BTreeSet::new();
            for topic in client.cluster(None).await?.topics {
                for partition in topic.partitions {
                    ensure!(partition.isr.len() == partition.replicas.len(), "{}: {partition:?}", topic.name);
                    holders.extend(partition.replicas);
                }
            }
            Ok(holders)
        })
        .await
    }

    /// Waits until the cluster has settled, and checks that exactly these brokers have replicas.
    pub async fn wait_settled_on(&self, brokers: impl IntoIterator<Item = i32>) -> Result<()> {
        let (holders, wanted) = (self.wait_settled().await?, BTreeSet::from_iter(brokers));
        ensure!(holders == wanted, "the replicas are on the brokers {holders:?}, not on {wanted:?}");
        Ok(())
    }

    /// Waits until the metadata quorum has this many voters, none of which lags, and returns their ids.
    pub async fn wait_voters(&self, count: usize) -> Result<Vec<i32>> {
        until(format!("{count} voters"), LIMIT, || async {
            let mut voters =
                kafka::connect(&self.bootstrap("outside").await?).await?.quorum().await?.replicas;
            voters.retain(|replica| replica.votes);
            ensure!(
                voters.len() == count && voters.iter().all(|voter| voter.lag == Some(0)),
                "they are {voters:?}"
            );
            Ok(voters.iter().map(|voter| voter.id).collect())
        })
        .await
    }

    /// Waits until nothing is left of a broker.
    pub async fn wait_removed(&self, pool: &str, id: i32) -> Result<()> {
        let pod = format!("{}-{pool}-{id}", self.name);
        for (kind, name) in
            [("pvc", format!("data-{pod}")), ("pod", pod), ("service", format!("{}-outside-{id}", self.name))]
        {
            self.stage.wait_deleted(self.namespace, kind, &name, LIMIT).await?;
        }
        Ok(())
    }
}
