//! Every setting with its value and the source of that value, for DescribeConfigs.

use chronik_base_protocol::ids::BrokerId;

use super::client_metrics::SUBSCRIPTION_SETTINGS;
use super::groups::{GROUP_SETTINGS, GroupDefault};
use super::resolve::{MIN_IN_SYNC, min_in_sync};
use super::table::{BROKER_SETTINGS, Fallback, TOPIC_SETTINGS, Update, broker_setting};
use super::tls::TlsKey;
use super::{
    ConfigKind, ConfigSource, FixedSetting, LocalConfig, broker_values, topic_fallbacks, wal_profiles,
};
use crate::metadata::image::{MetadataImage, default_min_in_sync};
use crate::metadata::record::ConfigResource;

/// A value of a setting, in effect or as a fallback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigSynonym {
    pub name: String,
    pub value: Option<String>,
    pub source: ConfigSource,
}

/// One setting of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    pub name: String,
    /// `None` if the setting is sensitive or has no value.
    pub value: Option<String>,
    pub source: ConfigSource,
    pub kind: ConfigKind,
    pub read_only: bool,
    pub sensitive: bool,
    /// The value in effect first, then the values it falls back to, in order.
    pub synonyms: Vec<ConfigSynonym>,
    pub doc: &'static str,
}

fn synonym(name: &str, value: &str, source: ConfigSource) -> ConfigSynonym {
    ConfigSynonym { name: name.to_string(), value: Some(value.to_string()), source }
}

/// A writable entry with the value of its first synonym; `None` if there is none.
fn entry(
    name: &str,
    kind: ConfigKind,
    synonyms: Vec<ConfigSynonym>,
    doc: &'static str,
) -> Option<ConfigEntry> {
    let first = synonyms.first()?;
    let value = first.value.clone();
    let source = first.source;
    Some(ConfigEntry {
        name: name.to_string(),
        value,
        source,
        kind,
        read_only: false,
        sensitive: false,
        synonyms,
        doc,
    })
}

/// The settings of a topic, whether it exists or not, sorted by name.
pub fn describe_topic(image: &MetadataImage, topic: &str) -> Vec<ConfigEntry> {
    let own = image.config(&ConfigResource::Topic(topic.to_string()));
    let described = TOPIC_SETTINGS.iter().filter_map(|s| {
        let set = own.and_then(|c| c.get(s.name)).map(|v| synonym(s.name, v, ConfigSource::DynamicTopic));
        let fallbacks = topic_fallbacks(image, s).map(|(name, v, source)| synonym(name, v, source));
        let mut described = entry(s.name, s.kind, set.into_iter().chain(fallbacks).collect(), s.doc)?;
        if let Fallback::Default(_) = s.fallback {
            // As in Kafka, only brokers' settings count as synonyms of a default.
            described.synonyms.retain(|synonym| synonym.source != ConfigSource::Default);
        }
        if s.name == MIN_IN_SYNC {
            describe_min_in_sync(image, topic, &mut described);
        }
        Some(described)
    });
    described.collect()
}

/// Where nothing is set, the value depends on the topic's replicas. In a cluster, one broker's configuration file does not count.
fn describe_min_in_sync(image: &MetadataImage, topic: &str, described: &mut ConfigEntry) {
    let own = image.config(&ConfigResource::Topic(topic.to_string()));
    let is_alone = image.disk_generations().is_empty();
    if min_in_sync(image, own).is_none()
        && (described.source == ConfigSource::Default || !is_alone)
        && let Some(first) = image.topic(topic).and_then(|topic| topic.partitions.first())
    {
        let value = default_min_in_sync(first.original().len()).to_string();
        described.synonyms = vec![synonym(MIN_IN_SYNC, &value, ConfigSource::Default)];
        described.value = Some(value);
        described.source = ConfigSource::Default;
    }
}

/// The settings of a consumer group, whether it exists or not, sorted by name.
pub fn describe_group(image: &MetadataImage, group: &str) -> Vec<ConfigEntry> {
    let own = image.config(&ConfigResource::Group(group.to_string()));
    let described = GROUP_SETTINGS.iter().filter_map(|s| {
        let set = own.and_then(|c| c.get(s.name)).map(|v| synonym(s.name, v, ConfigSource::Group));
        let mut synonyms: Vec<_> = set.into_iter().collect();
        match s.default {
            GroupDefault::Broker { name, .. } => {
                synonyms.extend(
                    broker_values(image, broker_setting(name)?).map(|(v, source)| synonym(name, v, source)),
                );
            }
            GroupDefault::Value(value) => synonyms.push(synonym(s.name, value, ConfigSource::Default)),
        }
        entry(s.name, s.kind, synonyms, s.doc)
    });
    described.collect()
}

