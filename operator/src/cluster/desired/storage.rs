//! Plans how volumes grow, and how a size that they have not reached is reverted.
//!
//! A PersistentVolumeClaim can be resized directly. The volumeClaimTemplates of a StatefulSet are immutable, so it is
//! deleted without its pods and claims, and recreated with the new size.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;

use crate::cluster::names;
use crate::cluster::names::{CLUSTER_LABEL, DATA, DISK_UUID, Names, RETIRED, WAL};
use crate::cluster::observed::facts::{Facts, NotRunning, PodFacts};
use crate::cluster::observed::successor::is_default;
use crate::cluster::observed::{marks, nodes};
use crate::cluster::quantity::millis;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{MinimumSize, Pool, Volume};

/// What to do so that the volumes have the wanted sizes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// PersistentVolumeClaims to resize.
    pub grow: Vec<Grow>,
    /// StatefulSets whose volumeClaimTemplates have another size, by name.
    pub recreate: BTreeMap<String, Recreate>,
    /// Claims that wait for a volume of another size, or on a node that their pod cannot use any more. They cannot be changed, so
    /// they are deleted, and the StatefulSet creates them again.
    pub replace: Vec<String>,
    /// Why some volumes cannot grow.
    pub refused: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Grow {
    pub claim: String,
    pub uid: String,
    pub size: Quantity,
}

/// The next step to recreate a StatefulSet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recreate {
    /// Wait until it no longer owns its claims.
    AwaitRelease,
    /// Delete it without its pods; the next reconciliation creates it again.
    Delete,
    /// Keep the old volumeClaimTemplates, because the claims cannot grow.
    Keep,
}

/// The volumes of a pool's brokers, with the names of their volumeClaimTemplates.
pub fn volumes(pool: &Pool) -> impl Iterator<Item = (&'static str, &Volume)> {
    let wal = pool.storage.wal_volume.as_ref().map(|volume| (WAL, volume));
    std::iter::once((DATA, &pool.storage.volume)).chain(wal)
}

/// Compares the claims and the volumeClaimTemplates of each pool with the sizes in the spec.
pub fn plan(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Plan {
    let mut plan = Plan::default();
    for pool in &cluster.spec.pools {
        plan_pool(&mut plan, names, facts, pool);
    }
    plan
}

/// Grows the claims that have a volume, and replaces those that still wait for one of another size.
fn plan_pool(plan: &mut Plan, names: &Names, facts: &Facts, pool: &Pool) {
    let mut can_grow = true;
    let mut replace = Vec::new();
    for id in names::broker_ids(pool) {
        for (template, volume) in volumes(pool) {
            let name = format!("{template}-{}", names.pod(&pool.name, id));
            let Some(claim) = facts.claims.get(&name) else { continue };
            if marks::is_unused(names, facts, pool, id, claim) {
                if has_lost_its_node(facts, claim) {
                    plan.replace.push(name);
                } else if request(claim).and_then(millis) != millis(&volume.size) {
                    replace.push(name);
                }
                continue;
            }

            match growth(facts, claim, volume) {
                Ok(None) => (),
                Ok(Some(grow)) => plan.grow.push(grow),
                Err(why) => {
                    can_grow = false;
                    plan.refused.push(why);
                }
            }
        }
    }

    let set_name = names.stateful_set(&pool.name);
    let Some(set) = facts.stateful_sets.get(&set_name) else { return };
    // Compare the values, not the text: Kubernetes stores 1024Gi as 1Ti.
    let has_other_size = volumes(pool)
        .any(|(template, volume)| template_size(set, template).and_then(millis) != millis(&volume.size));
    if has_other_size {
        let step = if can_grow { recreate(facts, set) } else { Recreate::Keep };
        plan.recreate.insert(set_name, step);
    } else {
        // Only once the templates have the new size would deleted claims be recreated with it.
        plan.replace.append(&mut replace);
    }
}

/// Whether a claim waits for a volume on a node that takes no pod any more. Not every provisioner gives that node up by itself.
fn has_lost_its_node(facts: &Facts, claim: &PersistentVolumeClaim) -> bool {
    nodes::selected_node(claim).is_some_and(|name| facts.nodes.get(name).is_none_or(nodes::is_shut_down))
}

/// How far the sizes of each pool can be lowered: to its smallest volume. Larger volumes stay as they are.
pub fn minimum_sizes(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Vec<MinimumSize> {
    let smallest = |pool: &Pool, template: &str| {
        let sizes = names::broker_ids(pool).map(|id| {
            let claim = facts.claims.get(&format!("{template}-{}", names.pod(&pool.name, id)))?;
            // A local volume is often larger than its claim.
            [request(claim)?, capacity(claim)?].into_iter().min_by_key(|size| millis(size))
        });
        sizes.min_by_key(|size| size.and_then(millis)).flatten().map_or("0", |size| &size.0).to_string()
    };
    let of_pool = |pool: &Pool| MinimumSize {
        pool: pool.name.clone(),
        size: smallest(pool, DATA),
        wal_size: pool.storage.wal_volume.as_ref().map(|_| smallest(pool, WAL)),
    };
    cluster.spec.pools.iter().map(of_pool).collect()
}

fn request(claim: &PersistentVolumeClaim) -> Option<&Quantity> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")
}

fn capacity(claim: &PersistentVolumeClaim) -> Option<&Quantity> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")
}

