//! Settings that can be altered while the broker runs, and the values in effect.
//!
//! [`table`] lists every supported setting once ([`groups`] those of consumer groups, [`client_metrics`] those of
//! subscriptions to clients' metrics). [`resolve`] finds the value in
//! effect: the topic's own, else this broker's dynamic one, else the cluster-wide dynamic one, else the one in the static
//! configuration, else the default. Code reads it through [`settings`].
//! [`describe`] reports where each value comes from, for DescribeConfigs.

mod check;
pub mod client_metrics;
mod cordon;
pub mod describe;
pub mod groups;
pub mod resolve;
pub mod settings;
pub mod table;
pub mod tier;
pub mod tls;
mod typed;
pub mod unsupported;
pub mod wal_profiles;

use std::collections::BTreeMap;

use crate::feature_level::{FEATURE_LEVEL, FLOOR_LEVEL};
use chronik_base_protocol::ids::BrokerId;
pub use cordon::{CORDONED, check_cordoned};
pub use describe::{
    ConfigEntry, ConfigSynonym, describe_broker, describe_broker_default, describe_group,
    describe_subscription, describe_topic,
};
pub use resolve::{
    DEFAULT_FACTOR, MIN_IN_SYNC, Resolver, StoredCompression, ThrottledPartitions, TimestampType,
    TopicConfig, UNCLEAN_ELECTION, broker_value, broker_values, ignored_min_in_sync, leader_racks,
    min_in_sync, overruled_settings, topic_fallbacks,
};
pub use table::{
    BROKER_SETTINGS, BrokerSetting, Check, DELETION_PROTECTION, TOPIC_SETTINGS, TopicSetting, Update,
};
use thiserror::Error;
pub use typed::{BalanceMode, Setting, TopicValues, Value, broker_value_of};

/// The type of a setting's value, by Kafka's numbers (DescribeConfigs `ConfigType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigKind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Short = 4,
    Long = 5,
    Double = 6,
    List = 7,
    Class = 8,
    Password = 9,
}

/// Where a value comes from, by Kafka's numbers (DescribeConfigs `ConfigSource`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigSource {
    DynamicTopic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    ClientMetrics = 7,
    Group = 8,
}

/// Explicitly set static settings by name: file, environment and flags, already merged and validated.
pub type StaticBrokerConfig = BTreeMap<String, String>;

/// A setting that is fixed when the broker starts. It is not part of the metadata: the broker passes the list in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedSetting {
    pub name: &'static str,
    /// Another name for the same setting.
    pub alias: Option<&'static str>,
    /// The value of a [`ConfigKind::Password`] is never returned.
    pub kind: ConfigKind,
    /// `None`: not set by default.
    pub default: Option<&'static str>,
    pub doc: &'static str,
}

/// How long the active controller waits before it raises the feature level.
pub const LEVEL_WAIT: &str = "chronik.feature.level.wait.ms";

/// This broker's own configuration, which is not replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalConfig {
    pub broker_id: BrokerId,
    pub settings: StaticBrokerConfig,
    /// The settings that are not in [`BROKER_SETTINGS`].
    pub fixed: Vec<FixedSetting>,
    /// Makes the broker claim only the feature level of the previous release. No setting leads to this: it is for the simulator.
    pub acts_as_previous_release: bool,
}

impl LocalConfig {
    /// The newest feature level that this broker supports.
    pub fn newest_level(&self) -> u16 {
        if self.acts_as_previous_release { FLOOR_LEVEL } else { FEATURE_LEVEL }
    }

    /// Checks the value of every setting that is in the table; other settings are not checked here.
    pub fn new(broker_id: BrokerId, settings: StaticBrokerConfig) -> Result<LocalConfig, ConfigError> {
        for (name, value) in &settings {
            if let Some(setting) = table::broker_setting(name) {
                setting.check.check(name, value)?;
            }
        }
        Ok(LocalConfig { broker_id, settings, ..LocalConfig::default() })
    }

    /// The setting of this name, if it is one that cannot change while the broker runs.
    pub fn fixed(&self, name: &str) -> Option<&FixedSetting> {
        self.fixed.iter().find(|s| s.name == name || s.alias == Some(name))
    }
}

/// Why a setting was rejected. The message names the setting.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ConfigError {
    #[error("Unknown {scope} config name: {name}")]
    Unknown { scope: &'static str, name: String },
    #[error("{name} is a Kafka setting that has no effect here yet, so it is not accepted")]
    NotSupported { name: String },
    #[error("Invalid value {value} for configuration {name}: {why}")]
    BadValue { name: String, value: String, why: String },
    #[error("Cannot update these configs dynamically: [{name}]")]
    ReadOnly { name: String },
    #[error("{name} must be {relation} {other}")]
    OutOfBounds { name: &'static str, relation: &'static str, other: &'static str },
    #[error("{name} can only be set on {on}")]
    WrongResource { name: String, on: &'static str },
    #[error("WAL profile {profile} is in use by {by}: it cannot be removed")]
    ProfileInUse { profile: String, by: String },
}
