//! Runs `chronik quorum` on the volumes of a stopped broker, in a pod of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{DeleteParams, LogParams, PostParams};
use kube::runtime::wait::delete::delete_and_finalize;
use kube::{Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::api::{ClusterHandle, explain};
use super::output::print_to_stderr;
use crate::cluster::desired::settings::{DATA_DIR, wal_dir};
use crate::cluster::names::{CONTAINER, DATA, WAL};
use crate::crd::cluster::Pool;

const REPORTS_DIR: &str = "/etc/chronik/reports";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For a pod to get to its node and pull its image. The command itself has no limit: it reads the whole write-ahead log.
const START_LIMIT: Duration = Duration::from_secs(180);

/// The volumes of a broker.
pub struct Disk<'a> {
    pub found: &'a ClusterHandle,
    pub broker: i32,
    /// The name of the broker's own pod.
    pub pod: String,
    pub pool: &'a Pool,
    pub set: &'a StatefulSet,
}

/// The command's output: `Ok` if it has succeeded, otherwise `Err`.
pub type Printed = Result<String, String>;

impl Disk<'_> {
    /// Runs `chronik quorum COMMAND DISK REPORTS… OPTIONS…`, with the `reports` of other brokers.
    pub async fn run(
        &self,
        command: &str,
        reports: &BTreeMap<i32, String>,
        options: &[&str],
    ) -> Result<Printed> {
        let others = reports.iter().filter(|(id, _)| **id != self.broker);
        let others: Vec<(String, &String)> =
            others.map(|(id, report)| (format!("{}-{id}", self.name()), report)).collect();
        let files: Vec<&str> = others.iter().map(|(name, _)| name.as_str()).collect();

        let run = async {
            // One ConfigMap for each report, since a ConfigMap holds only 1 MiB.
            for (name, report) in &others {
                let map = json!({"metadata": self.metadata(name), "data": {name: report}});
                self.create::<ConfigMap>(map)
                    .await
                    .context("cannot create the ConfigMap with the report of another broker's disk")?;
            }
            self.create::<Pod>(self.manifest(command, &files, options)?).await?;
            self.output().await
        };
        let printed = run.await;

        // A pod that stays would keep the claims from being deleted.
        let mut removed = self.remove::<Pod>(&self.name()).await;
        for name in files {
            removed = removed.and(self.remove::<ConfigMap>(name).await);
        }
        if let Err(error) = removed {
            print_to_stderr(&format!(
                "Warning: cannot remove pod {} or its ConfigMaps: {error:#}",
                self.name()
            ));
        }
        printed
    }

    fn name(&self) -> String {
        format!("{}-recovery", self.pod)
    }

    /// The metadata lacks the cluster's labels: with them, Services and the operator would mistake the pod for a broker.
    fn metadata(&self, name: &str) -> Value {
        let owners = self.found.cluster.owner_ref(&()).into_iter().collect::<Vec<_>>();
        json!({"name": name, "ownerReferences": owners})
    }

    /// The pod that runs `chronik quorum COMMAND` once on the broker's volumes. It has the broker's node selector,
    /// tolerations, priority and security settings, so that it may use the same nodes and files. The affinity is not copied.
    ///
    /// `reports` names the ConfigMaps with the output of `chronik quorum inspect` for the other disks. Each has one key,
    /// which equals its name and becomes the name of the file.
    fn manifest(&self, command: &str, reports: &[&str], options: &[&str]) -> Result<Value> {
        let template = self.set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
        let template = template.context("the StatefulSet has no pod template")?;
        let broker = template.containers.iter().find(|container| container.name == CONTAINER);
        let broker = broker.context("the StatefulSet has no broker container")?;

        let on_disk =
            broker.volume_mounts.iter().flatten().filter(|mount| [DATA, WAL].contains(&&*mount.name));
        let (mut mounts, mut volumes): (Vec<Value>, Vec<Value>) = on_disk
            .map(|mount| {
                // This is how a StatefulSet names the claims of its pods.
                let claim = json!({"claimName": format!("{}-{}", mount.name, self.pod)});
                (json!(mount), json!({"name": mount.name, "persistentVolumeClaim": claim}))
            })
            .unzip();

        // The reports of the other disks become files in one directory.
        let sources: Vec<Value> = reports.iter().map(|name| json!({"configMap": {"name": name}})).collect();
        if !sources.is_empty() {
            mounts.push(json!({"name": "reports", "mountPath": REPORTS_DIR, "readOnly": true}));
            volumes.push(json!({"name": "reports", "projected": {"sources": sources}}));
        }

        let mut line: Vec<String> = ["chronik", "quorum", command, DATA_DIR].map(str::to_string).to_vec();
        line.extend(reports.iter().map(|name| format!("{REPORTS_DIR}/{name}")));
        line.push(format!("--wal-dir={}", wal_dir(self.pool)));
        line.extend(options.iter().map(ToString::to_string));

        Ok(json!({
            "metadata": self.metadata(&self.name()),
            "spec": {
                "restartPolicy": "Never",
                "serviceAccountName": template.service_account_name,
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "imagePullSecrets": template.image_pull_secrets,
                "nodeSelector": template.node_selector,
                "tolerations": template.tolerations,
                "priorityClassName": template.priority_class_name,
                "securityContext": template.security_context,
                "volumes": volumes,
                "containers": [{
                    "name": "recovery",
                    "image": broker.image,
                    "imagePullPolicy": broker.image_pull_policy,
                    "command": line,
                    "resources": broker.resources,
                    "securityContext": broker.security_context,
                    "volumeMounts": mounts,
                }],
            },
        }))
    }

    async fn output(&self) -> Result<Printed> {
        let pods = self.found.api::<Pod>();
        let name = self.name();
        let begun = tokio::time::Instant::now();
        loop {
            let status = pods.get(&name).await.map_err(explain)?.status.unwrap_or_default();
            match status.phase.as_deref() {
                Some(phase @ ("Succeeded" | "Failed")) => {
                    let text = pods.logs(&name, &LogParams::default()).await.map_err(explain)?;
                    return Ok(if phase == "Succeeded" { Ok(text) } else { Err(text.trim().to_string()) });
                }
                Some("Pending") if begun.elapsed() > START_LIMIT => {
                    let conditions = status.conditions.into_iter().flatten().filter_map(|one| one.message);
                    let containers = status.container_statuses.into_iter().flatten();
                    let waiting = containers.filter_map(|container| container.state?.waiting?.message);
                    let why = waiting
                        .chain(conditions)
                        .next()
                        .unwrap_or("a volume may not be mountable".to_string());
                    return Ok(Err(format!("pod {name} does not start: {why}")));
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Creates an object, replacing one that an interrupted run has left behind.
    async fn create<K: Namespaced>(&self, manifest: Value) -> Result<()> {
        let object: K = serde_json::from_value(manifest)?;
        self.remove::<K>(&object.name_any()).await?;
        self.found.api().create(&PostParams::default(), &object).await.map(drop).map_err(explain)
    }

    async fn remove<K: Namespaced>(&self, name: &str) -> Result<()> {
        let Some(found) = self.found.api::<K>().get_opt(name).await.map_err(explain)? else { return Ok(()) };
        let is_ours = found
            .owner_references()
            .iter()
            .any(|owner| Some(&owner.uid) == self.found.cluster.uid().as_ref());
        anyhow::ensure!(is_ours, "{} {name} exists, and does not belong to this cluster", K::kind(&()));
        Ok(delete_and_finalize(self.found.api::<K>(), name, &DeleteParams::default()).await?)
    }
}

trait Namespaced:
    Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>
    + Clone
    + std::fmt::Debug
    + Serialize
    + DeserializeOwned
    + Send
    + 'static
{
}

impl Namespaced for Pod {}
impl Namespaced for ConfigMap {}
