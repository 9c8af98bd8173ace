//! Whether Kubernetes would create the next pod of a broker.
//!
//! A StatefulSet replaces a pod that is gone, but the API server may reject the new one: its PriorityClass does not
//! exist, a quota is used up, a policy forbids it. So the operator asks by a dry run: before it deletes a pod, before it
//! changes the template of a running one, and to find out why a pod is missing. A running pod is also kept if the
//! next one would lack a Secret or a ConfigMap.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ObjectMeta;
use kube::{Error, Resource, ResourceExt};

use super::facts::{Facts, PodFacts};
use super::{quotas, references};
use crate::cluster::interface::{Kubernetes, Object};
use crate::cluster::names;
use crate::cluster::names::Names;
use crate::crd::ChronikCluster;

/// Asks whether Kubernetes would create the pods of these StatefulSets, one for each pool. Returns the reasons for the
/// brokers for which it would not.
pub async fn refusals(
    kubernetes: &impl Kubernetes,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &Facts,
    sets: &[StatefulSet],
) -> Result<BTreeMap<i32, String>, Error> {
    let mut refused = BTreeMap::new();
    for (pool, set) in cluster.spec.pools.iter().zip(sets) {
        // Before the first StatefulSet exists, there is no pod to lose.
        let Some(live) = facts.stateful_sets.get(&set.name_any()) else { continue };
        let why_no_start = match set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()) {
            Some(next) => references::why_missing(kubernetes, names, next).await?,
            None => None,
        };

        for broker in names::broker_ids(pool) {
            let name = names.pod(&pool.name, broker);
            let next = pod(set, live, &name);
            let mut why = try_create(kubernetes, &next).await?;
            if let (Some(message), Some(current)) = (&why, facts.pods.get(&name))
                && quotas::is_exceeded(message)
            {
                why = quotas::why_no_room(kubernetes, message, current, &next).await?;
            }
            for claim in missing_claims(set, &name, facts) {
                if why.is_none() {
                    why = try_create(kubernetes, &claim).await?;
                }
            }
            // A pod that does not run has nothing to lose, and Kubernetes reports what it waits for.
            let is_running = facts.pods.get(&name).is_some_and(|pod| PodFacts::of(pod).not_running.is_none());
            refused.extend(why.or(why_no_start.clone().filter(|_| is_running)).map(|why| (broker, why)));
        }
    }
    Ok(refused)
}

/// The pod with this name that the StatefulSet controller would create from `set`, the wanted StatefulSet. `live` is the
/// one that exists in Kubernetes, and only provides the name and UID of the pod's owner.
fn pod(set: &StatefulSet, live: &StatefulSet, name: &str) -> Pod {
    let spec = set.spec.clone().unwrap_or_default();
    let template = spec.template.metadata.unwrap_or_default();
    let owner = OwnerReference {
        api_version: StatefulSet::api_version(&()).into_owned(),
        kind: StatefulSet::kind(&()).into_owned(),
        name: live.name_any(),
        uid: live.uid().unwrap_or_default(),
        controller: Some(true),
        // The controller sets this to true. An API server may allow that only to those who can update the finalizers of the
        // StatefulSet, which has no bearing on whether the controller's pod is accepted.
        block_owner_deletion: None,
    };

    // The controller adds a volume for each of the volumeClaimTemplates.
    let volume = |template: &PersistentVolumeClaim| {
        let claim_name = claim_name(template, name);
        Volume {
            name: template.name_any(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource { claim_name, read_only: None }),
            ..Volume::default()
        }
    };
    let pod = spec.template.spec.unwrap_or_default();
    let claims = spec.volume_claim_templates.iter().flatten().map(volume);
    let volumes: Vec<Volume> = pod.volumes.iter().flatten().cloned().chain(claims).collect();

    Pod {
        metadata: ObjectMeta {
            name: Some(name.to_string()),
            labels: template.labels,
            annotations: template.annotations,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            hostname: Some(name.to_string()),
            subdomain: spec.service_name,
            volumes: Some(volumes),
            ..pod
        }),
        status: None,
    }
}

fn claim_name(template: &PersistentVolumeClaim, pod: &str) -> String {
    format!("{}-{pod}", template.name_any())
}

/// The claims that the StatefulSet controller would create with a pod, because they do not exist.
fn missing_claims(set: &StatefulSet, pod: &str, facts: &Facts) -> Vec<PersistentVolumeClaim> {
    let templates = set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten());
    let missing = templates.filter(|template| !facts.claims.contains_key(&claim_name(template, pod)));
    let claim = |template: &PersistentVolumeClaim| {
        let mut claim = template.clone();
        claim.metadata.name = Some(claim_name(template, pod));
        claim
    };
    missing.map(claim).collect()
}

