//! WAL profiles: how quickly a topic's records are committed, how many may be queued, and its share of a busy disk.
//!
//! A profile's limits are upper bounds, not a schedule: its policy decides when a group is written.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// When a waiting entry is written at the latest, unless the group is full before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PolicyKind {
    /// Commit as soon as the device has a free slot, and collect entries while it is busy.
    Pipelined,
    /// Wait only while that saves processor time or a flush: see [`super::adaptive`]. The default.
    Adaptive,
    /// Wait by fixed thresholds (over 100 waiting: 10 ms; over 10: 50 ms; else 100 ms). Kept for
    /// comparison in the benchmark.
    AdaptiveThresholds,
    /// After an interval or at a size, whichever comes first.
    Hybrid,
    /// Every `max_delay_us`, regardless of what is waiting. Kept as the baseline of the benchmark.
    Fixed,
}

impl PolicyKind {
    pub const ALL: [PolicyKind; 5] = [
        PolicyKind::Pipelined,
        PolicyKind::Adaptive,
        PolicyKind::AdaptiveThresholds,
        PolicyKind::Hybrid,
        PolicyKind::Fixed,
    ];

    pub fn name(self) -> &'static str {
        match self {
            PolicyKind::Pipelined => "pipelined",
            PolicyKind::Adaptive => "adaptive",
            PolicyKind::AdaptiveThresholds => "adaptive-thresholds",
            PolicyKind::Hybrid => "hybrid",
            PolicyKind::Fixed => "fixed",
        }
    }
}

/// What an acknowledgement guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AckMode {
    /// The record is on disk.
    Durable,
    /// The record is in the WAL's buffer and will be on disk within `max_delay_us`. A crash may lose it. Applies to
    /// non-idempotent `acks=1` only; everything else stays durable.
    Buffered,
    /// With `acks=all`: all in-sync replicas have the record, and a majority of the replicas has it on disk.
    Quorum,
    /// With `acks=all`: all in-sync replicas have the record, and are about to flush it.
    Replicated,
}

impl AckMode {
    pub const ALL: [AckMode; 4] = [AckMode::Durable, AckMode::Buffered, AckMode::Quorum, AckMode::Replicated];

    pub fn name(self) -> &'static str {
        match self {
            AckMode::Durable => "durable",
            AckMode::Buffered => "buffered",
            AckMode::Quorum => "quorum",
            AckMode::Replicated => "replicated",
        }
    }

    /// Whether `acks=all` may be answered before all in-sync replicas have flushed.
    pub fn is_early(self) -> bool {
        matches!(self, AckMode::Quorum | AckMode::Replicated)
    }
}

/// A WAL profile. Set per topic by `chronik.wal.profile`, per broker by `--wal-profile`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalProfile {
    pub policy: PolicyKind,
    /// The longest an entry may wait for others, in microseconds.
    pub max_delay_us: u64,
    pub max_group_records: u64,
    pub max_group_bytes: u64,
    /// Records that may be queued before the broker stops reading from the connections that send them.
    pub max_queue_records: u64,
    pub max_queue_bytes: u64,
    pub ack: AckMode,
    /// `None` unless it was set. See [`WalProfile::weight_as`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}

/// The default profile of a broker.
pub const DEFAULT_PROFILE: &str = "high";

const MIB: u64 = 1 << 20;

/// The built-in profiles, each with a one-line description.
pub fn built_in() -> BTreeMap<&'static str, (WalProfile, &'static str)> {
    let high = WalProfile {
        policy: PolicyKind::Adaptive,
        max_delay_us: 100_000,
        max_group_records: 10_000,
        max_group_bytes: 50_000_000,
        max_queue_records: 50_000,
        max_queue_bytes: 64 * MIB,
        ack: AckMode::Durable,
        weight: None,
    };

    let low = WalProfile {
        policy: PolicyKind::Pipelined,
        max_delay_us: 2_000,
        max_group_records: 1_000,
        max_group_bytes: MIB,
        max_queue_records: 5_000,
        max_queue_bytes: 8 * MIB,
        ..high.clone()
    };

    let medium = WalProfile {
        max_delay_us: 10_000,
        max_group_records: 5_000,
        max_group_bytes: 10_000_000,
        max_queue_records: 20_000,
        max_queue_bytes: 32 * MIB,
        ..high.clone()
    };

    let ultra = WalProfile {
        policy: PolicyKind::Hybrid,
        max_delay_us: 5_000,
        max_group_records: 50_000,
        max_group_bytes: 50_000_000,
        max_queue_records: 100_000,
        max_queue_bytes: 128 * MIB,
        ..high.clone()
    };

    BTreeMap::from([
        ("low", (low, "small groups, short queue: the least waiting under load")),
        ("medium", (medium, "adapts to load and disk; medium limits")),
        ("high", (high, "adapts to load and disk; large limits")),
        ("ultra", (ultra, "gathers by size or 5 ms: the fewest, largest flushes")),
    ])
}

/// Why a profile setting was rejected.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum ProfileError {
    #[error(
        "unknown WAL profile field {0:?}; known: policy, max.delay.us, max.group.records, max.group.bytes, \
         max.queue.records, max.queue.bytes, ack, weight"
    )]
    UnknownField(String),
    #[error("{field}={value:?}: {why}")]
    BadValue { field: &'static str, value: String, why: String },
    #[error("invalid WAL profile name {0:?}: it must have 1 to 64 letters, digits, '-' and '_'")]
    BadName(String),
}

