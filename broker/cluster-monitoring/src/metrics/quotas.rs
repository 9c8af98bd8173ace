//! How often and how long clients are throttled. No label names a client, because clients choose their ids.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use chronik_logic_data::security::quota::Kind;
use chronik_store_disk::metrics::Labels;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

type Seconds = Counter<f64, AtomicU64>;

/// The number and the length of pauses, for each of [`Kind::VALUES`].
#[derive(Debug)]
pub struct QuotaMetrics([(Counter, Seconds); Kind::VALUES.len()]);

impl QuotaMetrics {
    pub(super) fn register(registry: &mut Registry) -> QuotaMetrics {
        let count = Family::<Labels, Counter>::default();
        let seconds = Family::<Labels, Seconds>::default();
        registry.register("quota_throttles", "Requests and new connections over a quota", count.clone());
        registry.register("quota_throttle_seconds", "The pauses imposed because of a quota", seconds.clone());
        QuotaMetrics(Kind::VALUES.map(|kind| {
            let labels = vec![("quota", kind.key().to_string())];
            (count.get_or_create_owned(&labels), seconds.get_or_create_owned(&labels))
        }))
    }

    pub fn throttled(&self, kind: Kind, pause: Duration) {
        let (count, seconds) = &self.0[kind as usize];
        count.inc();
        seconds.inc_by(pause.as_secs_f64());
    }
}
