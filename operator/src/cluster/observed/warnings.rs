//! Kubernetes' last warning about a pod, claim or Service that a cluster waits for. Some causes, such as a volume that cannot
//! be mounted, are in no status, only in an Event.

use k8s_openapi::api::core::v1::{Event, Pod, Service};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::{Error, ResourceExt};

use super::facts::{Facts, PodFacts};
use super::{inventory, nodes};
use crate::cluster::interface::{Kubernetes, Query};
use crate::context::truncate;
use crate::crd::ChronikCluster;

/// Earlier warnings are often about what has only not been created yet.
const WAIT_MIN: SignedDuration = SignedDuration::from_mins(1);
/// Objects that wait together usually have the same reason.
const OBJECTS_MAX: usize = 8;

/// `None` while the cluster has not waited for long, and if the operator may not read Events.
pub async fn last(
    kubernetes: &impl Kubernetes,
    cluster: &ChronikCluster,
    facts: &Facts,
) -> Result<Option<String>, Error> {
    let since = cluster.status.as_ref().and_then(|status| status.waiting_since.as_ref());
    if since.is_none_or(|since| kubernetes.now().duration_since(since.0) < WAIT_MIN) {
        return Ok(None);
    }

    // A namespace may have the warnings of thousands of other objects.
    let mut events = Vec::new();
    for uid in waiting_objects(facts).into_iter().take(OBJECTS_MAX) {
        let of_object =
            Query { fields: Some(format!("type=Warning,involvedObject.uid={uid}")), ..Query::default() };
        let Some(page) = inventory::list::<Event>(kubernetes, of_object).await? else { return Ok(None) };
        events.extend(page.items);
    }
    Ok(last_of(&events, facts))
}

/// The UIDs of the pods, claims and Services that wait.
fn waiting_objects(facts: &Facts) -> Vec<String> {
    let pods =
        facts.pods.values().map(PodFacts::of).filter(|pod| pod.not_running.is_some() || pod.terminating);
    let claims = facts.claims.values().filter(|claim| nodes::volume_name(claim).is_none());
    let services = facts.services.values().filter(|service| lacks_load_balancer(service));
    pods.map(|pod| pod.uid)
        .chain(claims.filter_map(ResourceExt::uid))
        .chain(services.filter_map(ResourceExt::uid))
        .collect()
}

fn last_of(events: &[Event], facts: &Facts) -> Option<String> {
    let event =
        events.iter().filter(|event| is_current(event, facts)).max_by_key(|event| last_seen(event))?;
    let object = &event.involved_object;
    let [kind, name, reason, message] = [&object.kind, &object.name, &event.reason, &event.message]
        .map(|text| text.as_deref().unwrap_or_default());
    Some(format!("{kind} {name}: {reason}: {}", truncate(message.to_string(), 700)))
}

/// Whether a warning is about an object that still waits, and may be the reason for that.
fn is_current(event: &Event, facts: &Facts) -> bool {
    let uid = &event.involved_object.uid;
    let explains = |pod: &Pod| {
        let pod = PodFacts::of(pod);
        match event.reason.as_deref() {
            Some("FailedScheduling") => pod.node.is_none(),
            // The readiness probe fails during every start.
            Some("Unhealthy") => false,
            _ => pod.not_running.is_some() || pod.terminating,
        }
    };
    facts.pods.values().any(|pod| pod.uid() == *uid && explains(pod))
        || facts.claims.values().any(|claim| claim.uid() == *uid && nodes::volume_name(claim).is_none())
        || facts.services.values().any(|service| service.uid() == *uid && lacks_load_balancer(service))
}

fn lacks_load_balancer(service: &Service) -> bool {
    let addresses =
        service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"))
        && addresses.is_none_or(Vec::is_empty)
}

pub fn last_seen(event: &Event) -> Option<Timestamp> {
    let repeated = event.series.as_ref().and_then(|series| series.last_observed_time.as_ref());
    repeated.or(event.event_time.as_ref()).map(|at| at.0).or(event.last_timestamp.as_ref().map(|at| at.0))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::observed::facts::testing::{container, pod};

    #[test]
    fn only_a_warning_that_explains_the_wait_is_quoted() {
        let quoted = |state| {
            let pod = pod(container(state));
            let event = |uid: Option<String>, reason: &str, second: u32| {
                let object = json!({"kind": "Pod", "name": "demo-main-0", "uid": uid});
                let time = format!("2026-01-01T00:00:0{second}Z");
                let event = json!({"metadata": {}, "involvedObject": object, "reason": reason, "message": "why", "lastTimestamp": time});
                from_value::<Event>(event).unwrap()
            };
            let events = [
                event(pod.uid(), "FailedMount", 2),
                event(pod.uid(), "FailedCreatePodSandBox", 1),
                event(pod.uid(), "FailedScheduling", 3),
                event(pod.uid(), "Unhealthy", 4),
                event(Some("an earlier pod".into()), "FailedKillPod", 5),
            ];
            last_of(&events, &Facts { pods: [(pod.name_any(), pod)].into(), ..Facts::default() })
        };
        let creating = quoted(json!({"waiting": {"reason": "ContainerCreating"}}));
        assert_eq!(creating.as_deref(), Some("Pod demo-main-0: FailedMount: why"));
        assert_eq!(quoted(json!({"running": {}})), None);
    }
}
