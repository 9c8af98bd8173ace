//! The metrics of consumer groups.

use chronik_logic_coordinators::group::Counts;
use chronik_store_disk::metrics::Labels;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::sum;
use crate::metrics::{LoadMetrics, MemoryMetrics};

/// The metrics of the group coordinator.
#[derive(Clone, Debug)]
pub struct GroupMetrics {
    groups: Family<Labels, Gauge>,
    offsets: Gauge,
    pub rebalances: Counter,
    pub members_expired: Counter,
    pub memory: MemoryMetrics,
    pub load: LoadMetrics,
}

impl GroupMetrics {
    pub(super) fn register(registry: &mut Registry) -> GroupMetrics {
        let metrics = GroupMetrics {
            groups: Family::default(),
            offsets: Gauge::default(),
            rebalances: Counter::default(),
            members_expired: Counter::default(),
            memory: MemoryMetrics::register(
                registry,
                ["consumer_group_memory_bytes", "consumer_group_memory_limit_bytes"],
                "groups and committed offsets",
            ),
            load: LoadMetrics::default(),
        };
        registry.register(
            "consumer_groups",
            "Consumer groups coordinated by this broker, by protocol and state",
            metrics.groups.clone(),
        );
        registry.register("consumer_group_offsets", "Committed offsets", metrics.offsets.clone());
        registry.register(
            "consumer_group_rebalances",
            "Rebalances that groups have begun",
            metrics.rebalances.clone(),
        );
        registry.register(
            "consumer_group_members_expired",
            "Members that were removed after a timeout",
            metrics.members_expired.clone(),
        );
        registry.register(
            "consumer_group_load_seconds",
            "Time to load a partition of __consumer_offsets",
            metrics.load.load.clone(),
        );
        registry.register(
            "consumer_group_unreadable_records",
            "Records of __consumer_offsets that could not be decoded and were skipped",
            metrics.load.unreadable.clone(),
        );
        metrics.set(&[]);
        metrics
    }

    /// Publishes the counts of all shards.
    pub fn set(&self, counts: &[Counts]) {
        let sum = |of| sum(counts, of);
        let classic = [
            ("Empty", sum(|c| c.empty)),
            ("PreparingRebalance", sum(|c| c.preparing_rebalance)),
            ("CompletingRebalance", sum(|c| c.completing_rebalance)),
            ("Stable", sum(|c| c.stable)),
            ("Dead", sum(|c| c.dead)),
        ];
        let consumer = [
            ("Empty", sum(|c| c.consumer.empty)),
            ("Assigning", sum(|c| c.consumer.assigning)),
            ("Reconciling", sum(|c| c.consumer.reconciling)),
            ("Stable", sum(|c| c.consumer.stable)),
        ];
        let share = [("Empty", sum(|c| c.empty_share)), ("Stable", sum(|c| c.stable_share))];
        let streams = [
            ("Empty", sum(|c| c.streams.empty)),
            ("NotReady", sum(|c| c.not_ready_streams)),
            ("Assigning", sum(|c| c.streams.assigning)),
            ("Reconciling", sum(|c| c.streams.reconciling)),
            ("Stable", sum(|c| c.streams.stable)),
        ];

        for (protocol, states) in [
            ("classic", &classic[..]),
            ("consumer", &consumer[..]),
            ("share", &share[..]),
            ("streams", &streams[..]),
        ] {
            for (state, count) in states {
                let labels = vec![("protocol", protocol.to_string()), ("state", state.to_string())];
                self.groups.get_or_create(&labels).set(*count);
            }
        }
        self.offsets.set(sum(|c| c.offsets));
    }
}