/// The settings of a subscription to clients' metrics, whether it exists or not, sorted by name.
pub fn describe_subscription(image: &MetadataImage, name: &str) -> Vec<ConfigEntry> {
    let own = image.config(&ConfigResource::ClientMetrics(name.to_string()));
    let described = SUBSCRIPTION_SETTINGS.iter().filter_map(|s| {
        let set = own.and_then(|c| c.get(s.name)).map(|v| synonym(s.name, v, ConfigSource::ClientMetrics));
        let default = synonym(s.name, s.default, ConfigSource::Default);
        let mut described = entry(s.name, s.kind, set.into_iter().chain([default]).collect(), s.doc)?;
        // As in Kafka, the default is no synonym.
        described.synonyms.retain(|synonym| synonym.source != ConfigSource::Default);
        Some(described)
    });
    described.collect()
}

/// The limits that `kafka-reassign-partitions` sets and removes.
const THROTTLE_RATES: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// The settings of one broker, sorted by name. Only the broker itself knows its static settings: for another broker,
/// this lists only its dynamic ones.
pub fn describe_broker(image: &MetadataImage, broker: BrokerId) -> Vec<ConfigEntry> {
    if broker != image.local().broker_id {
        return describe_set(image, &ConfigResource::Broker(broker), ConfigSource::DynamicBroker);
    }
    let mut entries: Vec<ConfigEntry> = BROKER_SETTINGS
        .iter()
        // As in Kafka. After it has removed a throttle, Cruise Control waits until it is no longer listed.
        .filter(|s| {
            !THROTTLE_RATES.contains(&s.name) || super::broker_value(image, s).1 != ConfigSource::Default
        })
        .filter_map(|s| {
            let synonyms = broker_values(image, s).map(|(v, source)| synonym(s.name, v, source)).collect();
            let described = entry(s.name, s.kind, synonyms, s.doc)?;
            Some(ConfigEntry { read_only: s.update == Update::ReadOnly, ..described })
        })
        .collect();
    entries.extend(wal_profiles::describe(image, wal_profiles::Fields::All));
    entries.extend(describe_tls(image, broker));
    entries.extend(image.local().fixed.iter().map(|s| describe_fixed(image.local(), s)));
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    entries
}

/// The TLS settings of a broker that were altered dynamically.
fn describe_tls(image: &MetadataImage, broker: BrokerId) -> impl Iterator<Item = ConfigEntry> {
    image.config(&ConfigResource::Broker(broker)).into_iter().flatten().filter_map(|(name, value)| {
        let kind = TlsKey::parse(name)?.kind?;
        // A key may have been pasted in the place of its file.
        let sensitive = kind == ConfigKind::Password || value.contains("-----");
        let value = (!sensitive).then(|| value.clone());
        let set = ConfigSynonym { name: name.clone(), value, source: ConfigSource::DynamicBroker };
        let doc = "Replaces this key for TLS of the broker's configuration file, for one listener.";
        Some(ConfigEntry { sensitive, ..entry(name, kind, vec![set], doc)? })
    })
}

/// Settings without a value are included, as in Kafka.
fn describe_fixed(local: &LocalConfig, setting: &FixedSetting) -> ConfigEntry {
    let FixedSetting { name, kind, default, doc, .. } = *setting;
    let set = local.settings.get(name).map(|v| synonym(name, v, ConfigSource::StaticBroker));
    let default = default.map(|v| synonym(name, v, ConfigSource::Default));
    let mut synonyms: Vec<ConfigSynonym> = set.into_iter().chain(default).collect();
    let sensitive = kind == ConfigKind::Password;
    if sensitive {
        for synonym in &mut synonyms {
            synonym.value = None;
        }
    }
    let first = synonyms.first();
    let value = first.and_then(|s| s.value.clone());
    let source = first.map_or(ConfigSource::Default, |s| s.source);
    ConfigEntry { name: name.to_string(), value, source, kind, read_only: true, sensitive, synonyms, doc }
}

/// The cluster-wide dynamic settings, sorted by name; no defaults, as in Kafka.
pub fn describe_broker_default(image: &MetadataImage) -> Vec<ConfigEntry> {
    let mut entries = describe_set(image, &ConfigResource::BrokerDefault, ConfigSource::DynamicDefaultBroker);
    entries.extend(wal_profiles::describe(image, wal_profiles::Fields::Changed));
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    entries
}

