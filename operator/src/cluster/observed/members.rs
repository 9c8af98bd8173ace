//! Which brokers run now. While a pool shrinks, they are more than the spec asks for: a broker keeps its pod and its
//! Services until its replicas have moved to other brokers.

use std::collections::{BTreeMap, BTreeSet};

use kube::ResourceExt;

use super::facts::{Facts, PodFacts};
use crate::cluster::names;
use crate::cluster::names::{CLUSTER_ID, DATA, DISK_UUID, Names, RETIRED};
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

#[derive(Clone, Debug, Default)]
pub struct Members {
    /// The brokers of the spec.
    pub wanted: BTreeSet<i32>,
    /// Brokers that have left their StatefulSet, but still have claims.
    pub retired: BTreeMap<i32, Pool>,
}

/// Sets `replicas` of each pool to the number that runs now. Everything else works with the result.
pub fn resolve(cluster: &mut ChronikCluster, names: &Names, facts: &Facts) -> Members {
    let mut members = Members { wanted: names::brokers(cluster).into_keys().collect(), ..Members::default() };
    let cluster_id = cluster.status.as_ref().and_then(|status| status.cluster_id.as_ref());
    for pool in &mut cluster.spec.pools {
        // The pool runs the ids below `end`, which is raised for brokers that have yet to leave, but none from the first
        // retired one on.
        let mut end = pool.first_broker_id.saturating_add(pool.replicas);
        let mut first_retired = i32::MAX;
        for (name, claim) in &facts.claims {
            let Some(pod) = name.strip_prefix(&format!("{DATA}-")) else { continue };
            let Some(id) = names.broker_of(pool, pod) else { continue };
            let annotations = claim.annotations();
            // The claim may be that of an earlier cluster with this name.
            let is_ours =
                cluster_id.is_some() && annotations.get(CLUSTER_ID).is_none_or(|of| Some(of) == cluster_id);
            let may_have_joined = facts.pods.get(pod).is_some_and(|pod| PodFacts::of(pod).placed);

            if is_ours && annotations.contains_key(RETIRED) {
                // If the spec wants this id again, the new broker has to wait for new volumes.
                first_retired = first_retired.min(id);
                members.retired.insert(id, pool.clone());
            } else if is_ours && (may_have_joined || annotations.contains_key(DISK_UUID)) {
                end = end.max(id.saturating_add(1));
            }
        }
        pool.replicas = end.min(first_retired) - pool.first_broker_id;
    }
    members
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::build::tests::small;

    fn running(replicas: i32, claims: &[(i32, &Value)]) -> i32 {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = replicas;
        cluster.status.get_or_insert_default().cluster_id = Some("id".into());
        let mut facts = Facts::default();
        for (id, annotations) in claims {
            let claim = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            facts.claims.insert(format!("data-demo-main-{id}"), claim);
        }
        let names = Names::of(&cluster, "cluster.local");
        resolve(&mut cluster, &names, &facts);
        cluster.spec.pools[0].replicas
    }

    #[test]
    fn a_broker_with_records_runs_until_it_is_retired() {
        let used = json!({CLUSTER_ID: "id", DISK_UUID: "d"});
        let retired = json!({CLUSTER_ID: "id", DISK_UUID: "d", RETIRED: "true"});
        assert_eq!(running(3, &[(3, &used), (4, &used)]), 5);
        assert_eq!(running(3, &[(3, &used), (4, &retired)]), 4);
        assert_eq!(running(6, &[(3, &used), (4, &retired)]), 4, "a retired disk is not used again");
        assert_eq!(running(3, &[(3, &json!({CLUSTER_ID: "id"}))]), 3, "it has never started");
        assert_eq!(running(3, &[(9, &json!({CLUSTER_ID: "earlier", DISK_UUID: "d"}))]), 3);
    }
}
