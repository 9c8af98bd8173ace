//! A stand-in for a provisioner of local volumes. Like Rancher's local-path, it only reads claims.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::api::text;
use super::{Stage, manifest, nodes};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Creates the volumes for the claims of one class and namespace.
pub struct Provisioner<'a> {
    stage: &'a Stage,
    namespace: &'a str,
    class: &'a str,
    is_paused: AtomicBool,
}

impl<'a> Provisioner<'a> {
    /// Creates the StorageClass.
    pub async fn new(stage: &'a Stage, namespace: &'a str, class: &'a str) -> Result<Provisioner<'a>> {
        stage.apply(&manifest::provisioned_class(class)).await?;
        Ok(Provisioner { stage, namespace, class, is_paused: AtomicBool::new(false) })
    }

    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Creates volumes as long as `work` runs.
    pub async fn during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let provision = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                if let Err(error) = self.create_volumes().await {
                    return error;
                }
            }
        };
        tokio::select! {
            result = work => result,
            error = provision => Err(error),
        }
    }

    async fn create_volumes(&self) -> Result<()> {
        for claim in self.stage.api.list("pvc", self.namespace, None).await? {
            let node = text(&claim, "/metadata/annotations/volume.kubernetes.io~1selected-node");
            let is_waiting =
                claim["spec"]["volumeName"].is_null() && claim["spec"]["storageClassName"] == self.class;
            if node.is_empty() || !is_waiting || self.is_paused.load(Ordering::Relaxed) {
                continue;
            }

            let uid = text(&claim, "/metadata/uid");
            let name = format!("pvc-{uid}");
            if self.stage.api.find("pv", "", &name).await?.is_none() {
                let path = self.stage.kubernetes.volume(&name)?;
                let mut volume = manifest::local_volume(&name, self.class, nodes::number(node)?, &path);
                volume["spec"]["claimRef"] =
                    json!({"namespace": self.namespace, "name": claim["metadata"]["name"], "uid": uid});
                self.stage.apply(&volume).await?;
            }
        }
        Ok(())
    }
}