fn describe_set(image: &MetadataImage, resource: &ConfigResource, source: ConfigSource) -> Vec<ConfigEntry> {
    let set = image.config(resource).into_iter().flatten();
    let described = set.filter_map(|(name, value)| {
        let s = broker_setting(name)?;
        let described = entry(s.name, s.kind, vec![synonym(name, value, source)], s.doc)?;
        Some(ConfigEntry { read_only: s.update == Update::ReadOnly, ..described })
    });
    described.collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::metadata::config::LocalConfig;
    use crate::metadata::record::MetadataRecord;

    fn set(resource: ConfigResource, name: &str, value: &str) -> MetadataRecord {
        MetadataRecord::Config { resource, name: name.to_string(), value: Some(value.to_string()) }
    }

    #[test]
    fn throttle_rates_are_listed_only_where_they_are_set() {
        let local = Arc::new(LocalConfig::new(BrokerId(1), BTreeMap::new()).unwrap());
        for name in ["leader.replication.throttled.rate", "replica.alter.log.dirs.io.max.bytes.per.second"] {
            let is_listed = |records: &[MetadataRecord]| {
                let image = MetadataImage::from_records(local.clone(), 1, records).unwrap();
                describe_broker(&image, BrokerId(1)).iter().any(|entry| entry.name == name)
            };
            assert!(!is_listed(&[]), "{name}");
            assert!(is_listed(&[set(ConfigResource::Broker(BrokerId(1)), name, "9")]), "{name}");
        }
    }

    #[test]
    fn synonyms_go_from_the_topic_to_the_default() {
        let settings = BTreeMap::from([
            ("message.max.bytes".to_string(), "4000".to_string()),
            ("admin.token".to_string(), "hush".to_string()),
            ("admin.token.file".to_string(), "/etc/token".to_string()),
        ]);
        let fixed = |name, kind, default| FixedSetting { name, alias: None, kind, default, doc: "d" };
        let local = LocalConfig {
            fixed: vec![
                fixed("admin.token", ConfigKind::Password, None),
                fixed("admin.token.file", ConfigKind::String, None),
                fixed("broker.rack", ConfigKind::String, None),
                fixed("requests.max", ConfigKind::Int, Some("7")),
            ],
            ..LocalConfig::new(BrokerId(1), settings).unwrap()
        };
        let local = Arc::new(local);
        let topic = MetadataRecord::Topic { name: "t".to_string(), topic_id: Default::default() };
        let records = [
            topic,
            set(ConfigResource::Topic("t".to_string()), "max.message.bytes", "1000"),
            set(ConfigResource::Broker(BrokerId(1)), "message.max.bytes", "2000"),
            set(ConfigResource::BrokerDefault, "message.max.bytes", "3000"),
        ];
        let image = MetadataImage::from_records(local, 4, &records).unwrap();
        let entries = describe_topic(&image, "t");
        let e = entries.iter().find(|e| e.name == "max.message.bytes").unwrap();
        let synonyms: Vec<(&str, &str, i8)> = e
            .synonyms
            .iter()
            .map(|s| (s.name.as_str(), s.value.as_deref().unwrap(), s.source as i8))
            .collect();
        let expected = [
            ("max.message.bytes", "1000", 1),
            ("message.max.bytes", "2000", 2),
            ("message.max.bytes", "3000", 3),
            ("message.max.bytes", "4000", 4),
            ("message.max.bytes", "1048588", 5),
        ];
        assert_eq!(synonyms, expected);
        assert_eq!((e.value.as_deref(), e.source), (Some("1000"), ConfigSource::DynamicTopic));

        let broker = describe_broker(&image, BrokerId(1));
        assert!(broker.is_sorted_by(|a, b| a.name < b.name), "sorted and unique");
        let find = |name: &str| broker.iter().find(|e| e.name == name).unwrap();
        assert_eq!(find("message.max.bytes").value.as_deref(), Some("2000"));
        assert!(find("admin.token").sensitive && find("admin.token").value.is_none());
        assert!(find("admin.token").synonyms.iter().all(|s| s.value.is_none()));
        assert_eq!(find("admin.token.file").value.as_deref(), Some("/etc/token"));
        let rack = find("broker.rack");
        assert_eq!(
            (rack.value.as_deref(), rack.source, rack.synonyms.len()),
            (None, ConfigSource::Default, 0)
        );
        assert_eq!(
            (find("requests.max").value.as_deref(), find("requests.max").read_only),
            (Some("7"), true)
        );
        assert!(find("num.partitions").read_only);
        assert_eq!(find("chronik.wal.profile.high.policy").value.as_deref(), Some("adaptive"));

        let default: Vec<String> = describe_broker_default(&image).into_iter().map(|e| e.name).collect();
        assert_eq!(default, ["message.max.bytes"]);
    }
}
