//! Where the broker pods may run, relative to each other.

use k8s_openapi::api::core::v1::{
    Affinity, PodAffinityTerm, TopologySpreadConstraint, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::Input;
use crate::cluster::names::{HOSTNAME_LABEL, Names};
use crate::cluster::observed::racks::{self, DO_NOT_SCHEDULE};
use crate::crd::cluster::Pool;

/// More nodes than any Kubernetes cluster has.
const NODES_NEVER_REACHED: i32 = 1_000_000;

/// The pool's affinity, and a rule against two brokers on one node, whose failure would stop both. As a preference, it
/// counts each broker on a node, and so spreads them evenly.
pub fn affinity(names: &Names, pool: &Pool) -> Affinity {
    let term = PodAffinityTerm {
        label_selector: Some(LabelSelector {
            match_labels: Some(names.selector()),
            ..LabelSelector::default()
        }),
        topology_key: HOSTNAME_LABEL.to_string(),
        ..PodAffinityTerm::default()
    };
    let mut affinity = pool.affinity.clone().unwrap_or_default();
    let apart = affinity.pod_anti_affinity.get_or_insert_default();
    if pool.shares_nodes() {
        let preferred = apart.preferred_during_scheduling_ignored_during_execution.get_or_insert_default();
        preferred.push(WeightedPodAffinityTerm { pod_affinity_term: term, weight: 100 });
    } else {
        apart.required_during_scheduling_ignored_during_execution.get_or_insert_default().push(term);
    }
    affinity
}

/// The pool's constraints, and its limit for each node.
pub fn spread(input: &Input<'_>, pool: &Pool) -> Option<Vec<TopologySpreadConstraint>> {
    let own = || LabelSelector {
        match_labels: Some(input.names.pool_selector(&pool.name)),
        ..LabelSelector::default()
    };
    let mut constraints = racks::constraints(input.cluster, pool, min_domains(input, pool));
    // With fewer nodes than `minDomains`, the scheduler measures the skew against an empty node, which makes it a limit.
    constraints.extend(pool.brokers_per_node.map(|limit| TopologySpreadConstraint {
        topology_key: HOSTNAME_LABEL.to_string(),
        max_skew: limit,
        min_domains: Some(NODES_NEVER_REACHED),
        when_unsatisfiable: DO_NOT_SCHEDULE.to_string(),
        ..TopologySpreadConstraint::default()
    }));
    for constraint in &mut constraints {
        // To Kubernetes, a constraint without a selector counts no pods, and so has no effect.
        constraint.label_selector.get_or_insert_with(own);
    }
    Some(constraints).filter(|constraints| !constraints.is_empty())
}

/// What the operator adds to the pool's constraint for racks.
pub fn min_domains(input: &Input<'_>, pool: &Pool) -> Option<i32> {
    racks::added_min_domains(input.cluster, pool).filter(|_| !input.pools_held_by_racks.contains(&pool.name))
}
