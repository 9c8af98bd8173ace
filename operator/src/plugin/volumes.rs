//! Whether the volumes of each broker are local to its node.

use std::collections::BTreeMap;

use anyhow::Result;
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use super::api::{ClusterHandle, explain};
use crate::cluster::names::{self, Names};
use crate::cluster::observed::nodes;

/// By broker: the kinds of its data volume and, if it has one, its WAL volume, such as `local,network`.
pub async fn kinds(found: &ClusterHandle) -> Result<BTreeMap<i32, String>> {
    let names = &Names::of(&found.cluster, "");
    let brokers = names::brokers(&found.cluster).into_iter().map(async |(id, pool)| {
        let kinds = try_join_all(names.claims(pool, id).iter().map(|claim| kind(found, claim))).await?;
        Ok((id, kinds.join(",")))
    });
    Ok(try_join_all(brokers).await.map_err(explain)?.into_iter().collect())
}

async fn kind(found: &ClusterHandle, claim: &str) -> kube::Result<&'static str> {
    let read = async {
        let claim = found.api::<PersistentVolumeClaim>().get_opt(claim).await?;
        let Some(name) = claim.as_ref().and_then(nodes::volume_name) else { return Ok(None) };
        found.cluster_wide::<PersistentVolume>().get_opt(name).await
    };
    match read.await {
        Ok(Some(volume)) if nodes::is_local(&volume) => Ok("local"),
        Ok(Some(_)) => Ok("network"),
        Ok(None) => Ok("-"),
        // The role `view` of a namespace does not include PersistentVolumes.
        Err(kube::Error::Api(status)) if status.is_forbidden() => Ok("?"),
        Err(e) => Err(e),
    }
}
