//! One PodDisruptionBudget for the brokers of all pools.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::Input;

/// Allows the eviction of one broker while the brokers report that this is safe, and of none otherwise. Brokers that
/// are not ready may always be evicted: they serve no clients, and their nodes can be drained.
pub fn build(input: &Input<'_>) -> Option<PodDisruptionBudget> {
    // Kubernetes cannot tell a pod whose broker is not ready from one whose sidecar is not.
    let unready = if input.has_unready_sidecar { "IfHealthyBudget" } else { "AlwaysAllow" };
    input.cluster.spec.disruption_budget.enabled.then(|| PodDisruptionBudget {
        metadata: input.names.metadata(input.names.brokers()),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(i32::from(input.disruptable))),
            selector: Some(LabelSelector {
                match_labels: Some(input.names.selector()),
                ..LabelSelector::default()
            }),
            unhealthy_pod_eviction_policy: Some(unready.to_string()),
            ..PodDisruptionBudgetSpec::default()
        }),
        ..PodDisruptionBudget::default()
    })
}
