//! Divides broker settings into static ones, which need a restart, and live ones, which are changed while brokers run.

use std::collections::BTreeMap;

use chronik_logic_data::balance;
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::flow::profile::WEIGHT_FIELD;
use chronik_logic_data::metadata::config::LEVEL_WAIT;
use chronik_logic_data::metadata::config::tier::{ALL_TOPICS, decides_retention};

use super::floor::supported_level;
use super::tier;
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::crd::ChronikClusterSpec;
use crate::crd::cluster::{Ack, Balance, Engine, Listener, ListenerType, Policy, Pool, WalProfile};

/// Broker settings that can be changed without a restart. A test compares this list with the broker's own table.
pub const LIVE_SETTINGS: [&str; 70] = [
    "chronik.balance",
    "chronik.balance.interval.ms",
    "chronik.balance.traffic.min.bytes.per.second",
    "chronik.compaction.replica.wait.ms",
    "chronik.election.wait.ms",
    "chronik.feature.level.wait.ms",
    "chronik.group.memory.bytes",
    "chronik.metrics.lag.series.max",
    "chronik.partitions.per.broker.max",
    "chronik.reassignment.bytes.per.second",
    "chronik.scrub.bytes.per.second",
    "chronik.scrub.interval.ms",
    "chronik.tier.adopted.clusters",
    "chronik.tier.all.topics",
    "chronik.tier.grace.period.ms",
    "chronik.tier.upload.interval.ms",
    "chronik.transaction.memory.bytes",
    "chronik.wal.bypass",
    "chronik.wal.bypass.bytes",
    "chronik.wal.profile",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "cordoned.log.dirs",
    "errors.deadletterqueue.auto.create.topics.enable",
    "errors.deadletterqueue.topic.name.prefix",
    "follower.replication.throttled.rate",
    "group.consumer.assignment.interval.ms",
    "group.share.assignment.interval.ms",
    "group.streams.assignment.interval.ms",
    "leader.replication.throttled.rate",
    "log.cleaner.backoff.ms",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.io.max.bytes.per.second",
    "log.cleaner.max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio",
    "log.cleaner.min.compaction.lag.ms",
    "log.cleanup.policy",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "log.index.interval.bytes",
    "log.index.size.max.bytes",
    "log.local.retention.bytes",
    "log.local.retention.ms",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.preallocate",
    "log.remote.copy.lag.bytes",
    "log.remote.copy.lag.ms",
    "log.retention.bytes",
    "log.retention.check.interval.ms",
    "log.retention.ms",
    "log.roll.jitter.ms",
    "log.roll.ms",
    "log.segment.bytes",
    "log.segment.delete.delay.ms",
    "max.connection.creation.rate",
    "max.connections",
    "max.connections.per.ip",
    "max.decompressed.message.bytes",
    "message.max.bytes",
    "min.insync.replicas",
    "producer.id.expiration.ms",
    "remote.log.manager.copy.max.bytes.per.second",
    "remote.log.manager.fetch.max.bytes.per.second",
    "replica.alter.log.dirs.io.max.bytes.per.second",
    "unclean.leader.election.enable",
];

pub const PROFILE_SETTING: &str = "chronik.wal.profile";
const PROFILE_PREFIX: &str = "chronik.wal.profile.";

/// The fields that every WAL profile has, in the order of the values in [`BUILT_IN_PROFILES`].
pub const PROFILE_FIELDS: [&str; 7] = [
    "policy",
    "max.delay.us",
    "max.group.records",
    "max.group.bytes",
    "max.queue.records",
    "max.queue.bytes",
    "ack",
];

/// The built-in WAL profiles. Brokers do not distinguish a field that was set to its built-in value from an unset one,
/// so the operator has to know these values. A test compares them with the broker's own definitions.
pub const BUILT_IN_PROFILES: [(&str, [&str; 7]); 4] = [
    ("high", ["adaptive", "100000", "10000", "50000000", "50000", "67108864", "durable"]),
    ("low", ["pipelined", "2000", "1000", "1048576", "5000", "8388608", "durable"]),
    ("medium", ["adaptive", "10000", "5000", "10000000", "20000", "33554432", "durable"]),
    ("ultra", ["hybrid", "5000", "50000", "50000000", "100000", "134217728", "durable"]),
];

pub const DATA_DIR: &str = "/var/lib/chronik/data";
pub const TOKEN_FILE: &str = "/etc/chronik/admin/token";
const WAL_DIR: &str = "/var/lib/chronik-wal/wal";
const SHUTDOWN: &str = "chronik.shutdown.timeout.ms";

fn is_live(name: &str) -> bool {
    LIVE_SETTINGS.contains(&name) || name.starts_with(PROFILE_PREFIX)
}

