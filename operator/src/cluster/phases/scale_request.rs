//! `kubectl scale` cannot write into a list, so it writes `spec.replicas`. The number is moved from there into the pool: the spec
//! then has one number again, and the next `kubectl apply` or `helm upgrade` works as it does for a Deployment.

use kube::ResourceExt;
use serde_json::json;

use crate::cluster::write::Write;
use crate::crd::ChronikCluster;

/// Moves `spec.replicas` into the pool. `None` if it is not set.
pub fn write(cluster: &ChronikCluster) -> Option<Write> {
    let replicas = cluster.spec.replicas?;
    Some(Write::PatchCluster(json!([
        // A newer request must not be removed.
        {"op": "replace", "path": "/metadata/resourceVersion", "value": cluster.resource_version()},
        {"op": "add", "path": "/spec/pools/0/replicas", "value": replicas},
        {"op": "remove", "path": "/spec/replicas"},
    ])))
}
