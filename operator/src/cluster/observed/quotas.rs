//! Whether the next pod of a broker fits into the ResourceQuotas once the current one is gone.
//!
//! A dry run still counts the current pod, and its error names only the first quota that is exceeded. Quotas are the last
//! check of the API server, so the other quotas are all that this error can hide.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceQuota};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::ListParams;
use kube::{Client, Error, ResourceExt};

use super::fetch;
use crate::cluster::names::Names;
use crate::cluster::quantity::millis;

const EXCEEDED: &str = "exceeded quota: ";

/// Whether this error of a dry run is about a full quota.
pub fn is_exceeded(message: &str) -> bool {
    message.contains(EXCEEDED)
}

/// Why `next` could not be created even without `current`. `message` is the error of its dry run.
pub async fn why_no_room(
    client: &Client,
    names: &Names,
    message: &str,
    current: &Pod,
    next: &Pod,
) -> Result<Option<String>, Error> {
    match fetch::api::<ResourceQuota>(client, names).list(&ListParams::default()).await {
        Ok(quotas) => Ok(quotas.iter().find_map(|quota| why_exceeded(quota, message, current, next))),
        Err(Error::Api(status)) if status.is_forbidden() => Ok(Some(format!(
            "{message}; the current pod may make room, but the operator is not allowed to list ResourceQuotas"
        ))),
        Err(e) => Err(e),
    }
}

fn why_exceeded(quota: &ResourceQuota, message: &str, current: &Pod, next: &Pod) -> Option<String> {
    let status = quota.status.as_ref().filter(|_| applies_to(quota, next))?;
    status.hard.iter().flatten().find_map(|(resource, limit)| {
        let requested = requested_in(message, resource).unwrap_or_else(|| estimate(next, current, resource));
        let freed = if applies_to(quota, current) { estimate(current, current, resource) } else { 0 };
        let used = status.used.as_ref()?.get(resource)?;
        (requested > 0 && millis(used)? - freed + requested > millis(limit)?).then(|| {
            let name = quota.name_any();
            format!("{EXCEEDED}{name}, used: {resource}={}, limited: {resource}={}", used.0, limit.0)
        })
    })
}

/// The amount in thousandths that the API server has counted for the new pod, after all its changes to it:
/// `exceeded quota: NAME, requested: pods=1, used: pods=1, limited: pods=1`.
fn requested_in(message: &str, resource: &str) -> Option<i128> {
    let (requested, _) = message.split_once(", requested: ")?.1.split_once(", used: ")?;
    let amount = requested.split(',').find_map(|pair| pair.strip_prefix(resource)?.strip_prefix('='))?;
    millis(&Quantity(amount.to_string()))
}

/// How much of a resource a quota counts for a pod, in thousandths. It is taken to get the containers and the default
/// amounts that admission has given to `admitted`.
fn estimate(pod: &Pod, admitted: &Pod, resource: &str) -> i128 {
    if matches!(resource, "pods" | "count/pods") {
        return 1000;
    }
    let names: BTreeSet<&String> = containers(pod).chain(containers(admitted)).map(|c| &c.name).collect();
    let of_container = |name: &String| {
        let mut versions = containers(pod).chain(containers(admitted)).filter(|c| c.name == *name);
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
    millis(match resource.strip_prefix("limits.") {
        Some(name) => limit(name)?,
        None => {
            let name = resource.strip_prefix("requests.").unwrap_or(resource);
            resources.requests.as_ref().and_then(|requests| requests.get(name)).or_else(|| limit(name))?
        }
    })
}

/// Whether a pod is within all scopes of a quota.
fn applies_to(quota: &ResourceQuota, pod: &Pod) -> bool {
    let Some(spec) = &quota.spec else { return true };
    let class = pod.spec.as_ref().and_then(|spec| spec.priority_class_name.as_ref());
    let is_best_effort = ["cpu", "memory"].iter().all(|resource| estimate(pod, pod, resource) == 0);
    let is_in = |scope: &str| match scope {
        "BestEffort" => is_best_effort,
        "NotBestEffort" => !is_best_effort,
        "PriorityClass" => class.is_some(),
        // Brokers have no deadline, and the other scopes are for claims or for affinities across namespaces.
        _ => scope == "NotTerminating",
    };

    let mut selectors =
        spec.scope_selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten());
    spec.scopes.iter().flatten().all(|scope| is_in(scope))
        && selectors.all(|selector| {
            let is_listed = selector.values.iter().flatten().any(|value| Some(value) == class);
            match selector.operator.as_str() {
                "In" => is_listed,
                "NotIn" => !is_listed,
                "DoesNotExist" => !is_in(&selector.scope_name),
                _ => is_in(&selector.scope_name),
            }
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    const FULL: &str = "exceeded quota: count, requested: pods=1, used: pods=3, limited: pods=3";

    fn pod(cpu: &str, more: Value) -> Pod {
        let mut spec = more;
        spec["containers"] = json!([{"name": "broker", "resources": {"requests": {"cpu": cpu}}}]);
        from_value(json!({"spec": spec})).unwrap()
    }

    fn quota(resource: &str, used: &str, hard: &str, spec: Value) -> ResourceQuota {
        let status = json!({"used": {resource: used}, "hard": {resource: hard}});
        from_value(json!({"metadata": {"name": "team"}, "spec": spec, "status": status})).unwrap()
    }

    #[test]
    fn a_quota_that_the_error_does_not_name_counts_too() {
        let current = pod("500m", json!({}));
        let why = |quota: &ResourceQuota, cpu| why_exceeded(quota, FULL, &current, &pod(cpu, json!({})));
        assert_eq!(why(&quota("pods", "3", "3", json!({})), "2"), None);
        assert!(why(&quota("pods", "4", "3", json!({})), "2").is_some());

        let processors = quota("requests.cpu", "3500m", "4", json!({}));
        assert_eq!(why(&processors, "1"), None);
        let exceeded = "exceeded quota: team, used: requests.cpu=3500m, limited: requests.cpu=4";
        assert_eq!(why(&processors, "2").as_deref(), Some(exceeded));
        assert_eq!(why(&quota("services", "9", "5", json!({})), "2"), None);
    }

    #[test]
    fn what_admission_adds_is_counted() {
        let proxy =
            json!({"name": "proxy", "restartPolicy": "Always", "resources": {"limits": {"cpu": "1"}}});
        let (current, full) =
            (pod("1", json!({"initContainers": [proxy]})), quota("cpu", "4", "4", json!({})));
        assert_eq!(why_exceeded(&full, FULL, &current, &pod("1", json!({}))), None);
        assert!(why_exceeded(&full, FULL, &current, &pod("1500m", json!({}))).is_some());
        let counted = "exceeded quota: team, requested: cpu=3, used: cpu=4, limited: cpu=4";
        assert!(why_exceeded(&full, counted, &current, &pod("1", json!({}))).is_some());
    }

    #[test]
    fn a_pod_makes_room_only_in_the_quotas_of_its_scope() {
        let selector = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["high"]});
        let full = quota("pods", "3", "3", json!({"scopeSelector": {"matchExpressions": [selector]}}));
        let [usual, high] = [json!({}), json!({"priorityClassName": "high"})].map(|spec| pod("1", spec));
        assert!(why_exceeded(&full, FULL, &usual, &high).is_some());
        assert_eq!(why_exceeded(&full, FULL, &high, &high), None);
        assert_eq!(why_exceeded(&full, FULL, &usual, &usual), None);
    }
}
