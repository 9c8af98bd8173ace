//! `kubectl scale` cannot write into a list, so it writes `spec.replicas`. The number is moved from there into the pool: the spec
//! then has one number again, and the next `kubectl apply` or `helm upgrade` works as it does for a Deployment.

use kube::ResourceExt;
use kube::api::{Api, Patch};
use serde_json::{Value, json};

use crate::context::merge_params;
use crate::crd::ChronikCluster;

/// The JSON patch that moves `spec.replicas` into the pool. `None` if it is not set.
pub fn patch(cluster: &ChronikCluster) -> Option<Value> {
    let replicas = cluster.spec.replicas?;
    Some(json!([
        // A newer request must not be removed.
        {"op": "replace", "path": "/metadata/resourceVersion", "value": cluster.resource_version()},
        {"op": "add", "path": "/spec/pools/0/replicas", "value": replicas},
        {"op": "remove", "path": "/spec/replicas"},
    ]))
}

pub async fn carry_out(clusters: &Api<ChronikCluster>, name: &str, patch: &Value) -> Result<(), kube::Error> {
    let patch = Patch::<()>::Json(serde_json::from_value(patch.clone()).map_err(kube::Error::SerdeError)?);
    clusters.patch(name, &merge_params(), &patch).await.map(drop)
}
