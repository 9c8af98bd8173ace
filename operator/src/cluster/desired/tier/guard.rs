//! Keeps the brokers from losing a store that may have the only copy of records.

use std::collections::BTreeMap;

use chronik_logic_data::link::status::some_of;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::{AZURE_ACCOUNT, ENDPOINT, URL};
use crate::cluster::blocker::Blocker;
use crate::cluster::desired::settings::static_settings;
use crate::cluster::names::{self, DISK_UUID, Names};
use crate::cluster::observed::facts::Facts;
use crate::cluster::observed::founding;
use crate::crd::{ChronikCluster, ChronikClusterSpec};

pub const IN_USE: &str = "TierInUse";
/// On the ChronikCluster: the store that the brokers may leave. Since it names one, it permits no later change.
const LEAVE: &str = "chronik.io/leave-tier";
/// On a data claim: the store that its broker uses. Unlike the ConfigMap, a retained claim outlives its cluster.
pub const STORE_OF_CLAIM: &str = "chronik.io/tier";

/// The settings that say where the objects are, separated by commas. `None` without a tier.
fn store(settings: &BTreeMap<String, String>) -> Option<String> {
    settings.get(URL)?;
    let parts = [URL, ENDPOINT, AZURE_ACCOUNT].into_iter().filter_map(|name| settings.get(name));
    Some(parts.map(|part| part.trim_end_matches('/')).collect::<Vec<_>>().join(","))
}

/// The brokers' claims that have data, and are not about to be deleted.
fn used_claims<'a>(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &'a Facts,
) -> Vec<&'a PersistentVolumeClaim> {
    let is_used = |claim: &&PersistentVolumeClaim| {
        claim.annotations().contains_key(DISK_UUID)
            && claim.metadata.deletion_timestamp.is_none()
            && !facts.is_left_over(&cluster.uid().unwrap_or_default(), *claim)
    };
    let brokers = names::brokers(cluster).into_iter();
    brokers
        .filter_map(|(id, pool)| facts.claims.get(&names.data_claim(&pool.name, id)))
        .filter(is_used)
        .collect()
}

/// The store of the applied configuration or, without one, that of the retained claims.
pub fn current_store(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Option<String> {
    if facts.applied_config().is_some() {
        return store(&facts.applied_settings());
    }
    used_claims(cluster, names, facts)
        .iter()
        .find_map(|claim| claim.annotations().get(STORE_OF_CLAIM).cloned())
}

/// The claims whose annotation is not the [current store](current_store).
pub fn outdated_claims<'a>(
    cluster: &ChronikCluster,
    names: &Names,
    facts: &'a Facts,
) -> Vec<&'a PersistentVolumeClaim> {
    let current = current_store(cluster, names, facts);
    let mut claims = used_claims(cluster, names, facts);
    claims.retain(|claim| claim.annotations().get(STORE_OF_CLAIM) != current.as_ref());
    claims
}

