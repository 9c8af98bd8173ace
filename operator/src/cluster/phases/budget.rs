//! The PodDisruptionBudget, which decides whether a node drain may evict brokers.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::objects::apply_or_delete;
use crate::cluster::blocker::Blocker;
use crate::cluster::build::{self, Evictions};
use crate::cluster::observed::facts::PodFacts;
use crate::cluster::plan::{self, Broker, Decision, Lease};
use crate::cluster::queries::Survey;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;

pub struct Budget {
    pub evictions: Evictions,
    /// Why the rules for disposable disks allow no eviction.
    pub disks_stay: Option<String>,
}

/// Notes why no broker would get a new disk now, if so. An eviction must not destroy a disposable disk that nobody would replace.
pub fn note_needed_disks(snapshot: &Snapshot, blocker: Option<&Blocker>, brokers: &mut [Broker]) {
    let spec = &snapshot.cluster.spec;
    let obstacle = match blocker {
        _ if spec.paused => Some("the cluster is paused".to_string()),
        _ if !spec.on_node_lost.replace => Some("onNodeLost.replace is false".to_string()),
        blocker => blocker.map(|blocker| format!("the cluster reports {}", blocker.reason)),
    };
    for broker in brokers {
        broker.no_replacement = obstacle.as_ref().map(|why| format!("it would not be replaced while {why}"));
    }
}

impl Budget {
    pub fn of(snapshot: &Snapshot, Survey { brokers, lease, .. }: &Survey, decision: &Decision) -> Budget {
        let unavoidable = snapshot.cluster.spec.rollout.unavoidable;
        // Whoever else holds the disruption lease may be disrupting a broker.
        let is_leased = matches!(lease, Lease::Taken(_));
        let released_pods = plan::released_pods(brokers, &snapshot.facts.shared_nodes, decision, unavoidable);

        // Kubernetes cannot tell a pod whose broker is not ready from one whose sidecar is not.
        let mut pods = snapshot.facts.pods.values().map(PodFacts::of);
        let has_unready_sidecar = pods.any(|pod| pod.ready && pod.unready_sidecar.is_some());
        let evictions = Evictions {
            disruptable: !is_leased && plan::disruptable(brokers, decision, unavoidable),
            released_pods: if is_leased { Vec::new() } else { released_pods },
            protects_unready_pods: has_unready_sidecar || plan::protects_unready(brokers),
        };
        Budget { evictions, disks_stay: plan::why_disks_stay(brokers) }
    }

    pub fn write(&self, snapshot: &Snapshot) -> Write {
        let budget = build::disruption_budget(&snapshot.cluster, &snapshot.names, &self.evictions);
        apply_or_delete::<PodDisruptionBudget>(&snapshot.names.brokers(), budget.as_ref())
    }
}