/// Whether a new cluster refers to a StorageClass that does not exist. Nothing is created until it does, because the
/// class of an existing PersistentVolumeClaim could not be corrected afterwards.
pub fn missing_class(cluster: &ChronikCluster, facts: &Facts) -> Option<String> {
    let classes = facts.storage_classes.as_ref()?;
    let pools = cluster.spec.pools.iter();
    pools.flat_map(volumes).map(|(_, volume)| volume.storage_class_name.as_deref()).find_map(|class| {
        match class {
            Some(class) => {
                (!classes.contains_key(class)).then(|| format!("StorageClass {class} does not exist"))
            }
            None => (!classes.values().any(is_default)).then(|| {
                "there is no default StorageClass, and storage.storageClassName is not set".to_string()
            }),
        }
    })
}

/// Why a broker's records would be lost with its pod: one of its claims is marked for deletion, which Kubernetes delays
/// only as long as a pod uses it.
pub fn at_risk(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> Option<String> {
    facts.pods.get(&names.pod(&pool.name, broker))?;
    let mut claims = names.claims(pool, broker).into_iter().filter_map(|name| facts.claims.get(&name));
    let claim = claims
        .find(|claim| claim.metadata.deletion_timestamp.is_some() && nodes::volume_name(claim).is_some())?;
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
    Some(format!(
        "PersistentVolumeClaim {} is marked for deletion: it and the records are gone as soon as the pod stops. To keep \
         them, first set the reclaim policy of PersistentVolume {volume} to Retain",
        claim.name_any()
    ))
}

/// Whether a pod was scheduled with a claim that has been deleted since. The scheduler binds all claims before it assigns a node,
/// and binds no later one for this pod.
pub fn has_outlived_claim(names: &Names, facts: &Facts, pool: &Pool, broker: i32) -> bool {
    let pod = facts.pods.get(&names.pod(&pool.name, broker)).map(PodFacts::of);
    let is_unbound = |name: &String| facts.claims.get(name).and_then(nodes::volume_name).is_none();
    pod.is_some_and(|pod| pod.node.is_some() && matches!(pod.not_running, Some(NotRunning::Waiting(_))))
        && names.claims(pool, broker).iter().any(is_unbound)
}

/// The volumes that are smaller than both their claims and the spec ask for, with what their provisioner says.
pub fn growing(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Vec<String> {
    let names = names::brokers(cluster)
        .into_iter()
        .flat_map(|(broker, pool)| names.claims(pool, broker).into_iter().zip(volumes(pool)));
    let growing = names.filter_map(|(name, (_, volume))| {
        let claim = facts.claims.get(&name)?;
        let requested = request(claim)?;
        let has = capacity(claim)?;
        let status = claim.status.as_ref()?;
        if millis(has)? >= millis(requested)?.min(millis(&volume.size)?) {
            return None;
        }
        let conditions = status.conditions.iter().flatten().filter_map(|condition| condition.message.clone());
        let said: String =
            conditions.filter(|said| !said.is_empty()).map(|said| format!(": {said}")).collect();
        Some(format!(
            "PersistentVolumeClaim {name} has {} of the {} that it requests{said}",
            has.0, requested.0
        ))
    });
    growing.collect()
}

/// Claims of brokers that the cluster does not have: somebody has scaled the StatefulSet, or has removed new brokers that
/// could not start. Such a broker never had an address, so it has never written anything. Claims that are older than the
/// StatefulSet may be those of an earlier cluster, and are left alone.
pub fn surplus<'a>(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &'a Facts,
) -> Vec<&'a PersistentVolumeClaim> {
    let mut surplus = Vec::new();
    for pool in &cluster.spec.pools {
        let set_name = names.stateful_set(&pool.name);
        let Some(set) = facts.stateful_sets.get(&set_name) else { continue };
        // While the StatefulSet has another number of replicas, it would create the claims again.
        let owned = set.owner_references().iter().any(|owner| Some(&owner.uid) == cluster.uid().as_ref());
        if !owned || set.spec.as_ref().and_then(|spec| spec.replicas) != Some(pool.replicas) {
            continue;
        }

        for (name, claim) in facts.claims.values().map(|claim| (claim.name_any(), claim)) {
            let Some(id) = broker_of_claim(&name, &set_name) else { continue };
            let is_in_pool = names::broker_ids(pool).any(|known| known == id);
            let is_deletable = !claim.annotations().contains_key(RETIRED)
                && claim.labels().get(CLUSTER_LABEL) == Some(&names.cluster)
                && claim.metadata.deletion_timestamp.is_none()
                && claim.creation_timestamp().map(|at| at.0) >= set.creation_timestamp().map(|at| at.0);
            if !is_in_pool && has_never_run(names, facts, pool, id) && is_deletable {
                surplus.push(claim);
            }
        }
    }
    surplus
}

