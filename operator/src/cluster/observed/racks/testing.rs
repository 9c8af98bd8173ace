//! Clusters with racks, for tests.

use serde_json::{from_value, json};

use super::*;
use crate::cluster::build::tests::small;

pub const ZONE: &str = "topology.kubernetes.io/zone";

/// A cluster that requires an even spread over zones, with a broker in each of these.
pub fn spread_over(zones: &[&str]) -> ChronikCluster {
    let mut cluster = small();
    let constraint = json!({"topologyKey": ZONE, "maxSkew": 1, "whenUnsatisfiable": DO_NOT_SCHEDULE});
    cluster.spec.pools[0].topology_spread_constraints = vec![from_value(constraint).unwrap()];
    cluster.spec.pools[0].replicas = zones.len() as i32;
    let brokers = (0..).zip(zones).map(|(id, rack)| json!({"id": id, "pod": "", "phase": "", "rack": rack}));
    cluster.status = from_value(json!({"brokers": brokers.collect::<Vec<_>>()})).unwrap();
    cluster
}
