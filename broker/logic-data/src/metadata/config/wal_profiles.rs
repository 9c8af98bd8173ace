//! WAL profiles as settings: `chronik.wal.profile.NAME.FIELD`, as cluster-wide dynamic broker settings.
//!
//! Setting a field of an unknown name defines a new profile; its other fields are copied from the profile `high`.
//! Removing the name (`chronik.wal.profile.NAME`), or all of its fields, removes the profile, unless a topic or a broker
//! uses it. A built-in profile can be altered like any other, but not removed: that restores its original definition.

use std::collections::{BTreeMap, BTreeSet};

use super::table::broker_setting;
use super::{ConfigEntry, ConfigError, ConfigKind, ConfigSource, ConfigSynonym};
use crate::flow::profile::{self, DEFAULT_PROFILE, WEIGHT_FIELD, WalProfile};
use crate::metadata::image::{ConfigMap, MetadataImage};
use crate::metadata::record::{ConfigResource, MetadataRecord};

/// The setting that selects the profile of a topic, or the default profile of a broker.
pub const PROFILE_SETTING: &str = "chronik.wal.profile";

/// Splits `chronik.wal.profile.NAME` or `chronik.wal.profile.NAME.FIELD`.
pub fn parse(setting: &str) -> Option<(&str, Option<&str>)> {
    let rest = setting.strip_prefix(PROFILE_SETTING)?.strip_prefix('.')?;
    Some(match rest.split_once('.') {
        Some((name, field)) => (name, Some(field)),
        None => (rest, None),
    })
}

/// The definition that provides the fields that are not set.
fn base(name: &str) -> Option<WalProfile> {
    let mut built_in = profile::built_in();
    built_in.remove(name).or_else(|| built_in.remove(DEFAULT_PROFILE)).map(|(p, _)| p)
}

fn is_built_in(name: &str) -> bool {
    profile::built_in().contains_key(name)
}

/// The changes of one request to profiles, collected field by field.
#[derive(Default)]
pub struct ProfileEdits {
    edits: BTreeMap<String, Edit>,
}

#[derive(Default)]
struct Edit {
    remove: bool,
    /// `None` resets the field to its value in [`base`].
    fields: BTreeMap<&'static str, Option<String>>,
}

impl ProfileEdits {
    pub fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    /// Adds the change of one setting that [`parse`] recognizes; `None` removes it.
    pub fn add(&mut self, setting: &str, value: Option<&str>) -> Result<(), ConfigError> {
        let bad = |why: String| ConfigError::BadValue {
            name: setting.to_string(),
            value: value.unwrap_or_default().to_string(),
            why,
        };
        let unknown = || ConfigError::Unknown { scope: "broker", name: setting.to_string() };
        let (name, field) = parse(setting).ok_or_else(unknown)?;
        profile::check_name(name).map_err(|e| bad(e.to_string()))?;

        match (field, value) {
            (None, None) => self.edits.entry(name.to_string()).or_default().remove = true,
            (None, Some(_)) => {
                let fields = WalProfile::FIELDS.join(", ");
                return Err(bad(format!("set its fields: {setting}.FIELD, where FIELD is one of {fields}")));
            }
            (Some(field), value) => {
                let known = WalProfile::FIELDS.into_iter().find(|known| *known == field);
                let known = known
                    .ok_or_else(|| bad(profile::ProfileError::UnknownField(field.into()).to_string()))?;
                let edit = self.edits.entry(name.to_string()).or_default();
                edit.fields.insert(known, value.map(str::to_string));
            }
        }
        Ok(())
    }

    /// The metadata records that make the changes.
    pub fn records(&self, image: &MetadataImage) -> Result<Vec<MetadataRecord>, ConfigError> {
        let mut records = Vec::new();
        for (name, edit) in &self.edits {
            let before = image.wal_profile(name).map(|p| WalProfile::clone(p));
            let after = edit.apply(name, before.clone())?;
            if after != before {
                let definition = after.filter(|p| !is_built_in(name) || Some(p) != base(name).as_ref());
                records.push(MetadataRecord::WalProfile { name: name.clone(), definition });
            }
        }
        Ok(records)
    }
}

impl Edit {
    fn apply(&self, name: &str, before: Option<WalProfile>) -> Result<Option<WalProfile>, ConfigError> {
        let sets = self.fields.values().any(Option::is_some);
        // Older tools do not know the weight.
        let is_named = |field: &&str| *field == WEIGHT_FIELD || self.fields.contains_key(field);
        let removes = self.remove || WalProfile::FIELDS.iter().all(is_named);
        if !sets && (removes || before.is_none()) {
            return Ok(base(name).filter(|_| is_built_in(name)));
        }
        let fallback = base(name);
        let start = before.filter(|_| !self.remove).or_else(|| fallback.clone());
        let Some(mut definition) = start else { return Ok(None) };
        for (field, value) in &self.fields {
            let Some(value) = value.clone().or_else(|| fallback.as_ref()?.get(field)) else {
                // Only the weight has no value to fall back on.
                definition.weight = None;
                continue;
            };
            definition.set(field, &value).map_err(|e| ConfigError::BadValue {
                name: format!("{PROFILE_SETTING}.{name}.{field}"),
                value,
                why: e.to_string(),
            })?;
        }
        Ok(Some(definition))
    }
}

