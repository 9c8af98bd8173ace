//! Clusters with a tier, for tests.

use serde_json::{Value, from_value, json};

use crate::cluster::build::tests::{objects_of, small};
use crate::cluster::names::DISK_UUID;
use crate::cluster::observed::facts::Facts;
use crate::crd::ChronikCluster;

/// One broker with a tier, and these fields in its spec.
pub fn tiered(fields: Value) -> ChronikCluster {
    let mut cluster = small();
    let mut spec = json!(cluster.spec);
    spec["tier"] = json!({"url": "s3://bucket/prefix", "secretName": "keys", "allTopics": true});
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    cluster.spec = from_value(spec).unwrap();
    cluster
}

/// The ConfigMap and the claim of a cluster whose broker has started.
pub fn running(cluster: &ChronikCluster) -> Facts {
    let claim = from_value(json!({"metadata": {"annotations": {DISK_UUID: "d"}}})).unwrap();
    Facts {
        config_map: Some(objects_of(cluster).config_map),
        claims: [("data-demo-main-0".to_string(), claim)].into(),
        ..Facts::default()
    }
}