/// The settings in `broker.yaml`: those that the operator derives, and those of `spec.config` that need a restart.
pub fn static_settings(spec: &ChronikClusterSpec, cluster_id: &str) -> BTreeMap<String, String> {
    let join_listeners = |write: &dyn Fn(&str, &Listener) -> String| {
        let listeners = spec.listeners.iter().map(|l| write(&l.name.to_uppercase(), l));
        listeners.collect::<Vec<_>>().join(",")
    };

    let mut settings: BTreeMap<String, String> =
        spec.config.iter().filter(|(name, _)| !is_live(name)).map(|(n, v)| (n.clone(), v.clone())).collect();
    // Half of the grace period is for writing the write-ahead log to segments, the rest for everything else.
    let grace = spec.pools.iter().map(|p| p.termination_grace_period_seconds).min().unwrap_or(120);
    settings.entry(SHUTDOWN.into()).or_insert_with(|| grace.saturating_mul(500).to_string());

    let mut derive = |name: &str, value: String| settings.insert(name.to_string(), value);
    derive("chronik.cluster.id", cluster_id.to_string());
    derive("listeners", join_listeners(&|name, l| format!("{name}://0.0.0.0:{}", l.port)));
    derive("listener.security.protocol.map", join_listeners(&|name, l| format!("{name}:{}", l.protocol())));
    if let Some(internal) = spec.listeners.iter().find(|l| l.kind == ListenerType::Internal) {
        derive("inter.broker.listener.name", internal.name.to_uppercase());
    }

    derive("chronik.data.dir", DATA_DIR.into());
    // The environment of each pod overrides this. It stays in the file, whose hash must not change.
    if spec.pools.first().is_some_and(|pool| pool.storage.wal_volume.is_some()) {
        derive("chronik.wal.dir", WAL_DIR.into());
    }
    derive("chronik.wal.engine", engine(spec.io.engine).into());
    derive("chronik.admin.listen", format!("0.0.0.0:{}", crate::broker::admin::ADMIN_PORT));
    derive("chronik.admin.token.file", TOKEN_FILE.into());
    derive("chronik.placement.dir", "/etc/chronik/placement".into());
    for (name, value) in tier::static_settings(spec) {
        derive(name, value);
    }
    settings
}

/// The directory of the write-ahead log in the pods of a pool.
pub fn wal_dir(pool: &Pool) -> String {
    if pool.storage.wal_volume.is_some() { WAL_DIR.to_string() } else { format!("{DATA_DIR}/wal") }
}

fn engine(engine: Engine) -> &'static str {
    match engine {
        Engine::Auto => "auto",
        Engine::Required => "required",
        Engine::Disabled => "disabled",
    }
}

/// The live settings that the spec asks for: Kafka's cluster-wide broker defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Live {
    /// WAL profiles by name. For a built-in profile only the fields that differ from its definition, for others all
    /// fields.
    pub profiles: BTreeMap<String, BTreeMap<&'static str, String>>,
    /// Other settings, including the default profile.
    pub settings: BTreeMap<String, String>,
    /// Some broker may have no store yet, so the use of the tier by all topics is left as it is.
    pub awaits_store: bool,
    /// Some broker may not know the setting that holds the feature level, so it is left as it is.
    pub awaits_upgrade: bool,
}

impl Live {
    /// Whether a setting that the brokers have must be kept. The spec may lack the retention under which the records of
    /// retained or restored volumes were kept.
    pub fn keeps(&self, name: &str) -> bool {
        self.settings.contains_key(name)
            || decides_retention(name)
            || self.awaits_store && name == ALL_TOPICS
            || self.awaits_upgrade && name == LEVEL_WAIT
    }
}

/// The live settings of a spec, for the brokers as they run now.
pub fn live(spec: &ChronikClusterSpec, facts: &Facts) -> Live {
    let mut settings: BTreeMap<String, String> =
        spec.config.iter().filter(|(name, _)| is_live(name)).map(|(n, v)| (n.clone(), v.clone())).collect();
    if let Some(profile) = &spec.default_wal_profile {
        settings.insert(PROFILE_SETTING.into(), profile.clone());
    }
    if spec.tier.as_ref().is_some_and(|tier| tier.all_topics) {
        settings.insert(ALL_TOPICS.into(), true.to_string());
    }

    if let Some(mode) = spec.balance {
        settings.insert(balance::MODE.into(), balance_mode(mode).into());
    }

    // Settings that some broker may not be able to use yet are left out. The previous release never raises the level by itself.
    let awaits_upgrade =
        spec.hold_feature_level && supported_level(facts).is_none_or(|level| level < FEATURE_LEVEL);
    if spec.hold_feature_level && !awaits_upgrade {
        settings.insert(LEVEL_WAIT.into(), "-1".into());
    }
    let awaits_store = tier::awaits_store(spec, facts) || is_outdated_broker_stopping(facts);
    let awaits_store = awaits_store && settings.remove(ALL_TOPICS).is_some();

    let profiles =
        spec.wal_profiles.iter().map(|(name, profile)| (name.clone(), profile_fields(name, profile)));
    Live { profiles: profiles.collect(), settings, awaits_store, awaits_upgrade }
}

