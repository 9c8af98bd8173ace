//! Whether the next pod of a broker fits into the ResourceQuotas once the current one is gone.
//!
//! A dry run still counts the current pod, and its error names only the first quota that is exceeded. Quotas are the last
//! check of the API server, so the other quotas are all that this error can hide.

use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::{Error, ResourceExt};

use super::inventory;
use super::quota_usage::{applies_to, estimate, usage};
use crate::cluster::interface::{Kubernetes, Query};
use crate::cluster::quantity::millis;

const EXCEEDED: &str = "exceeded quota: ";

/// Whether this error of a dry run is about a full quota.
pub fn is_exceeded(message: &str) -> bool {
    message.contains(EXCEEDED)
}

/// Why `next` could not be created even without `current`. `message` is the error of its dry run.
pub async fn why_no_room(
    kubernetes: &impl Kubernetes,
    message: &str,
    current: &Pod,
    next: &Pod,
) -> Result<Option<String>, Error> {
    Ok(match inventory::list::<ResourceQuota>(kubernetes, Query::default()).await? {
        Some(quotas) => quotas.items.iter().find_map(|quota| why_exceeded(quota, message, current, next)),
        None => Some(format!(
            "{message}; the current pod may make room, but the operator is not allowed to list ResourceQuotas"
        )),
    })
}

fn why_exceeded(quota: &ResourceQuota, message: &str, current: &Pod, next: &Pod) -> Option<String> {
    let status = quota.status.as_ref().filter(|_| applies_to(quota, next))?;
    let current_makes_room = applies_to(quota, current);

    for (resource, limit) in status.hard.iter().flatten() {
        let Some(used) = status.used.as_ref().and_then(|used| used.get(resource)) else { continue };
        let (Some(used_millis), Some(limit_millis)) = (millis(used), millis(limit)) else { continue };

        // The server's own count is exact, but its error has only the resources that one quota lacks.
        let requested = requested_in(message, resource).unwrap_or_else(|| estimate(next, current, resource));
        let freed = if current_makes_room { usage(current, resource) } else { 0 };
        if requested > 0 && used_millis - freed + requested > limit_millis {
            let name = quota.name_any();
            return Some(format!(
                "{EXCEEDED}{name}, used: {resource}={}, limited: {resource}={}",
                used.0, limit.0
            ));
        }
    }
    None
}

/// The amount in thousandths that the API server has counted for the new pod, after all its changes to it:
/// `exceeded quota: NAME, requested: pods=1, used: pods=1, limited: pods=1`.
fn requested_in(message: &str, resource: &str) -> Option<i128> {
    let (requested, _) = message.split_once(", requested: ")?.1.split_once(", used: ")?;
    let amount = requested.split(',').find_map(|pair| pair.strip_prefix(resource)?.strip_prefix('='))?;
    millis(&Quantity(amount.to_string()))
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
