//! Finds the value of each setting that is in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_base_protocol::ids::BrokerId;
use chronik_base_protocol::record_batch::Compression;

use super::table::{BrokerSetting, Fallback, RECORD_BYTES_MAX, TopicSetting, broker_setting};
use super::tier::{self, Tiering};
use super::typed::{TopicValues, parse_entry};
use super::{ConfigSource, LocalConfig};
use crate::balance::LEADER_RACKS;
use crate::flow::profile::{DEFAULT_PROFILE, WalProfile};
use crate::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use crate::link::Filters;
use crate::log::retention::Retention;
use crate::metadata::image::{ConfigMap, MetadataImage, default_min_in_sync};
use crate::metadata::record::ConfigResource;

/// Whose clock sets a record's timestamp: the producer's or the broker's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    CreateTime,
    LogAppendTime,
}

/// A topic's effective configuration, typed. Resolved once per change, read per request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// The name of `wal_profile`.
    pub wal_profile_name: Arc<str>,
    pub wal_profile: Arc<WalProfile>,
    pub max_message_bytes: i32,
    /// The largest record in a compressed batch, if there is a limit.
    pub max_decompressed_bytes: Option<i32>,
    /// `None`: batches are stored as their producers have compressed them.
    pub compression: Option<StoredCompression>,
    /// `flush.messages` or `flush.ms` is set: no record is acknowledged before it is flushed, whatever the profile says.
    pub limits_unflushed: bool,
    pub timestamp_type: TimestampType,
    pub timestamp_before_max_ms: i64,
    pub timestamp_after_max_ms: i64,
    /// `None` if it is not set: the default depends on the number of replicas.
    pub min_insync_replicas: Option<i32>,
    /// A replica that is not in sync may be elected if no other one runs.
    pub unclean_election: bool,
    /// `chronik.leader.racks`
    pub leader_racks: Vec<String>,
    pub segment_bytes: i32,
    pub segment_ms: i64,
    pub cleanup: Cleanup,
    /// -1: no limit.
    pub retention_ms: i64,
    /// -1: no limit.
    pub retention_bytes: i64,
    pub tier: Tiering,
    pub file_delete_delay_ms: i64,
    pub compaction: Compaction,
    pub throttled_as_leader: ThrottledPartitions,
    pub throttled_as_follower: ThrottledPartitions,
}

/// The partitions of a topic whose replica on this broker is throttled (KIP-73).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ThrottledPartitions {
    All,
    Listed(BTreeSet<i32>),
}

impl ThrottledPartitions {
    fn parse(replicas: &str, broker: BrokerId) -> ThrottledPartitions {
        let here = |replica: &str| {
            let (partition, id) = replica.trim().split_once(':')?;
            partition.parse().ok().filter(|_| id.parse() == Ok(broker.0))
        };
        match replicas {
            "*" => ThrottledPartitions::All,
            _ => ThrottledPartitions::Listed(replicas.split(',').filter_map(here).collect()),
        }
    }

    pub fn contains(&self, partition: i32) -> bool {
        match self {
            ThrottledPartitions::All => true,
            ThrottledPartitions::Listed(partitions) => partitions.contains(&partition),
        }
    }
}

/// How a topic compresses its batches (`compression.type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredCompression {
    pub codec: Compression,
    /// The value of `compression.CODEC.level`; 0 for codecs without levels.
    pub level: i32,
}

impl StoredCompression {
    /// `None` for `producer`, which keeps the codec of each batch.
    fn of(values: TopicValues<'_>) -> Option<StoredCompression> {
        let (codec, level) = match values.get::<String>("compression.type").as_str() {
            "uncompressed" => (Compression::None, 0),
            "snappy" => (Compression::Snappy, 0),
            "gzip" => (Compression::Gzip, values.get("compression.gzip.level")),
            "lz4" => (Compression::Lz4, values.get("compression.lz4.level")),
            "zstd" => (Compression::Zstd, values.get("compression.zstd.level")),
            _ => return None,
        };
        Some(StoredCompression { codec, level })
    }
}

/// What happens to old records (`cleanup.policy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleanup {
    pub delete: bool,
    pub compact: bool,
}

/// How a compacted topic is cleaned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// In millionths.
    pub min_dirty_ratio: u32,
    pub min_lag_ms: i64,
    pub max_lag_ms: i64,
    pub delete_retention_ms: i64,
}

impl Compaction {
    fn of(values: TopicValues<'_>) -> Compaction {
        Compaction {
            min_dirty_ratio: (values.get::<f64>("min.cleanable.dirty.ratio") * 1e6) as u32,
            min_lag_ms: values.get("min.compaction.lag.ms"),
            max_lag_ms: values.get("max.compaction.lag.ms"),
            delete_retention_ms: values.get("delete.retention.ms"),
        }
    }
}