fn balance_mode(balance: Balance) -> &'static str {
    match balance {
        Balance::Disabled => "off",
        Balance::Advise => "advise",
        Balance::Auto => "auto",
    }
}

/// Such a broker is not asked any more, but may still be the active controller, and judge settings by its old configuration.
fn is_outdated_broker_stopping(facts: &Facts) -> bool {
    let hash = facts.applied_config().map(config_hash);
    facts.pods.values().map(PodFacts::of).any(|pod| pod.terminating && pod.config_hash != hash)
}

/// The fields to set for a profile: for a built-in one those that differ from its definition, for others all, with the
/// defaults of `high`.
fn profile_fields(name: &str, profile: &WalProfile) -> BTreeMap<&'static str, String> {
    let built_in = built_in(name);
    let base = built_in.or_else(|| self::built_in("high")).copied();

    let mut fields = BTreeMap::new();
    for (n, field) in PROFILE_FIELDS.into_iter().enumerate() {
        let default = base.and_then(|values| values.get(n).copied());
        let value = value_of(profile, field).or_else(|| default.map(str::to_string));
        if let Some(value) = value
            && (built_in.is_none() || Some(value.as_str()) != default)
        {
            fields.insert(field, value);
        }
    }

    fields.extend(profile.weight.map(|weight| (WEIGHT_FIELD, weight.to_string())));
    fields
}

/// The values of a built-in profile.
pub fn built_in(name: &str) -> Option<&'static [&'static str; 7]> {
    BUILT_IN_PROFILES.iter().find(|(known, _)| *known == name).map(|(_, values)| values)
}

fn value_of(profile: &WalProfile, field: &str) -> Option<String> {
    let number = |n: Option<i64>| n.map(|n| n.to_string());
    match field {
        "policy" => profile.policy.map(|policy| {
            match policy {
                Policy::Pipelined => "pipelined",
                Policy::Adaptive => "adaptive",
                Policy::AdaptiveThresholds => "adaptive-thresholds",
                Policy::Hybrid => "hybrid",
                Policy::Fixed => "fixed",
            }
            .to_string()
        }),
        "max.delay.us" => number(profile.max_delay_us),
        "max.group.records" => number(profile.max_group_records),
        "max.group.bytes" => number(profile.max_group_bytes),
        "max.queue.records" => number(profile.max_queue_records),
        "max.queue.bytes" => number(profile.max_queue_bytes),
        "ack" => profile.ack.map(|ack| match ack {
            Ack::Durable => "durable".to_string(),
            Ack::Buffered => "buffered".to_string(),
            Ack::Quorum => "quorum".to_string(),
            Ack::Replicated => "replicated".to_string(),
        }),
        _ => None,
    }
}

/// Splits `chronik.wal.profile.NAME.FIELD`.
pub fn profile_field(setting: &str) -> Option<(&str, &str)> {
    setting.strip_prefix(PROFILE_PREFIX)?.split_once('.')
}

