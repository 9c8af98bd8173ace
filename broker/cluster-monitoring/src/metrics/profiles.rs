//! Metrics of the WAL profiles: their current definitions, and the number of topics that use them.

use std::sync::atomic::AtomicU64;

use chronik_logic_data::flow::profile::WalProfile;
use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::metrics::Labels;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Updated from the metadata image whenever metrics are read, so that deleted profiles disappear.
#[derive(Debug)]
pub(super) struct Definitions {
    info: Family<Labels, Gauge>,
    max_delay: Family<Labels, Gauge<f64, AtomicU64>>,
    topics: Family<Labels, Gauge>,
    weight: Family<Labels, Gauge>,
    limits: [Family<Labels, Gauge>; LIMITS.len()],
}

/// A limit of a profile: its name, its help text, and its value.
type Limit = (&'static str, &'static str, fn(&WalProfile) -> u64);

const LIMITS: [Limit; 4] = [
    (
        "wal_profile_max_group_records",
        "Maximum number of records in one group written to the WAL, by profile",
        |p| p.max_group_records,
    ),
    ("wal_profile_max_group_bytes", "Maximum size of one group written to the WAL, by profile", |p| {
        p.max_group_bytes
    }),
    ("wal_profile_max_queue_records", "Maximum number of records waiting for the WAL, by profile", |p| {
        p.max_queue_records
    }),
    ("wal_profile_max_queue_bytes", "Maximum size of the records waiting for the WAL, by profile", |p| {
        p.max_queue_bytes
    }),
];

impl Definitions {
    pub(super) fn register(registry: &mut Registry) -> Definitions {
        let definitions = Definitions {
            info: Family::default(),
            max_delay: Family::default(),
            topics: Family::default(),
            weight: Family::default(),
            limits: Default::default(),
        };
        registry.register(
            "wal_profile_info",
            "The current definitions of the WAL profiles",
            definitions.info.clone(),
        );
        let help = "Maximum time that records wait for others to form a group, by profile";
        registry.register("wal_profile_max_delay_seconds", help, definitions.max_delay.clone());
        registry.register(
            "wal_profile_topics",
            "Number of topics that use the profile",
            definitions.topics.clone(),
        );
        let help = "The share of a disk at its limit that each busy topic gets, by profile";
        registry.register("wal_profile_weight", help, definitions.weight.clone());
        for ((name, help, _), family) in LIMITS.iter().zip(&definitions.limits) {
            registry.register(*name, *help, family.clone());
        }
        definitions
    }

    /// Must be called with the registry locked, so that no partial update is read.
    pub(super) fn set(&self, image: &MetadataImage) {
        self.info.clear();
        self.max_delay.clear();
        self.topics.clear();
        self.weight.clear();
        for family in &self.limits {
            family.clear();
        }

        for (name, profile) in image.wal_profiles() {
            let labels = vec![("profile", name.to_string())];
            let named = |key, value: &str| (key, value.to_string());
            let definition = [named("policy", profile.policy.name()), named("ack", profile.ack.name())];
            self.info.get_or_create_owned(&labels.iter().cloned().chain(definition).collect()).set(1);
            self.max_delay.get_or_create_owned(&labels).set(profile.max_delay_us as f64 / 1e6);
            self.topics.get_or_create_owned(&labels).set(0);
            self.weight.get_or_create_owned(&labels).set(profile.weight_as(name).into());
            for ((_, _, limit), family) in LIMITS.iter().zip(&self.limits) {
                family.get_or_create_owned(&labels).set(i64::try_from(limit(profile)).unwrap_or(i64::MAX));
            }
        }

        let mut uses = std::collections::BTreeMap::<&str, i64>::new();
        for topic in image.topics() {
            *uses.entry(&topic.config.wal_profile_name).or_default() += 1;
        }
        for (name, topics) in uses {
            self.topics.get_or_create_owned(&vec![("profile", name.to_string())]).set(topics);
        }
    }
}