/// The longest configurable delay: 10 s.
const MAX_DELAY_US: u64 = 10_000_000;
const WEIGHT_MAX: u64 = 1_000;

/// The only field that a profile need not have.
pub const WEIGHT_FIELD: &str = "weight";

/// The weight of a profile that does not set one. It goes by the name, so that it also applies to a built-in profile whose changed
/// definition was stored before there were weights.
pub fn default_weight(name: &str) -> u32 {
    match name {
        "low" => 40,
        "medium" => 20,
        "ultra" => 5,
        _ => 10,
    }
}

impl WalProfile {
    /// The configuration names of the fields, in display order.
    pub const FIELDS: [&'static str; 8] = [
        "policy",
        "max.delay.us",
        "max.group.records",
        "max.group.bytes",
        "max.queue.records",
        "max.queue.bytes",
        "ack",
        WEIGHT_FIELD,
    ];

    /// The share of the disk that each of its topics gets beside other busy ones, if the profile has this name.
    pub fn weight_as(&self, name: &str) -> u32 {
        self.weight.unwrap_or_else(|| default_weight(name))
    }

    /// The value of one of [`WalProfile::FIELDS`] as a configuration value. `None` for a weight that is not set.
    pub fn get(&self, field: &str) -> Option<String> {
        Some(match field {
            "policy" => self.policy.name().to_string(),
            "max.delay.us" => self.max_delay_us.to_string(),
            "max.group.records" => self.max_group_records.to_string(),
            "max.group.bytes" => self.max_group_bytes.to_string(),
            "max.queue.records" => self.max_queue_records.to_string(),
            "max.queue.bytes" => self.max_queue_bytes.to_string(),
            "ack" => self.ack.name().to_string(),
            WEIGHT_FIELD => self.weight?.to_string(),
            _ => return None,
        })
    }

    /// Sets one field by its configuration name. On error the profile is unchanged.
    pub fn set(&mut self, field: &str, value: &str) -> Result<(), ProfileError> {
        let number = |field: &'static str, min: u64, max: u64| {
            let bad = |why: String| ProfileError::BadValue { field, value: value.to_string(), why };
            let n: u64 = value.trim().parse().map_err(|_| bad("not a whole number".to_string()))?;
            if n < min || n > max { Err(bad(format!("must be from {min} to {max}"))) } else { Ok(n) }
        };

        match field {
            "policy" => {
                let known = PolicyKind::ALL.into_iter().find(|p| p.name() == value);
                self.policy = known.ok_or_else(|| ProfileError::BadValue {
                    field: "policy",
                    value: value.to_string(),
                    why: format!("must be one of {}", PolicyKind::ALL.map(PolicyKind::name).join(", ")),
                })?;
            }
            "ack" => {
                let known = AckMode::ALL.into_iter().find(|a| a.name() == value);
                self.ack = known.ok_or_else(|| ProfileError::BadValue {
                    field: "ack",
                    value: value.to_string(),
                    why: format!("must be one of {}", AckMode::ALL.map(AckMode::name).join(", ")),
                })?;
            }
            "max.delay.us" => self.max_delay_us = number("max.delay.us", 1, MAX_DELAY_US)?,
            "max.group.records" => self.max_group_records = number("max.group.records", 1, 10_000_000)?,
            "max.group.bytes" => self.max_group_bytes = number("max.group.bytes", 4096, 1 << 30)?,
            "max.queue.records" => self.max_queue_records = number("max.queue.records", 1, 100_000_000)?,
            "max.queue.bytes" => self.max_queue_bytes = number("max.queue.bytes", 4096, 1 << 34)?,
            WEIGHT_FIELD => self.weight = Some(number(WEIGHT_FIELD, 1, WEIGHT_MAX)? as u32),
            other => return Err(ProfileError::UnknownField(other.to_string())),
        }
        Ok(())
    }
}

/// Checks the name of a profile, which becomes part of a configuration name and of a metric's label.
pub fn check_name(name: &str) -> Result<(), ProfileError> {
    let fine = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if name.is_empty() || name.len() > 64 || !name.chars().all(fine) {
        return Err(ProfileError::BadName(name.to_string()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_reads_back_as_it_was_set() {
        for (_, (profile, _)) in built_in() {
            let profile = WalProfile { weight: Some(7), ..profile };
            let mut copy = built_in()["low"].0.clone();
            for field in WalProfile::FIELDS {
                copy.set(field, &profile.get(field).unwrap()).unwrap();
            }
            assert_eq!(copy, profile);
        }
    }

    #[test]
    fn invalid_values_are_reported_and_change_nothing() {
        let mut p = built_in()["high"].0.clone();
        let before = p.clone();
        for (field, value) in [
            ("policy", "sometimes"),
            ("ack", "maybe"),
            ("max.delay.us", "0"),
            ("max.delay.us", "x"),
            ("weight", "0"),
            ("size", "1"),
        ] {
            let e = p.set(field, value).unwrap_err().to_string();
            assert!(e.contains(field) || e.contains(value), "{e}");
        }
        assert_eq!(p, before);
        assert!(check_name("bulk-1").is_ok() && check_name("a.b").is_err() && check_name("").is_err());
    }
}