impl TopicConfig {
    /// What is kept on the brokers and in the tier together.
    pub fn retention(&self) -> Retention {
        if !self.cleanup.delete {
            return Retention::default();
        }
        Retention {
            max_age_ms: (self.retention_ms >= 0).then_some(self.retention_ms),
            max_bytes: u64::try_from(self.retention_bytes).ok(),
        }
    }

    /// The default settings. A new topic has them while the delta that creates it is being replayed.
    pub fn unresolved() -> TopicConfig {
        let empty = MetadataImage::empty(Arc::new(LocalConfig::default()));
        Resolver::new(&empty).resolve(None)
    }
}

/// Resolves the effective configuration of topics of one image.
pub struct Resolver<'a> {
    image: &'a MetadataImage,
    /// The configuration shared by all topics without settings of their own.
    plain: Option<Arc<TopicConfig>>,
    /// The compiled filters of each link, cached because compiling them is slow.
    filters: BTreeMap<&'a str, Option<Filters>>,
}

/// The values of a broker setting on the broker that holds the image: the one in effect first, then those it falls
/// back to, the default last. An invalid static value, which is also rejected at startup, counts as not set.
pub fn broker_values<'a>(
    image: &'a MetadataImage,
    setting: &'static BrokerSetting,
) -> impl Iterator<Item = (&'a str, ConfigSource)> {
    let own = ConfigResource::Broker(image.local().broker_id);
    let set = |resource: &ConfigResource| image.config(resource).and_then(|c| c.get(setting.name));
    let fixed = image.local().settings.get(setting.name);
    let fixed = fixed.filter(|value| setting.check.check(setting.name, value).is_ok());
    // Several brokers share this setting, so the file of one does not count: see `min_in_sync`.
    let fixed = fixed.filter(|_| setting.name != MIN_IN_SYNC || image.disk_generations().is_empty());
    [
        (set(&own), ConfigSource::DynamicBroker),
        (set(&ConfigResource::BrokerDefault), ConfigSource::DynamicDefaultBroker),
        (fixed, ConfigSource::StaticBroker),
    ]
    .into_iter()
    .filter_map(|(value, source)| Some((value?.as_str(), source)))
    .chain([(default_of(image, setting), ConfigSource::Default)])
}

/// A warning for each setting in the configuration of the broker that holds the image whose value is not the one in effect.
pub fn overruled_settings(image: &MetadataImage) -> Vec<String> {
    image
        .local()
        .settings
        .iter()
        .filter_map(|(name, configured)| overruled(image, name, configured))
        .collect()
}

/// Says so if the configuration asks for more in-sync replicas than the cluster requires, although nobody has lowered that number.
pub fn ignored_min_in_sync(image: &MetadataImage) -> Option<String> {
    let configured = image.local().settings.get(MIN_IN_SYNC)?;
    let (value, source) = broker_value(image, broker_setting(MIN_IN_SYNC)?);
    // The default rises as the expected brokers join.
    let expected = default_min_in_sync(image.expected_brokers.map_or(0, usize::from));
    let is_stricter = configured.parse::<usize>().ok()? > expected.max(value.parse().ok()?);
    overruled(image, MIN_IN_SYNC, configured).filter(|_| is_stricter && source == ConfigSource::Default)
}

fn overruled(image: &MetadataImage, name: &str, configured: &str) -> Option<String> {
    let (value, source) = broker_value(image, broker_setting(name)?);
    let (scope, flag) = match source {
        ConfigSource::DynamicBroker => ("this broker", format!("--broker {}", image.local().broker_id)),
        ConfigSource::Default if name == MIN_IN_SYNC => ("the cluster by default", "--cluster".to_string()),
        ConfigSource::DynamicDefaultBroker => ("the cluster", "--cluster".to_string()),
        _ => return None,
    };
    (value != configured).then(|| {
        format!(
            "{name}={configured} in the configuration has no effect, because {value} is set for {scope}. To use \
             it, run `chronik configs alter {flag} --config {name}={configured}`"
        )
    })
}

/// The default of a setting. With safe defaults, the replication factor and `min.insync.replicas` depend on the number
/// of brokers.
fn default_of(image: &MetadataImage, setting: &BrokerSetting) -> &'static str {
    let brokers = || image.uncordoned().count();
    match setting.name {
        _ if !image.has_safe_defaults() => setting.default,
        DEFAULT_FACTOR => replicas_text(brokers()),
        MIN_IN_SYNC => replicas_text(default_min_in_sync(brokers())),
        _ => setting.default,
    }
}

