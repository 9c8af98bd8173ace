//! The metrics of share groups.

use chronik_logic_coordinators::share::window::Counts;
use chronik_store_disk::metrics::Labels;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::metrics::LoadMetrics;

/// The metrics of the share-partitions that this broker leads, and of its share coordinator.
#[derive(Clone, Debug)]
pub struct ShareMetrics {
    /// In the order of the fields of [`Counts`].
    records: [Counter; 5],
    pub dead_letters: Counter,
    pub dead_letter_failures: Counter,
    pub sessions: Gauge,
    pub load: LoadMetrics,
}

impl ShareMetrics {
    pub(super) fn register(registry: &mut Registry) -> ShareMetrics {
        let records = Family::<Labels, Counter>::default();
        let counter_of = |event: &str| records.get_or_create(&vec![("event", event.to_string())]).clone();
        let metrics = ShareMetrics {
            records: ["delivered", "accepted", "released", "rejected", "exhausted"].map(counter_of),
            dead_letters: Counter::default(),
            dead_letter_failures: Counter::default(),
            sessions: Gauge::default(),
            load: LoadMetrics::default(),
        };

        registry.register("share_records", "Records of share groups, by what has happened to them", records);
        registry.register(
            "share_dead_letters",
            "Records written to dead-letter topics",
            metrics.dead_letters.clone(),
        );
        registry.register(
            "share_dead_letter_failures",
            "Failed attempts to write to a dead-letter topic",
            metrics.dead_letter_failures.clone(),
        );
        registry.register(
            "share_sessions",
            "Members of share groups that fetch from this broker",
            metrics.sessions.clone(),
        );
        registry.register(
            "share_state_load_seconds",
            "Time to load a partition of __share_group_state",
            metrics.load.load.clone(),
        );
        registry.register(
            "share_state_unreadable_records",
            "Records of __share_group_state that could not be decoded and were skipped",
            metrics.load.unreadable.clone(),
        );
        metrics
    }

    pub fn count(&self, Counts { delivered, accepted, released, rejected, exhausted }: Counts) {
        for (counter, count) in self.records.iter().zip([delivered, accepted, released, rejected, exhausted])
        {
            if count > 0 {
                counter.inc_by(count);
            }
        }
    }
}