pub fn config_hash(config: &str) -> String {
    format!("{:016x}", crate::context::fnv(config.as_bytes()))
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::feature_level::FLOOR_LEVEL;

    use crate::cluster::desired::floor::tests::brokers_supporting;
    use chronik_logic_data::flow::profile::{self, WalProfile as Core};
    use chronik_logic_data::metadata::config::{BROKER_SETTINGS, Update};

    use super::*;
    use crate::broker::admin::TierReport;
    use crate::cluster::build::tests::small;
    use crate::cluster::desired::tier::testing::{running, tiered};
    use crate::cluster::observed::facts::testing::{container, pod};

    #[test]
    fn the_live_settings_match_the_brokers_table() {
        let dynamic = BROKER_SETTINGS.iter().filter(|s| s.update == Update::Dynamic).map(|s| s.name);
        assert_eq!(LIVE_SETTINGS.to_vec(), dynamic.collect::<Vec<_>>());
    }

    #[test]
    fn the_built_in_profiles_match_the_brokers() {
        let brokers: BTreeMap<&str, Vec<String>> = profile::built_in()
            .into_iter()
            .map(|(name, (profile, _))| (name, PROFILE_FIELDS.map(|f| profile.get(f).unwrap()).to_vec()))
            .collect();
        let ours: BTreeMap<&str, Vec<String>> = BUILT_IN_PROFILES
            .into_iter()
            .map(|(name, values)| (name, values.map(str::to_string).to_vec()))
            .collect();
        assert_eq!(ours, brokers);
        assert_eq!([&PROFILE_FIELDS[..], &[WEIGHT_FIELD]].concat(), Core::FIELDS);
        assert_eq!(profile::DEFAULT_PROFILE, "high");
    }

    #[test]
    fn a_weight_is_sent_only_if_it_is_set() {
        let mut spec = small().spec;
        let profiles = serde_json::json!({"low": {"weight": 40}, "heavy": {"weight": 100}, "own": {}});
        spec.wal_profiles = serde_json::from_value(profiles).unwrap();
        let profiles = live(&spec, &Facts::default()).profiles;
        let weights = ["low", "heavy", "own"].map(|name| profiles[name].get("weight").map(String::as_str));
        assert_eq!(weights, [Some("40"), Some("100"), None]);
    }

    #[test]
    fn balancing_is_live() {
        let mut spec = small().spec;
        let before = static_settings(&spec, "id");
        assert!(
            !live(&spec, &Facts::default()).keeps(balance::MODE),
            "without the field, the default applies"
        );
        for (mode, value) in
            [(Balance::Disabled, "off"), (Balance::Advise, "advise"), (Balance::Auto, "auto")]
        {
            spec.balance = Some(mode);
            assert_eq!(live(&spec, &Facts::default()).settings[balance::MODE], value);
            assert_eq!(static_settings(&spec, "id"), before);
        }
    }

    #[test]
    fn the_feature_level_is_held_once_all_brokers_know_the_setting() {
        let mut spec = small().spec;
        let at =
            |spec: &ChronikClusterSpec, levels: &[u16]| live(spec, &brokers_supporting(FLOOR_LEVEL, levels));
        assert!(!at(&spec, &[FEATURE_LEVEL; 2]).keeps(LEVEL_WAIT), "without the field, the default applies");

        spec.hold_feature_level = true;
        assert_eq!(at(&spec, &[FEATURE_LEVEL; 2]).settings[LEVEL_WAIT], "-1");
        for waiting in [at(&spec, &[FEATURE_LEVEL, FLOOR_LEVEL]), at(&spec, &[])] {
            assert!(!waiting.settings.contains_key(LEVEL_WAIT) && waiting.keeps(LEVEL_WAIT));
        }
    }

    #[test]
    fn all_topics_use_a_new_tier_only_when_all_brokers_have_it() {
        let cluster = tiered(serde_json::json!({}));
        let is_set = |facts: &Facts| {
            let live = live(&cluster.spec, facts);
            assert!(live.keeps(ALL_TOPICS), "it is never removed meanwhile");
            live.settings.contains_key(ALL_TOPICS)
        };
        let mut facts = running(&cluster);
        let store = TierReport { url: Some("s3://bucket/prefix".into()), ..TierReport::default() };
        for (id, tier) in [(0, Some(store)), (1, None)] {
            facts.answers.entry(id).or_default().identity.get_or_insert_default().tier = tier;
        }
        assert!(!is_set(&facts));
        facts.answers.remove(&1);
        let mut stopping = pod(container(serde_json::json!({"running": {}})));
        stopping.metadata.deletion_timestamp = stopping.metadata.creation_timestamp.clone();
        facts.pods.insert("demo-main-1".into(), stopping);
        assert!(!is_set(&facts));
        facts.pods.clear();
        assert!(is_set(&facts));
    }

    #[test]
    fn every_setting_is_either_static_or_live() {
        let mut spec = small().spec;
        for setting in &BROKER_SETTINGS {
            spec.config.insert(setting.name.to_string(), "x".to_string());
        }
        let (fixed, live) = (static_settings(&spec, "id"), live(&spec, &Facts::default()).settings);
        for setting in &BROKER_SETTINGS {
            assert!(fixed.contains_key(setting.name) != live.contains_key(setting.name), "{}", setting.name);
            assert_eq!(live.contains_key(setting.name), setting.update == Update::Dynamic);
        }
    }

    #[test]
    fn derived_settings_override_the_spec() {
        let mut spec = small().spec;
        spec.config.insert("chronik.cluster.id".into(), "another".into());
        spec.config.insert("chronik.shutdown.timeout.ms".into(), "7".into());
        let fixed = static_settings(&spec, "id");
        assert_eq!(fixed["chronik.cluster.id"], "id");
        assert_eq!(fixed["chronik.shutdown.timeout.ms"], "7");
    }
}