/// A number of replicas, from one to [`DEFAULT_REPLICAS`](crate::metadata::image::DEFAULT_REPLICAS).
fn replicas_text(count: usize) -> &'static str {
    match count {
        0 | 1 => "1",
        2 => "2",
        _ => "3",
    }
}

/// The value of a broker setting in effect on the broker that holds the image, and its source.
pub fn broker_value<'a>(
    image: &'a MetadataImage,
    setting: &'static BrokerSetting,
) -> (&'a str, ConfigSource) {
    broker_values(image, setting).next().unwrap_or((setting.default, ConfigSource::Default))
}

/// How many replicas a topic gets that is created without a number.
pub const DEFAULT_FACTOR: &str = "default.replication.factor";

/// Whether a replica that is not in sync may be elected.
pub const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";

/// How many replicas must be in sync to commit records.
pub const MIN_IN_SYNC: &str = "min.insync.replicas";

/// [`MIN_IN_SYNC`] for a topic with these settings. Controller and leaders use it to decide which replicas have all
/// committed records, so it must be the same on all brokers: what is set for a single one does not count. `None` if it
/// depends on the number of replicas.
pub fn min_in_sync(image: &MetadataImage, own: Option<&ConfigMap>) -> Option<i32> {
    let of_cluster = || parse_entry(image.config(&ConfigResource::BrokerDefault), MIN_IN_SYNC);
    parse_entry(own, MIN_IN_SYNC).or_else(of_cluster).or((!image.has_safe_defaults()).then_some(1))
}

/// [`LEADER_RACKS`] of a topic with these settings.
pub fn leader_racks(own: Option<&ConfigMap>) -> Vec<String> {
    let racks = own.and_then(|own| own.get(LEADER_RACKS));
    racks.into_iter().flat_map(|racks| racks.split_terminator(',')).map(str::to_string).collect()
}

/// The values of a topic setting for topics without one of their own: the one in effect first, each with the name under
/// which it is set.
pub fn topic_fallbacks<'a>(
    image: &'a MetadataImage,
    setting: &TopicSetting,
) -> impl Iterator<Item = (&'static str, &'a str, ConfigSource)> + use<'a> {
    let (broker, default) = match setting.fallback {
        Fallback::Broker(name) => (broker_setting(name), None),
        Fallback::Default(value) => (None, Some((setting.name, value, ConfigSource::Default))),
        Fallback::Unset => (None, None),
    };
    let of_brokers = broker.into_iter().flat_map(move |broker| {
        broker_values(image, broker).map(move |(value, source)| (broker.name, value, source))
    });
    of_brokers.chain(default)
}

