//! `restoreFrom`, `restoreAt` and `restoreChoice`, which have an effect only when a cluster is founded.

use k8s_openapi::jiff::Timestamp;

use super::{RESTORE_AT, RESTORE_CHOICE, RESTORE_FROM};
use crate::cluster::names::Names;
use crate::cluster::observed::facts::Facts;
use crate::cluster::observed::founding;
use crate::crd::cluster::RestoreChoice;
use crate::crd::{ChronikCluster, ChronikClusterSpec};

pub const CONDITION: &str = "Restored";
/// The reason if the cluster does not have the records that the spec asks for.
pub const IGNORED: &str = "RestoreIgnored";

pub fn is_requested(spec: &ChronikClusterSpec) -> bool {
    spec.restore_from.is_some() || spec.restore_choice.is_some()
}

/// The cluster to build the objects from. Once it is founded, its brokers keep their settings for the restore, because a change
/// would only restart them.
pub fn as_founded(cluster: &ChronikCluster, names: &Names, facts: &Facts) -> ChronikCluster {
    let mut founded = cluster.clone();
    if founding::has_disk(cluster, names, facts) {
        let mut applied = facts.applied_settings();
        // No broker starts with these, so they must not stay.
        if applied.get(RESTORE_FROM) == applied.get("chronik.cluster.id") {
            applied.clear();
        }
        let spec = &mut founded.spec;
        (spec.restore_from, spec.restore_at) = (applied.remove(RESTORE_FROM), applied.remove(RESTORE_AT));
        spec.restore_choice = [RestoreChoice::Newest, RestoreChoice::Exact]
            .into_iter()
            .find(|choice| applied.get(RESTORE_CHOICE).is_some_and(|value| value == choice.setting()));
    }
    founded
}

/// Whether the cluster was restored as the spec says, with a reason and a message. `None` if the spec asks for no restore, or no
/// broker reports on it.
pub fn outcome(spec: &ChronikClusterSpec, facts: &Facts) -> Option<(bool, (&'static str, String))> {
    let view = facts.view().filter(|_| is_requested(spec))?;
    let ancestors = &view.restored_from;

    let has_source = spec.restore_from.as_ref().is_none_or(|id| match spec.restore_choice {
        Some(RestoreChoice::Exact) => ancestors.first() == Some(id),
        _ => ancestors.contains(id),
    });
    let at = spec.restore_at.as_ref().and_then(|text| text.parse::<Timestamp>().ok());
    let has_time = at.is_none_or(|at| view.restored_at_ms == Some(at.as_millisecond()));

    let origin = match ancestors.first() {
        Some(id) => format!("this cluster was restored from cluster {id}"),
        None => "this cluster was not restored".to_string(),
    };
    let field = match (has_source, has_time) {
        (false, _) => "restoreFrom",
        (true, false) => "restoreAt",
        (true, true) if ancestors.is_empty() => {
            let why = format!("{origin}; restoreChoice applies when it is created again with empty volumes");
            return Some((false, ("NotNeeded", why)));
        }
        (true, true) => return Some((true, ("Restored", origin))),
    };

    let why = format!(
        "{field} has no effect, because the volumes already have data: {origin}. Remove {field}, or restore into a \
         cluster with another name or with new volumes"
    );
    Some((false, (IGNORED, why)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::build::tests::objects_of;
    use crate::cluster::desired::tier::testing::{running, tiered};

    /// Whether a cluster that runs with the first fields gets other pods with the second ones.
    fn restarts(before: Value, after: Value, has_data: bool) -> bool {
        let (before, after) = (tiered(before), tiered(after));
        let mut facts = running(&before);
        facts.claims.retain(|_, _| has_data);
        let after = as_founded(&after, &Names::of(&after, "cluster.local"), &facts);
        objects_of(&after).stateful_sets != objects_of(&before).stateful_sets
    }

    #[test]
    fn the_fields_of_a_restore_restart_no_founded_cluster() {
        let all =
            || json!({"restoreFrom": "a", "restoreAt": "2026-11-23T15:04:05Z", "restoreChoice": "Exact"});
        for (before, after) in [
            (json!({}), all()),
            (all(), json!({})),
            (json!({}), json!({"restoreChoice": "Newest"})),
            (json!({"restoreChoice": "Newest"}), all()),
        ] {
            assert!(!restarts(before.clone(), after.clone(), true), "{before} {after}");
            assert!(restarts(before, after, false), "a restore that has not begun can be corrected");
        }
        assert!(!restarts(all(), all(), true));
    }

    #[test]
    fn a_cluster_with_retained_volumes_is_not_told_to_restore_itself() {
        let mut cluster = tiered(json!({}));
        cluster.spec.restore_from = running(&cluster).applied_settings().remove("chronik.cluster.id");
        assert!(cluster.spec.restore_from.is_some());
        for facts in [running(&cluster), Facts { config_map: None, ..running(&cluster) }] {
            let founded = as_founded(&cluster, &Names::of(&cluster, "cluster.local"), &facts);
            assert_eq!(founded.spec.restore_from, None);
        }
    }

    #[test]
    fn a_restore_that_has_not_happened_is_reported() {
        let reason = |fields: Value, ancestors: &[&str], at_ms: Option<i64>| {
            let mut facts = Facts::default();
            let view = facts.answers.entry(0).or_default().cluster.get_or_insert_default();
            view.restored_from = ancestors.iter().map(ToString::to_string).collect();
            view.restored_at_ms = at_ms;
            outcome(&tiered(fields).spec, &facts).map(|(_, (reason, _))| reason)
        };
        let from = |choice: Option<&str>| json!({"restoreFrom": "a", "restoreChoice": choice});
        assert_eq!(reason(from(None), &[], None), Some(IGNORED));
        assert_eq!(reason(from(None), &["b"], None), Some(IGNORED));
        assert_eq!(reason(from(None), &["a"], None), Some("Restored"));
        assert_eq!(reason(from(Some("Newest")), &["b", "a"], None), Some("Restored"));
        assert_eq!(reason(from(Some("Exact")), &["b", "a"], None), Some(IGNORED));
        let at = || json!({"restoreFrom": "a", "restoreAt": "1970-01-01T01:00:07.0019+01:00"});
        assert_eq!(reason(at(), &["a"], Some(7001)), Some("Restored"));
        assert_eq!(reason(at(), &["a"], None), Some(IGNORED));
        assert_eq!(reason(json!({"restoreChoice": "Newest"}), &[], None), Some("NotNeeded"));
        assert_eq!(reason(json!({"restoreChoice": "Newest"}), &["b"], None), Some("Restored"));
        assert_eq!(reason(json!({}), &["a"], None), None);
    }
}
