//! The condition Available: whether a new client can connect, and produce to all partitions. With replicas, it can while a broker
//! is down.

use chronik_logic_data::health::Fault;

use super::problems::producers_rejected;
use super::{Input, Why};
use crate::cluster::names;
use crate::cluster::observed::facts::PodFacts;

const UNREACHABLE: &str = "BrokerUnreachable";

/// Whether the cluster is available, with the reason and the message of the condition.
pub fn condition(input: &Input<'_>) -> (bool, Why) {
    // The view is the description of the cluster by the broker with the newest metadata.
    let Some(cluster) = input.facts.view() else {
        return (false, ("NoBroker", "no broker responds to the operator".to_string()));
    };

    let mut serving = Vec::new();
    let mut first_down = None;
    for (id, pool) in names::brokers(input.cluster) {
        match serving_pod(input, id, &input.names.pod(&pool.name, id)) {
            Ok(pod) => serving.push(pod),
            Err(why) => first_down = first_down.or(Some(why)),
        }
    }

    // Without a quorum, no broker can be marked as down (fenced), and the metadata shows the partitions as they were
    // before. So this comes before the checks that rely on the metadata.
    if !input.facts.has_quorum() {
        let effect = "no majority of the voters responds, so no leaders can be elected";
        return match first_down {
            Some((reason, why)) => (false, (reason, format!("{why}, and {effect}"))),
            None => (false, ("NoQuorum", effect.to_string())),
        };
    }
    if serving.is_empty() || cluster.partitions.offline > 0 {
        let offline = format!("{} partitions have no leader", cluster.partitions.offline);
        return (false, first_down.unwrap_or(("PartitionsOffline", offline)));
    }
    // A single broker stays the leader of the partitions that it does not serve.
    if let [only] = &cluster.brokers[..]
        && let Some(fault) =
            input.facts.faults(only.id).iter().find(|f| matches!(f, Fault::FencedPartitions(_)))
    {
        return (false, ("RecordsLost", fault.describe(only.id)));
    }
    if let Some(why) = producers_rejected(input) {
        return (false, ("ProducersRejected", why));
    }
    // A broker can serve although Kubernetes has taken its pod out of the Services, for either of these reasons.
    if serving.iter().all(|pod| pod.terminating || pod.unready_sidecar.is_some()) {
        let why = "no pod is ready, so new clients cannot connect through the bootstrap Services";
        return (false, ("NoEndpoints", why.to_string()));
    }

    let message = match first_down {
        // Only the operator misses this broker so far. If it is dead, the other brokers notice within seconds.
        Some((UNREACHABLE, why)) => format!("{why}, but the others still count it as running"),
        Some((_, why)) => format!("{why}, but the others serve all partitions"),
        None => "all brokers are ready and registered".to_string(),
    };
    (true, ("Available", message))
}

/// The pod of a broker that serves clients, or why it does not. Kubernetes, the other brokers and the operator each notice a dead
/// node at another time, so the first of them counts.
fn serving_pod(input: &Input<'_>, id: i32, pod: &str) -> Result<PodFacts, Why> {
    let pod = input.facts.pods.get(pod).map(PodFacts::of).filter(|pod| pod.ready);
    let Some(pod) = pod else { return Err(("BrokerNotReady", format!("broker {id} is not ready"))) };

    match input.facts.member(id) {
        None => Err(("NotRegistered", format!("broker {id} is not registered"))),
        Some(member) if member.fenced => Err(("Fenced", format!("broker {id} is fenced"))),
        Some(_) if !input.facts.responds(id) => {
            Err((UNREACHABLE, format!("broker {id} does not respond to the operator")))
        }
        Some(_) => Ok(pod),
    }
}