/// The broker id in the name of a claim, if it is one of this StatefulSet.
fn broker_of_claim(claim: &str, set_name: &str) -> Option<i32> {
    let id =
        [DATA, WAL].iter().find_map(|template| claim.strip_prefix(&format!("{template}-{set_name}-")))?;
    id.parse().ok()
}

/// Whether it is certain that a broker has neither registered nor reported a disk.
fn has_never_run(names: &Names, facts: &Facts, pool: &Pool, id: i32) -> bool {
    let data = facts.claims.get(&names.data_claim(&pool.name, id));
    facts.view().is_some()
        && facts.member(id).is_none()
        && data.is_none_or(|claim| !claim.annotations().contains_key(DISK_UUID))
}

fn growth(facts: &Facts, claim: &PersistentVolumeClaim, volume: &Volume) -> Result<Option<Grow>, String> {
    let name = claim.name_any();
    let requested = request(claim).and_then(millis).unwrap_or(0);
    let wanted = millis(&volume.size).ok_or_else(|| format!("{} is not a valid size", volume.size.0))?;
    // Kubernetes lets a request be lowered as long as it stays above the size of the volume.
    let is_lowered = wanted < requested && capacity(claim).and_then(millis).is_some_and(|has| has < wanted);
    if (wanted <= requested && !is_lowered) || claim.metadata.deletion_timestamp.is_some() {
        return Ok(None);
    }
    let class = claim.spec.as_ref().and_then(|s| s.storage_class_name.as_deref()).unwrap_or_default();
    let expands = match &facts.storage_classes {
        Some(classes) => classes.get(class).and_then(|c| c.allow_volume_expansion).unwrap_or(false),
        // No permission to read the class: Kubernetes rejects the patch if the class does not allow expansion.
        None => true,
    };
    if !expands {
        return Err(format!(
            "PersistentVolumeClaim {name} cannot grow to {}: StorageClass {class:?} does not allow volume expansion. \
             Allow it, or set the size back",
            volume.size.0
        ));
    }
    Ok(Some(Grow { claim: name, uid: claim.uid().unwrap_or_default(), size: volume.size.clone() }))
}

