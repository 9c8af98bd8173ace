//! One PodDisruptionBudget for the brokers of all pools.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::cluster::names::Names;
use crate::crd::ChronikCluster;

/// Which pods may be evicted now.
#[derive(Default)]
pub struct Evictions {
    /// Whether any one broker may be evicted.
    pub disruptable: bool,
    /// The pods of a node that may all be evicted, since one of its brokers is down already.
    pub released_pods: Vec<String>,
    /// Whether the budget also applies to pods that are not ready.
    pub protects_unready_pods: bool,
}

/// Allows the eviction of one broker while the brokers report that this is safe, and of none otherwise. Brokers that
/// are not ready may usually be evicted: they serve no clients, and their nodes can be drained.
///
/// A higher number would also apply to the brokers of other nodes. So the rest of a node is let go by leaving its pods out.
pub fn build(cluster: &ChronikCluster, names: &Names, evictions: &Evictions) -> Option<PodDisruptionBudget> {
    let unready = if evictions.protects_unready_pods { "IfHealthyBudget" } else { "AlwaysAllow" };
    let left_out = (!evictions.released_pods.is_empty()).then(|| LabelSelectorRequirement {
        key: "statefulset.kubernetes.io/pod-name".to_string(),
        operator: "NotIn".to_string(),
        values: Some(evictions.released_pods.clone()),
    });

    cluster.spec.disruption_budget.enabled.then(|| PodDisruptionBudget {
        metadata: names.metadata(names.brokers()),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(i32::from(evictions.disruptable))),
            selector: Some(LabelSelector {
                match_labels: Some(names.selector()),
                match_expressions: left_out.map(|rule| vec![rule]),
            }),
            unhealthy_pod_eviction_policy: Some(unready.to_string()),
            ..PodDisruptionBudgetSpec::default()
        }),
        ..PodDisruptionBudget::default()
    })
}