/// The store that the brokers would lose with the settings of the spec, unless the user has permitted that.
pub fn store_at_stake(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> Option<String> {
    let current =
        current_store(cluster, names, facts).filter(|_| founding::has_disk(cluster, names, facts))?;
    let is_permitted = cluster.annotations().get(LEAVE) == Some(&current);
    (store(&static_settings(&cluster.spec, "")).as_ref() != Some(&current) && !is_permitted)
        .then_some(current)
}

/// Why the brokers have to keep this store, by [`Facts::topics_in_tier`].
pub fn blocker(cluster: &ChronikCluster, store: &str, facts: &Facts) -> Option<Blocker> {
    let cause = match &facts.topics_in_tier {
        Some(Ok(topics)) if topics.is_empty() => return None,
        Some(Ok(topics)) => {
            format!("may have the only copy of records of {}", some_of(topics.iter().map(String::as_str)))
        }
        Some(Err(why)) => format!("may have the only copy of records ({why})"),
        None => "may have the only copy of records (no broker responds)".to_string(),
    };
    let message = format!(
        "the store {store} {cause}, so the spec is not applied. Undo the change of spec.tier; it is accepted once all \
         topics have turned the tier off. If the objects were copied to the new store, or may be lost, run `kubectl \
         annotate --overwrite chronikcluster {} '{LEAVE}={store}'`",
        cluster.name_any()
    );
    Some(Blocker { reason: IN_USE, message })
}

/// Whether the spec has no tier, and a broker without a store leads partitions that have records in one.
pub fn has_lost_store(spec: &ChronikClusterSpec, facts: &Facts) -> bool {
    let mut reports = facts.answers.values().filter_map(|answers| answers.identity.as_ref()?.tier.as_ref());
    spec.tier.is_none() && reports.any(|tier| tier.url.is_none() && tier.size_bytes > 0)
}

/// Which records cannot be read because the brokers have no store, and the next step.
pub fn unreadable(spec: &ChronikClusterSpec, facts: &Facts) -> Option<String> {
    let topics = facts.topics_in_tier.as_ref()?.as_ref().ok()?;
    (has_lost_store(spec, facts) && !topics.is_empty()).then(|| {
        format!(
            "the brokers have no tier, so they cannot read the uploaded records of {}. Put spec.tier back, or give \
             these records up by turning the tier off for the topics",
            some_of(topics.iter().map(String::as_str))
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::desired::tier::testing::{running, tiered};

    const STORE: &str = "s3://bucket/prefix";

    fn at_stake(cluster: &ChronikCluster, facts: &Facts) -> Option<String> {
        let names = Names::of(cluster, "cluster.local");
        store_at_stake(cluster, &names, facts)
    }

    fn with_tier(tier: Value) -> ChronikCluster {
        tiered(json!({"tier": tier}))
    }

    #[test]
    fn only_a_change_of_the_place_puts_the_store_at_stake() {
        let facts = running(&tiered(json!({})));
        for (tier, is_left) in [
            (Value::Null, true),
            (json!({"url": "s3://bucket/other", "secretName": "keys"}), true),
            (json!({"url": STORE, "secretName": "keys", "endpoint": "https://store.example"}), true),
            (json!({"url": "s3://bucket/prefix/", "identity": "Node", "region": "r"}), false),
        ] {
            assert_eq!(
                at_stake(&with_tier(tier.clone()), &facts).as_deref(),
                is_left.then_some(STORE),
                "{tier}"
            );
        }
        let without = with_tier(Value::Null);
        assert_eq!(at_stake(&tiered(json!({})), &running(&without)), None, "a tier can be added");
        let unfounded = Facts { claims: BTreeMap::new(), ..facts };
        assert_eq!(at_stake(&without, &unfounded), None);
    }

    #[test]
    fn retained_claims_keep_their_store() {
        let cluster = tiered(json!({}));
        let (names, mut facts) = (Names::of(&cluster, "cluster.local"), running(&cluster));
        assert_eq!(outdated_claims(&cluster, &names, &facts).len(), 1);
        facts
            .claims
            .values_mut()
            .next()
            .unwrap()
            .annotations_mut()
            .insert(STORE_OF_CLAIM.into(), STORE.into());
        assert!(outdated_claims(&cluster, &names, &facts).is_empty());

        facts.config_map = None;
        let mistyped = with_tier(json!({"url": "s3://bucket/prefx", "secretName": "keys"}));
        assert_eq!(at_stake(&mistyped, &facts).as_deref(), Some(STORE));
        assert!(outdated_claims(&mistyped, &names, &facts).is_empty());
        assert_eq!(at_stake(&cluster, &facts), None);
    }

    #[test]
    fn the_annotation_permits_leaving_the_store_that_it_names() {
        let (mut cluster, facts) = (with_tier(Value::Null), running(&tiered(json!({}))));
        cluster.annotations_mut().insert(LEAVE.into(), "s3://bucket/earlier".into());
        assert!(at_stake(&cluster, &facts).is_some());
        cluster.annotations_mut().insert(LEAVE.into(), STORE.into());
        assert_eq!(at_stake(&cluster, &facts), None);
    }

    #[test]
    fn a_store_is_kept_unless_it_is_known_to_have_no_records() {
        let message = |topics_in_tier| {
            let facts = Facts { topics_in_tier, ..Facts::default() };
            blocker(&with_tier(Value::Null), STORE, &facts).map(|blocker| blocker.message)
        };
        assert_eq!(message(Some(Ok(vec![]))), None);
        let named = message(Some(Ok(vec!["events".to_string()]))).unwrap();
        assert!(
            named.contains("of events,") && named.contains(&format!("demo '{LEAVE}={STORE}'")),
            "{named}"
        );
        assert!(message(Some(Err("late".to_string()))).is_some() && message(None).is_some());
    }
}
