//! Watches the brokers of a settled cluster between two reconciliations. The brokers notice a dead node within seconds.
//! Kubernetes takes most of a minute, and would let a second broker be evicted meanwhile.

use std::time::Duration;

use super::interface::{Brokers, Endpoint};
use super::observed::facts::Facts;
use crate::broker::admin::Cluster;

const INTERVAL: Duration = Duration::from_secs(2);

pub struct Probe {
    brokers: Vec<Endpoint>,
    before: Option<Health>,
}

/// What the disruption budget and the conditions depend on.
#[derive(PartialEq, Eq)]
struct Health {
    fenced: Vec<i32>,
    is_in_sync: bool,
    topics_at_risk: Vec<String>,
}

impl Health {
    fn of(cluster: &Cluster) -> Health {
        Health {
            fenced: cluster.brokers.iter().filter(|broker| broker.fenced).map(|broker| broker.id).collect(),
            is_in_sync: cluster.partitions.under_replicated == 0,
            topics_at_risk: cluster.topics_at_risk.clone(),
        }
    }
}

impl Probe {
    pub fn new(facts: &Facts) -> Probe {
        Probe {
            brokers: facts.pods.values().filter_map(|pod| facts.endpoint(pod)).collect(),
            before: facts.view().map(Health::of),
        }
    }

    /// Asks one broker after the other, until one does not answer or reports a change. A single broker has nobody to watch it.
    pub async fn until_change(self, api: &impl Brokers) {
        let Some(before) = self.before.filter(|_| self.brokers.len() > 1) else {
            return std::future::pending().await;
        };
        for broker in self.brokers.iter().cycle() {
            tokio::time::sleep(INTERVAL).await;
            if !api.cluster(broker).await.is_ok_and(|now| Health::of(&now) == before) {
                return;
            }
        }
    }
}