fn template_size<'a>(set: &'a StatefulSet, template: &str) -> Option<&'a Quantity> {
    let templates = set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    request(templates.iter().find(|t| t.metadata.name.as_deref() == Some(template))?)
}

fn recreate(facts: &Facts, set: &StatefulSet) -> Recreate {
    if owns_claims(facts, set) { Recreate::AwaitRelease } else { Recreate::Delete }
}

/// Whether the retention policy of a StatefulSet makes it the owner of its claims.
pub fn deletes_claims(set: &StatefulSet) -> bool {
    let policy = set.spec.as_ref().and_then(|spec| spec.persistent_volume_claim_retention_policy.as_ref());
    policy.is_some_and(|policy| policy.when_deleted.as_deref() == Some("Delete"))
}

/// Whether the deletion of a StatefulSet could delete claims.
pub fn owns_claims(facts: &Facts, set: &StatefulSet) -> bool {
    let mut owners = facts.claims.values().flat_map(ResourceExt::owner_references);
    deletes_claims(set) || owners.any(|owner| Some(&owner.uid) == set.metadata.uid.as_ref())
}

#[cfg(test)]
mod tests {
    use kube::Resource;
    use serde_json::json;

    use super::*;
    use crate::cluster::build::tests::small;

    fn facts(expands: bool, policy: &str) -> Facts {
        let claim = json!({"metadata": {"name": "data-demo-main-0", "uid": "c1"},
            "spec": {"storageClassName": "local", "resources": {"requests": {"storage": "10Gi"}}}});
        let set = json!({"metadata": {"name": "demo-main", "uid": "s1"}, "spec": {
            "selector": {}, "serviceName": "x", "template": {},
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": policy},
            "volumeClaimTemplates": [{"metadata": {"name": "data"},
                "spec": {"resources": {"requests": {"storage": "10Gi"}}}}]}});
        let class =
            json!({"metadata": {"name": "local"}, "provisioner": "p", "allowVolumeExpansion": expands});
        Facts {
            claims: BTreeMap::from([("data-demo-main-0".into(), serde_json::from_value(claim).unwrap())]),
            stateful_sets: BTreeMap::from([("demo-main".into(), serde_json::from_value(set).unwrap())]),
            storage_classes: Some(BTreeMap::from([("local".into(), serde_json::from_value(class).unwrap())])),
            ..Facts::default()
        }
    }

    fn grown() -> ChronikCluster {
        let mut cluster = small();
        cluster.spec.pools[0].storage.volume.size = Quantity("20Gi".into());
        cluster
    }

    fn planned(cluster: &ChronikCluster, facts: &Facts) -> Plan {
        plan(cluster, &Names::of(cluster, "cluster.local"), facts)
    }

    #[test]
    fn without_growth_the_plan_is_empty() {
        assert_eq!(planned(&small(), &facts(true, "Retain")), Plan::default());
    }

    #[test]
    fn a_claim_is_resized_and_its_statefulset_recreated() {
        let plan = planned(&grown(), &facts(true, "Retain"));
        let grow = Grow { claim: "data-demo-main-0".into(), uid: "c1".into(), size: Quantity("20Gi".into()) };
        assert_eq!(plan.grow, [grow]);
        assert_eq!(plan.recreate["demo-main"], Recreate::Delete);
        assert!(plan.refused.is_empty());
    }

    #[test]
    fn equal_sizes_in_other_units_are_equal() {
        let mut cluster = small();
        for same in ["10240Mi", "10737418240"] {
            cluster.spec.pools[0].storage.volume.size = Quantity(same.into());
            assert_eq!(planned(&cluster, &facts(true, "Retain")), Plan::default(), "{same}");
        }
    }