/// Creates an object by a dry run. Returns why that is refused, if it is.
async fn try_create(kubernetes: &impl Kubernetes, object: &impl Object) -> Result<Option<String>, Error> {
    match kubernetes.dry_run(object).await {
        Ok(()) => Ok(None),
        Err(Error::Api(status)) => match refusal(status.code, &status.message) {
            DryRun::Accepted => Ok(None),
            DryRun::Refused => Ok(Some(status.message.clone())),
            DryRun::Inconclusive => Err(Error::Api(status)),
        },
        Err(e) => Err(e),
    }
}

/// What an error in response to a dry run says about the object.
#[derive(Debug, PartialEq, Eq)]
enum DryRun {
    /// The object passes all checks that the API server can make in advance.
    Accepted,
    Refused,
    /// The API server could not answer.
    Inconclusive,
}

fn refusal(code: u16, message: &str) -> DryRun {
    // An installation with its own RBAC rules may not allow dry runs, and some admission webhooks do not support them.
    let cannot_ask =
        message.contains("cannot create resource") || message.contains("does not support dry run");
    match code {
        // The object that is to be replaced still exists. This is checked last.
        409 => DryRun::Accepted,
        400 | 403 | 422 if cannot_ask => DryRun::Accepted,
        // 500 is the response if an admission webhook fails.
        400 | 403 | 422 | 500 => DryRun::Refused,
        _ => DryRun::Inconclusive,
    }
}

/// What a user can do so that Kubernetes creates the pod.
pub fn next_step(why: &str) -> &'static str {
    if why.starts_with(references::NEEDS) {
        ""
    } else if why.contains("quota") {
        "; set resources of the pool so that it fits, or change the ResourceQuota"
    } else if why.contains("PriorityClass") {
        "; create the PriorityClass, or correct priorityClassName"
    } else if why.contains("security context constraint") {
        "; on OpenShift, set podTemplate.securityContext of the pool to {}"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::tests::{large, objects_of};

    #[test]
    fn the_pod_is_that_of_the_statefulset_controller() {
        let set = &objects_of(&large()).stateful_sets[0];
        let pod = pod(set, set, "demo-nvme-10");
        assert_eq!(pod.name_any(), "demo-nvme-10");
        assert_eq!(pod.labels()["chronik.io/cluster"], "demo");
        assert_eq!(pod.owner_references()[0].controller, Some(true));
        let spec = pod.spec.unwrap();
        assert_eq!(spec.subdomain.as_deref(), Some("demo-brokers"));
        // Every mounted volume exists.
        let volumes = spec.volumes.unwrap();
        for mount in spec.containers[0].volume_mounts.as_ref().unwrap() {
            assert!(volumes.iter().any(|volume| volume.name == mount.name), "{}", mount.name);
        }
        let claim = |name: &str| {
            let volume = volumes.iter().find(|volume| volume.name == name).unwrap();
            volume.persistent_volume_claim.as_ref().unwrap().claim_name.clone()
        };
        assert_eq!([claim("data"), claim("wal")], ["data-demo-nvme-10", "wal-demo-nvme-10"]);
    }

    #[test]
    fn only_an_answer_about_the_pod_counts() {
        let forbidden = |why: &str| refusal(403, &format!("pods \"demo-main-0\" is forbidden: {why}"));
        for why in [
            "no PriorityClass with name high was found",
            "failed quota: team: must specify limits.memory for: broker",
            "exceeded quota: team, requested: pods=1, used: pods=4, limited: pods=4",
            "violates PodSecurity \"restricted:latest\"",
        ] {
            assert_eq!(forbidden(why), DryRun::Refused, "{why}");
        }
        assert_eq!(refusal(500, "failed calling webhook \"policy\""), DryRun::Refused);
        // The pod itself exists, or the operator may not ask.
        assert_eq!(refusal(409, "pods \"demo-main-0\" already exists"), DryRun::Accepted);
        assert_eq!(forbidden("User \"op\" cannot create resource \"pods\""), DryRun::Accepted);
        let webhook = "admission webhook \"old\" does not support dry run";
        assert_eq!(refusal(400, webhook), DryRun::Accepted);
        assert_eq!(refusal(503, "try again"), DryRun::Inconclusive);
    }
}
