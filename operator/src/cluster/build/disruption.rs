//! One PodDisruptionBudget for the brokers of all pools.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::Input;

/// Allows the eviction of one broker while the brokers report that this is safe, and of none otherwise. Brokers that
/// are not ready may usually be evicted: they serve no clients, and their nodes can be drained.
///
/// A higher number would also apply to the brokers of other nodes. So the rest of a node is let go by leaving its pods out.
pub fn build(input: &Input<'_>) -> Option<PodDisruptionBudget> {
    let unready = if input.protects_unready_pods { "IfHealthyBudget" } else { "AlwaysAllow" };
    let left_out = (!input.released_pods.is_empty()).then(|| LabelSelectorRequirement {
        key: "statefulset.kubernetes.io/pod-name".to_string(),
        operator: "NotIn".to_string(),
        values: Some(input.released_pods.to_vec()),
    });

    input.cluster.spec.disruption_budget.enabled.then(|| PodDisruptionBudget {
        metadata: input.names.metadata(input.names.brokers()),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(i32::from(input.disruptable))),
            selector: Some(LabelSelector {
                match_labels: Some(input.names.selector()),
                match_expressions: left_out.map(|rule| vec![rule]),
            }),
            unhealthy_pod_eviction_policy: Some(unready.to_string()),
            ..PodDisruptionBudgetSpec::default()
        }),
        ..PodDisruptionBudget::default()
    })
}