impl<'a> Resolver<'a> {
    pub fn new(image: &'a MetadataImage) -> Resolver<'a> {
        Resolver { image, plain: None, filters: BTreeMap::new() }
    }

    /// The effective configuration of the topic of this name, whether it exists or not.
    pub fn topic(&mut self, name: &str) -> Arc<TopicConfig> {
        let mut config = self.by_settings(name);
        // A linked topic follows the source's log start instead of applying retention, because the source's retention
        // may have grown since the setting was copied.
        if let Some(filters) =
            self.link_filters(name).filter(|filters| filters.follows_setting("retention.ms"))
        {
            let config = Arc::make_mut(&mut config);
            config.retention_ms = -1;
            if filters.follows_setting("retention.bytes") {
                config.retention_bytes = -1;
            }
        }
        config
    }

    /// The filters of the link that copies this topic.
    fn link_filters(&mut self, topic: &str) -> Option<&Filters> {
        let image = self.image;
        let link = &image.topic(topic)?.active_link()?.link;
        self.filters.entry(link).or_insert_with(|| image.link(link)?.spec.check().ok()).as_ref()
    }

    fn by_settings(&mut self, name: &str) -> Arc<TopicConfig> {
        match self.image.config(&ConfigResource::Topic(name.to_string())) {
            own if name == TRANSACTIONS_TOPIC => {
                let mut config = self.resolve(own);
                // As in Kafka. A coordinator that has forgotten a transaction blocks the consumers of topics that have
                // lost nothing.
                config.unclean_election &= own.is_none_or(|own| own.contains_key(UNCLEAN_ELECTION));
                // A restored cluster has no open transactions.
                config.tier.is_enabled = false;
                config.tier.uploads = false;
                Arc::new(config)
            }
            // A restore needs the offsets of groups, whichever topics have the tier.
            own if [OFFSETS_TOPIC, SHARE_STATE_TOPIC].contains(&name) && tier::has_store(self.image) => {
                let mut own = own.cloned().unwrap_or_default();
                own.entry(tier::ENABLE.to_string()).or_insert_with(|| "true".to_string());
                own.entry("remote.copy.lag.ms".to_string()).or_insert_with(|| "0".to_string());
                Arc::new(self.resolve(Some(&own)))
            }
            Some(own) => Arc::new(self.resolve(Some(own))),
            None => {
                let default = self.plain.take().unwrap_or_else(|| Arc::new(self.resolve(None)));
                self.plain.insert(default).clone()
            }
        }
    }

    /// The effective configuration of a topic with these settings of its own.
    pub fn resolve(&self, own: Option<&ConfigMap>) -> TopicConfig {
        let values = TopicValues { image: self.image, own };
        let text = |name: &str| values.get::<String>(name);
        let throttled = |name: &str| ThrottledPartitions::parse(&text(name), self.image.local().broker_id);

        let (wal_profile_name, wal_profile) = self.wal_profile(&text("chronik.wal.profile"));
        let cleanup_policy = text("cleanup.policy");

        // For these three settings, the largest valid value stands for no limit.
        let max_decompressed_bytes =
            Some(values.get("max.decompressed.message.bytes")).filter(|max| *max < RECORD_BYTES_MAX);
        let limits_unflushed =
            ["flush.messages", "flush.ms"].iter().any(|name| values.get::<i64>(name) != i64::MAX);

        TopicConfig {
            wal_profile_name,
            wal_profile,
            max_message_bytes: values.get("max.message.bytes"),
            max_decompressed_bytes,
            compression: StoredCompression::of(values),
            limits_unflushed,
            timestamp_type: match text("message.timestamp.type").as_str() {
                "LogAppendTime" => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            timestamp_before_max_ms: values.get("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: values.get("message.timestamp.after.max.ms"),
            // Not from `values`: the minimum must be the same on all brokers, so a single broker's setting does not count.
            min_insync_replicas: min_in_sync(self.image, own),
            unclean_election: values.get(UNCLEAN_ELECTION),
            leader_racks: leader_racks(own),
            segment_bytes: values.get("segment.bytes"),
            segment_ms: values.get("segment.ms"),
            cleanup: Cleanup {
                delete: cleanup_policy.contains("delete"),
                compact: cleanup_policy.contains("compact"),
            },
            retention_ms: values.get("retention.ms"),
            retention_bytes: values.get("retention.bytes"),
            tier: Tiering::of(values),
            file_delete_delay_ms: values.get("file.delete.delay.ms"),
            throttled_as_leader: throttled("leader.replication.throttled.replicas"),
            throttled_as_follower: throttled("follower.replication.throttled.replicas"),
            compaction: Compaction::of(values),
        }
    }

    /// The profile with this name. If the static configuration names one that does not exist, this is the default
    /// profile with its own name.
    fn wal_profile(&self, name: &str) -> (Arc<str>, Arc<WalProfile>) {
        let find = |name: &str| self.image.wal_profiles().get_key_value(name);
        let found = find(name).or_else(|| find(DEFAULT_PROFILE));
        let (name, profile) = found.expect("a delta cannot remove a built-in profile");
        (name.clone(), profile.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::record::MetadataRecord;

    #[test]
    fn a_topics_compression_has_the_level_of_its_codec() {
        let set = |resource: &ConfigResource, name: &str, value: &str| MetadataRecord::Config {
            resource: resource.clone(),
            name: name.to_string(),
            value: Some(value.to_string()),
        };
        let (brokers, topic) = (ConfigResource::BrokerDefault, ConfigResource::Topic("t".to_string()));
        let records = [
            MetadataRecord::Topic { name: "t".to_string(), topic_id: Default::default() },
            set(&brokers, "compression.type", "zstd"),
            set(&brokers, "compression.gzip.level", "2"),
            set(&topic, "compression.type", "gzip"),
            set(&topic, "flush.ms", "1000"),
        ];
        let image = MetadataImage::from_records(Arc::new(LocalConfig::default()), 5, &records).unwrap();
        let resolved = |name| {
            let config = Resolver::new(&image).topic(name);
            (config.compression.map(|c| (c.codec, c.level)), config.limits_unflushed)
        };
        assert_eq!(resolved("t"), (Some((Compression::Gzip, 2)), true));
        assert_eq!(resolved("other"), (Some((Compression::Zstd, 3)), false));
        assert_eq!(TopicConfig::unresolved().compression, None);
    }
}