/// Checks that no removed profile is still in use; `image` is the metadata after the change.
pub fn check_in_use(image: &MetadataImage, removed: &BTreeSet<&str>) -> Result<(), ConfigError> {
    let removed_profile = |name: Option<&String>| {
        name.filter(|n| removed.contains(n.as_str()) && image.wal_profile(n).is_none()).cloned()
    };
    let named = |config: &ConfigMap| removed_profile(config.get(PROFILE_SETTING));
    for (resource, config) in image.configs() {
        if let Some(profile) = named(config) {
            let by = match resource {
                ConfigResource::Topic(topic) => format!("topic {topic}"),
                ConfigResource::Group(group) => format!("group {group}"),
                ConfigResource::ClientMetrics(name) => format!("client metrics subscription {name}"),
                ConfigResource::Broker(id) => format!("broker {id}"),
                ConfigResource::BrokerDefault => "the cluster-wide broker default".to_string(),
            };
            return Err(ConfigError::ProfileInUse { profile, by });
        }
    }

    match removed_profile(image.local().settings.get(PROFILE_SETTING)) {
        Some(profile) => {
            let by = format!("the static configuration of broker {}", image.local().broker_id);
            Err(ConfigError::ProfileInUse { profile, by })
        }
        None => Ok(()),
    }
}

/// Which fields of the profiles are described.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fields {
    All,
    /// Only those that differ from the built-in ones, and without the built-in value as a synonym.
    Changed,
}

/// The fields of all profiles as broker settings.
pub(super) fn describe(image: &MetadataImage, fields: Fields) -> Vec<ConfigEntry> {
    let mut entries = Vec::new();
    for (profile_name, definition) in image.wal_profiles() {
        let built_in = base(profile_name).filter(|_| is_built_in(profile_name));
        for field in WalProfile::FIELDS {
            let name = format!("{PROFILE_SETTING}.{profile_name}.{field}");
            let value = definition.get(field);
            let default = built_in.as_ref().and_then(|p| p.get(field));
            let source =
                if value == default { ConfigSource::Default } else { ConfigSource::DynamicDefaultBroker };
            let default_weight =
                (field == WEIGHT_FIELD).then(|| profile::default_weight(profile_name).to_string());
            let (value, default) = (value.or(default_weight.clone()), default.or(default_weight));
            if fields == Fields::Changed && source == ConfigSource::Default {
                continue;
            }

            // The value that was set comes first, then the built-in one that it overrides.
            let mut synonyms = Vec::new();
            if source != ConfigSource::Default {
                synonyms.push(ConfigSynonym { name: name.clone(), value: value.clone(), source });
            }
            if let Some(default) = default.filter(|_| fields == Fields::All) {
                let name = name.clone();
                let source = ConfigSource::Default;
                synonyms.push(ConfigSynonym { name, value: Some(default), source });
            }

            entries.push(ConfigEntry {
                name,
                value,
                source,
                kind: if matches!(field, "policy" | "ack") { ConfigKind::String } else { ConfigKind::Long },
                read_only: false,
                sensitive: false,
                synonyms,
                doc: field_doc(field),
            });
        }
    }
    entries
}

fn field_doc(field: &str) -> &'static str {
    match field {
        "policy" => {
            "The policy that decides when waiting records are written to the WAL as one group: pipelined, adaptive, \
             adaptive-thresholds, hybrid or fixed."
        }
        "max.delay.us" => "The maximum time records wait for others to form a group, in microseconds.",
        "max.group.records" => "The maximum number of records written to the WAL as one group.",
        "max.group.bytes" => "The maximum size of one group of records, in bytes.",
        "max.queue.records" => {
            "The maximum number of records waiting for the WAL. At the limit, the broker stops reading from the \
             connections that send them."
        }
        "max.queue.bytes" => {
            "The maximum size of all records waiting for the WAL, in bytes. At the limit, the broker stops reading \
             from the connections that send them."
        }
        "ack" => {
            "What an acknowledgement waits for. durable: the flush, with acks=all of all in-sync replicas. quorum: \
             with acks=all, the flush of a majority. replicated: with acks=all, until all in-sync replicas have the \
             record in memory. buffered: with acks=1, nothing, so that a crash can lose acknowledged records."
        }
        WEIGHT_FIELD => {
            "The share of a disk at its limit that each topic with this profile gets, relative to the weights of the \
             other busy topics."
        }
        _ => "",
    }
}

/// Checks that the profile selected by a setting exists.
pub fn check_exists(image: &MetadataImage, setting: &str, value: &str) -> Result<(), ConfigError> {
    let is_profile = broker_setting(setting).is_some_and(|s| s.name == PROFILE_SETTING);
    if !is_profile || image.wal_profile(value).is_some() {
        return Ok(());
    }
    let known: Vec<&str> = image.wal_profiles().keys().map(|n| &**n).collect();
    Err(ConfigError::BadValue {
        name: setting.to_string(),
        value: value.to_string(),
        why: format!("no such WAL profile; the defined profiles are {}", known.join(", ")),
    })
}
