//! Keeps the brokers of a pool in as many racks as they have reached, if the pool requires them to be spread over racks.
//!
//! The scheduler ignores a rack without nodes. So while the only node of a rack is replaced, it would give that node's broker a
//! volume in another rack, for ever. `minDomains` makes it wait for the rack instead.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::TopologySpreadConstraint;

use crate::cluster::names;
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

pub const DO_NOT_SCHEDULE: &str = "DoNotSchedule";

/// The label of a node whose value is the rack of its brokers.
pub fn label(cluster: &ChronikCluster) -> &str {
    cluster.spec.rack_label.as_deref().unwrap_or("topology.kubernetes.io/zone")
}

/// The pool's constraints, with this `minDomains` where the operator adds one.
pub fn constraints(
    cluster: &ChronikCluster,
    pool: &Pool,
    min_domains: Option<i32>,
) -> Vec<TopologySpreadConstraint> {
    let mut constraints = pool.topology_spread_constraints.clone();
    for constraint in constraints.iter_mut().filter(|constraint| lacks_min_domains(cluster, constraint)) {
        constraint.min_domains = min_domains;
    }
    constraints
}

/// The number of racks in which the brokers of a pool are registered. `None` if no constraint needs it.
pub fn added_min_domains(cluster: &ChronikCluster, pool: &Pool) -> Option<i32> {
    pool.topology_spread_constraints.iter().find(|constraint| lacks_min_domains(cluster, constraint))?;
    let brokers = cluster.status.iter().flat_map(|status| &status.brokers);
    let own = brokers.filter(|broker| names::broker_ids(pool).any(|id| id == broker.id));
    let racks: BTreeSet<&String> = own.filter_map(|broker| broker.rack.as_ref()).collect();
    i32::try_from(racks.len()).ok().filter(|count| *count > 1)
}

fn lacks_min_domains(cluster: &ChronikCluster, constraint: &TopologySpreadConstraint) -> bool {
    constraint.topology_key == label(cluster)
        && constraint.when_unsatisfiable == DO_NOT_SCHEDULE
        && constraint.min_domains.is_none()
}

#[cfg(test)]
pub mod testing;

#[cfg(test)]
mod tests {
    use super::testing::spread_over;
    use super::*;

    #[test]
    fn a_required_spread_keeps_its_racks_unless_the_spec_says_otherwise() {
        let min_domains = |change: fn(&mut TopologySpreadConstraint)| {
            let mut cluster = spread_over(&["a", "b", "c", "a"]);
            change(&mut cluster.spec.pools[0].topology_spread_constraints[0]);
            let pool = &cluster.spec.pools[0];
            constraints(&cluster, pool, added_min_domains(&cluster, pool))[0].min_domains
        };
        assert_eq!(min_domains(|_| ()), Some(3));
        assert_eq!(min_domains(|one| one.min_domains = Some(1)), Some(1));
        assert_eq!(min_domains(|one| one.when_unsatisfiable = "ScheduleAnyway".into()), None);
        assert_eq!(min_domains(|one| one.topology_key = "row".into()), None);
    }
}
