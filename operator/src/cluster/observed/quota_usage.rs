//! Which pods a ResourceQuota counts, and how much of each resource. Amounts are in thousandths.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceQuota, ScopedResourceSelectorRequirement};

use crate::cluster::quantity::millis;

/// How much of a resource a quota counts for an existing pod.
pub fn usage(pod: &Pod, resource: &str) -> i128 {
    estimate(pod, pod, resource)
}

/// How much it will count for a new pod, if that gets the containers and default amounts that admission gave to `admitted`.
pub fn estimate(pod: &Pod, admitted: &Pod, resource: &str) -> i128 {
    if matches!(resource, "pods" | "count/pods") {
        return 1000;
    }

    // The pod's own version of a container comes first, and so wins.
    let all: Vec<&Container> = containers(pod).chain(containers(admitted)).collect();
    let names: BTreeSet<&String> = all.iter().map(|container| &container.name).collect();
    let of_container = |name: &String| {
        let mut versions = all.iter().filter(|container| container.name == *name);
        versions.find_map(|container| amount(container, resource))
    };
    names.into_iter().filter_map(of_container).sum()
}

/// The containers that run all the time.
fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| {
        let sidecars = spec.init_containers.iter().flatten().filter(|one| one.restart_policy.is_some());
        spec.containers.iter().chain(sidecars)
    })
}

fn amount(container: &Container, resource: &str) -> Option<i128> {
    let resources = container.resources.as_ref()?;
    let limit = |name: &str| resources.limits.as_ref()?.get(name);
    let request = |name: &str| resources.requests.as_ref()?.get(name);
    if let Some(name) = resource.strip_prefix("limits.") {
        return millis(limit(name)?);
    }

    // A container without a request gets its limit as one.
    let name = resource.strip_prefix("requests.").unwrap_or(resource);
    millis(request(name).or_else(|| limit(name))?)
}

/// Whether a pod is within all scopes of a quota.
pub fn applies_to(quota: &ResourceQuota, pod: &Pod) -> bool {
    let Some(spec) = &quota.spec else { return true };
    let mut selectors =
        spec.scope_selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten());

    spec.scopes.iter().flatten().all(|scope| is_in_scope(pod, scope))
        && selectors.all(|selector| is_selected(pod, selector))
}

fn is_in_scope(pod: &Pod, scope: &str) -> bool {
    let is_best_effort = usage(pod, "cpu") == 0 && usage(pod, "memory") == 0;
    match scope {
        "BestEffort" => is_best_effort,
        "NotBestEffort" => !is_best_effort,
        "PriorityClass" => priority_class(pod).is_some(),
        // Brokers have no deadline, and the other scopes are for claims or for affinities across namespaces.
        _ => scope == "NotTerminating",
    }
}

fn is_selected(pod: &Pod, selector: &ScopedResourceSelectorRequirement) -> bool {
    let is_listed = selector.values.iter().flatten().any(|value| Some(value) == priority_class(pod));
    match selector.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "DoesNotExist" => !is_in_scope(pod, &selector.scope_name),
        _ => is_in_scope(pod, &selector.scope_name),
    }
}

fn priority_class(pod: &Pod) -> Option<&String> {
    pod.spec.as_ref()?.priority_class_name.as_ref()
}