    #[test]
    fn a_statefulset_that_would_delete_its_claims_retains_them_first() {
        assert_eq!(planned(&grown(), &facts(true, "Delete")).recreate["demo-main"], Recreate::AwaitRelease);
        let mut owned = facts(true, "Retain");
        let owner =
            json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "demo-main", "uid": "s1"}]);
        owned.claims.get_mut("data-demo-main-0").unwrap().metadata.owner_references =
            serde_json::from_value(owner).unwrap();
        assert_eq!(planned(&grown(), &owned).recreate["demo-main"], Recreate::AwaitRelease);
    }

    #[test]
    fn without_volume_expansion_nothing_changes_and_the_reason_is_given() {
        let plan = planned(&grown(), &facts(false, "Retain"));
        assert_eq!(plan.grow, []);
        assert_eq!(plan.recreate["demo-main"], Recreate::Keep);
        assert!(
            plan.refused[0].contains("data-demo-main-0") && plan.refused[0].contains("local"),
            "{plan:?}"
        );
    }

    fn with_claim(requested: &str, status: serde_json::Value) -> Facts {
        let claim = json!({"metadata": {"name": "data-demo-main-0", "labels": {CLUSTER_LABEL: "demo"}}, "status": status,
            "spec": {"storageClassName": "local", "resources": {"requests": {"storage": requested}}}});
        let claims = [("data-demo-main-0".into(), serde_json::from_value(claim).unwrap())].into();
        Facts { claims, ..facts(true, "Retain") }
    }

    #[test]
    fn a_size_can_be_lowered_to_what_the_volumes_have() {
        let names = Names::of(&small(), "cluster.local");
        let minimum = |facts: &Facts| minimum_sizes(&grown(), &names, facts).remove(0).size;
        let has = |size: &str| json!({"phase": "Bound", "capacity": {"storage": size}});
        assert_eq!(minimum(&with_claim("10Gi", has("1Ti"))), "10Gi");
        assert_eq!(minimum(&with_claim("20Gi", has("20Gi"))), "20Gi");
        assert_eq!(minimum(&with_claim("20Gi", json!({"phase": "Pending"}))), "0");
        let failed = with_claim("100Ti", has("10Gi"));
        assert_eq!(minimum(&failed), "10Gi");
        assert_eq!(planned(&grown(), &failed).grow[0].size.0, "20Gi");
        assert_eq!(planned(&small(), &failed), Plan::default());
        assert_eq!(growing(&small(), &names, &failed), Vec::<String>::new());
    }

    #[test]
    fn only_a_claim_that_never_had_a_volume_is_replaced() {
        let pending = |requested: &str| with_claim(requested, json!({"phase": "Pending"}));
        assert_eq!(planned(&small(), &pending("100Ti")).replace, ["data-demo-main-0"]);
        assert_eq!(planned(&small(), &pending("10Gi")), Plan::default());
        let early = planned(&grown(), &pending("100Ti"));
        assert!(early.replace.is_empty() && !early.recreate.is_empty(), "the template changes first");
        let changes: [fn(&mut PersistentVolumeClaim); 5] = [
            |claim| claim.status.as_mut().unwrap().phase = Some("Bound".into()),
            |claim| claim.spec.as_mut().unwrap().volume_name = Some("pv-7".into()),
            |claim| claim.spec.as_mut().unwrap().data_source = Some(Default::default()),
            |claim| drop(claim.annotations_mut().insert(DISK_UUID.into(), "d".into())),
            |claim| claim.labels_mut().clear(),
        ];
        for change in changes {
            let mut facts = pending("100Ti");
            facts.claims.values_mut().for_each(change);
            assert_eq!(planned(&small(), &facts), Plan::default());
        }
    }

    #[test]
    fn a_claim_that_waits_on_a_deleted_node_is_replaced() {
        let mut facts = with_claim("10Gi", json!({"phase": "Pending"}));
        let claim = facts.claims.get_mut("data-demo-main-0").unwrap();
        claim.annotations_mut().insert("volume.kubernetes.io/selected-node".into(), "n1".into());
        assert_eq!(planned(&small(), &facts).replace, ["data-demo-main-0"]);
        facts.nodes.insert("n1".into(), Default::default());
        assert_eq!(planned(&small(), &facts), Plan::default());
    }

    #[test]
    fn a_larger_claim_of_an_earlier_cluster_is_fine() {
        let mut cluster = small();
        cluster.spec.pools[0].storage.volume.size = Quantity("5Gi".into());
        let mut facts = facts(false, "Retain");
        facts.stateful_sets.clear();
        assert_eq!(planned(&cluster, &facts), Plan::default());
    }

    /// The effect of a plan on the facts, as Kubernetes and the next reconciliation would produce it.
    fn execute(cluster: &ChronikCluster, facts: &mut Facts, plan: &Plan) {
        for grow in &plan.grow {
            let claim = facts.claims.get_mut(&grow.claim).unwrap();
            let requests =
                claim.spec.as_mut().unwrap().resources.as_mut().unwrap().requests.as_mut().unwrap();
            requests.insert("storage".into(), grow.size.clone());
        }
        for (name, step) in &plan.recreate {
            match step {
                Recreate::Keep => (),
                Recreate::AwaitRelease => {
                    let spec = facts.stateful_sets.get_mut(name).unwrap().spec.as_mut().unwrap();
                    spec.persistent_volume_claim_retention_policy.as_mut().unwrap().when_deleted =
                        Some("Retain".into());
                    facts.claims.values_mut().for_each(|claim| claim.metadata.owner_references = None);
                }
                Recreate::Delete => {
                    let gone = facts.stateful_sets.remove(name).unwrap();
                    let uid = &gone.uid().unwrap();
                    let policy = gone.spec.unwrap().persistent_volume_claim_retention_policy.unwrap();
                    assert_ne!(
                        policy.when_deleted.as_deref(),
                        Some("Delete"),
                        "the claims would be deleted with it"
                    );
                    let owned =
                        facts.claims.values().any(|c| c.owner_references().iter().any(|o| o.uid == *uid));
                    assert!(!owned, "the garbage collector would delete an owned claim");
                }
            }
        }
        if facts.stateful_sets.is_empty() {
            let mut set = self::facts(true, "Retain").stateful_sets.remove("demo-main").unwrap();
            let template = &mut set.spec.as_mut().unwrap().volume_claim_templates.as_mut().unwrap()[0];
            let requests =
                template.spec.as_mut().unwrap().resources.as_mut().unwrap().requests.as_mut().unwrap();
            // Kubernetes may store the size in another unit.
            let size = millis(&cluster.spec.pools[0].storage.volume.size).unwrap() / 1000;
            requests.insert("storage".into(), Quantity(size.to_string()));
            facts.stateful_sets.insert("demo-main".into(), set);
        }
    }

    proptest::proptest! {
        /// Whatever the sizes, policies and owners: after a few reconciliations there is nothing left to do, or the
        /// reason is given, and no claim was deleted with its StatefulSet.
        #[test]
        fn growth_terminates_and_deletes_no_claim(
            wanted in proptest::sample::select(vec!["5Gi", "10Gi", "10240Mi", "1.5Ti", "1024Gi", "20e9"]),
            has in proptest::sample::select(vec!["5Gi", "10Gi", "20Gi", "2Ti"]),
            expands: bool,
            deletes: bool,
            owned: bool,
        ) {
            let mut cluster = small();
            cluster.spec.pools[0].storage.volume.size = Quantity(wanted.into());
            let mut facts = facts(expands, if deletes { "Delete" } else { "Retain" });
            let claim = facts.claims.get_mut("data-demo-main-0").unwrap();
            let requests = claim.spec.as_mut().unwrap().resources.as_mut().unwrap().requests.as_mut().unwrap();
            requests.insert("storage".into(), Quantity(has.into()));
            if owned {
                let owner = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "demo-main", "uid": "s1"}]);
                claim.metadata.owner_references = serde_json::from_value(owner).unwrap();
            }
            for _ in 0..4 {
                let plan = planned(&cluster, &facts);
                execute(&cluster, &mut facts, &plan);
                assert!(facts.claims.contains_key("data-demo-main-0"));
            }
            let last = planned(&cluster, &facts);
            if last.refused.is_empty() {
                assert_eq!(last, Plan::default());
            } else {
                assert!(last.grow.is_empty() && last.recreate.values().all(|step| *step == Recreate::Keep));
            }
        }
    }

    #[test]
    fn a_claim_that_is_marked_for_deletion_is_a_risk_while_a_pod_uses_it() {
        let (cluster, mut facts) = (small(), facts(true, "Retain"));
        let names = Names::of(&cluster, "cluster.local");
        let ask = |facts: &Facts| at_risk(&names, facts, &cluster.spec.pools[0], 0);
        facts.pods.insert("demo-main-0".into(), k8s_openapi::api::core::v1::Pod::default());
        assert_eq!(ask(&facts), None);
        let claim = facts.claims.get_mut("data-demo-main-0").unwrap();
        claim.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        claim.spec.as_mut().unwrap().volume_name = Some("pv-7".into());
        let why = ask(&facts).unwrap();
        assert!(
            why.contains("data-demo-main-0 is marked for deletion") && why.contains("pv-7 to Retain"),
            "{why}"
        );
        facts.pods.clear();
        assert_eq!(ask(&facts), None);
    }

    #[test]
    fn a_claim_that_has_not_grown_is_found() {
        let (cluster, mut facts) = (small(), facts(true, "Retain"));
        let names = Names::of(&cluster, "cluster.local");
        let status = |size: &str| {
            let waits =
                json!([{"type": "FileSystemResizePending", "status": "True", "message": "waits for a pod"}]);
            serde_json::from_value(json!({"capacity": {"storage": size}, "conditions": waits})).unwrap()
        };
        for (size, is_growing) in [("10Gi", false), ("10240Mi", false), ("11Gi", false), ("9Gi", true)] {
            facts.claims.get_mut("data-demo-main-0").unwrap().status = status(size);
            let found = growing(&cluster, &names, &facts);
            assert_eq!(found.len(), usize::from(is_growing), "{size}");
            assert!(
                found
                    .iter()
                    .all(|why| why.ends_with("has 9Gi of the 10Gi that it requests: waits for a pod"))
            );
        }
    }

    /// `kubectl scale` creates pods and claims, and the operator scales back. Nothing but unused claims may go.
    #[test]
    fn only_unused_claims_of_surplus_brokers_are_deleted() {
        let (cluster, mut facts) = (small(), facts(true, "Retain"));
        let names = Names::of(&cluster, "cluster.local");
        let set = facts.stateful_sets.get_mut("demo-main").unwrap();
        set.metadata.creation_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        set.metadata.owner_references = cluster.controller_owner_ref(&()).map(|owner| vec![owner]);
        set.spec.as_mut().unwrap().replicas = Some(1);
        let mut add = |name: &str, created: &str, cluster: &str, annotations: serde_json::Value| {
            let claim = json!({"metadata": {"name": name, "creationTimestamp": created,
                "labels": {"chronik.io/cluster": cluster}, "annotations": annotations}});
            facts.claims.insert(name.into(), serde_json::from_value(claim).unwrap());
        };
        let (before, after) = ("2025-01-01T00:00:00Z", "2026-01-01T00:01:00Z");
        add("data-demo-main-0", after, "demo", json!({}));
        add("data-demo-main-1", after, "demo", json!({}));
        add("wal-demo-main-2", after, "demo", json!({}));
        add("data-demo-main-3", before, "demo", json!({}));
        add("data-demo-main-4", after, "demo", json!({"chronik.io/disk-uuid": "d"}));
        add("data-demo-main-5", after, "other", json!({}));
        add("data-demo-main-x", after, "demo", json!({}));
        add("wal-demo-main-4", after, "demo", json!({}));
        add("data-demo-main-6", after, "demo", json!({}));
        assert!(surplus(&cluster, &names, &facts).is_empty(), "it is unknown which brokers have joined");
        let view = facts.answers.entry(0).or_default().cluster.get_or_insert_default();
        view.brokers.push(crate::broker::admin::ClusterBroker { id: 6, ..Default::default() });
        let found: Vec<String> =
            surplus(&cluster, &names, &facts).into_iter().map(ResourceExt::name_any).collect();
        assert_eq!(found, ["data-demo-main-1", "wal-demo-main-2"]);
        // As long as the StatefulSet is scaled, it would create them again.
        facts.stateful_sets.get_mut("demo-main").unwrap().spec.as_mut().unwrap().replicas = Some(3);
        assert!(surplus(&cluster, &names, &facts).is_empty());
    }
}
