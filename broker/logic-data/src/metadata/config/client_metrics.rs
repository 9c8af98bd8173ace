//! Settings of subscriptions to clients' metrics (KIP-714): which clients are to push which metrics, and how often.

use std::collections::BTreeMap;

use regex::Regex;
use thiserror::Error;

use super::table::Check;
use super::{ConfigError, ConfigKind};
use crate::pattern;

/// A setting of a subscription.
#[derive(Debug)]
pub struct SubscriptionSetting {
    pub name: &'static str,
    pub kind: ConfigKind,
    pub default: &'static str,
    pub doc: &'static str,
}

pub const INTERVAL: &str = "interval.ms";
pub const MATCH: &str = "match";
pub const METRICS: &str = "metrics";

/// Every setting, by name.
pub const SUBSCRIPTION_SETTINGS: [SubscriptionSetting; 3] = [
    SubscriptionSetting {
        name: INTERVAL,
        kind: ConfigKind::Int,
        default: "300000",
        doc: "How often clients are to push their metrics, in milliseconds: 100 to 3600000 (an hour).",
    },
    SubscriptionSetting {
        name: MATCH,
        kind: ConfigKind::List,
        default: "",
        doc: "Which clients are to push metrics, as ATTRIBUTE=REGEX, separated by commas; all must match. The \
              attributes are client_instance_id, client_id, client_software_name, client_software_version, \
              client_source_address and client_source_port. An empty value matches every client.",
    },
    SubscriptionSetting {
        name: METRICS,
        kind: ConfigKind::List,
        default: "",
        doc: "Which metrics they are to push, as prefixes of names, separated by commas. * stands for all, an empty \
              value for none.",
    },
];

/// What a client can be matched by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attribute {
    InstanceId,
    ClientId,
    SoftwareName,
    SoftwareVersion,
    SourceAddress,
    SourcePort,
}

impl Attribute {
    fn of(name: &str) -> Option<Attribute> {
        match name {
            "client_instance_id" => Some(Attribute::InstanceId),
            "client_id" => Some(Attribute::ClientId),
            "client_software_name" => Some(Attribute::SoftwareName),
            "client_software_version" => Some(Attribute::SoftwareVersion),
            "client_source_address" => Some(Attribute::SourceAddress),
            "client_source_port" => Some(Attribute::SourcePort),
            _ => None,
        }
    }
}

/// Why a setting of a subscription was rejected, in Kafka's words.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum SubscriptionError {
    #[error("Unknown client metrics configuration: {0}")]
    Unknown(String),
    #[error("Invalid value {0} for interval.ms, interval must be between 100 and 3600000 (1 hour)")]
    Interval(String),
    #[error("Configuration '{0}' values must not be empty.")]
    EmptyItem(&'static str),
    #[error("Illegal client matching pattern: {0}")]
    Pattern(String),
    #[error(transparent)]
    Value(#[from] ConfigError),
}

pub fn subscription_setting(name: &str) -> Option<&'static SubscriptionSetting> {
    SUBSCRIPTION_SETTINGS.iter().find(|s| s.name == name)
}

/// Checks the value of a setting; returns the form in which it is stored.
pub fn check(name: &str, value: &str) -> Result<String, SubscriptionError> {
    let Some(setting) = subscription_setting(name) else {
        return Err(SubscriptionError::Unknown(name.to_string()));
    };

    if setting.name == INTERVAL {
        let whole = Check::Number { min: i64::from(i32::MIN), max: i64::from(i32::MAX) };
        let value = whole.check(name, value)?;
        let in_range = value.parse().is_ok_and(|ms: i32| (100..=3_600_000).contains(&ms));
        return if in_range { Ok(value) } else { Err(SubscriptionError::Interval(value)) };
    }

    // The other settings are lists, which are stored without duplicates.
    let mut list: Vec<&str> = Vec::new();
    for item in items(value) {
        if item.is_empty() {
            return Err(SubscriptionError::EmptyItem(setting.name));
        }
        if !list.contains(&item) {
            list.push(item);
        }
    }
    if setting.name == MATCH {
        patterns(value)?;
    }
    Ok(list.join(","))
}

/// The items of a list, which is empty if the value is.
pub fn items(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(move |_| !value.trim().is_empty())
}

/// Parses the value of [`MATCH`]. If an attribute is listed more than once, the last one counts, as in Kafka.
pub fn patterns(value: &str) -> Result<BTreeMap<Attribute, Regex>, SubscriptionError> {
    let parsed = items(value).map(|item| {
        // Kafka ignores `=` at the end.
        let parts = item.trim_end_matches('=').split_once('=');
        let known = parts.and_then(|(name, regex)| Some((Attribute::of(name.trim())?, regex.trim())));
        let Some((attribute, regex)) = known.filter(|(_, regex)| !regex.contains('=')) else {
            return Err(SubscriptionError::Pattern(item.to_string()));
        };
        // The last line says what is wrong; those before point at the place.
        let why = |e: String| e.lines().last().unwrap_or_default().trim_start_matches("error: ").to_string();
        let regex = pattern::compile(regex)
            .map_err(|e| SubscriptionError::Pattern(format!("{item} ({})", why(e))))?;
        Ok((attribute, regex))
    });
    parsed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked_as_in_kafka() {
        assert!(SUBSCRIPTION_SETTINGS.is_sorted_by(|a, b| a.name < b.name));
        let checked = |name, value| check(name, value).map_err(|e| e.to_string());
        for setting in &SUBSCRIPTION_SETTINGS {
            assert_eq!(checked(setting.name, setting.default).as_deref(), Ok(setting.default));
        }
        assert_eq!(checked(INTERVAL, " 200 ").as_deref(), Ok("200"));
        assert_eq!(checked(METRICS, "a, b,a").as_deref(), Ok("a,b"));
        assert_eq!(
            checked(MATCH, "client_id=a, client_software_name= b.* ").as_deref(),
            Ok("client_id=a,client_software_name= b.*")
        );
        for (name, value, why) in [
            ("foo", "1", "Unknown client metrics configuration: foo"),
            (
                INTERVAL,
                "99",
                "Invalid value 99 for interval.ms, interval must be between 100 and 3600000 (1 hour)",
            ),
            (
                INTERVAL,
                "3600001",
                "Invalid value 3600001 for interval.ms, interval must be between 100 and 3600000 (1 hour)",
            ),
            (INTERVAL, "x", "Invalid value x for configuration interval.ms: Not a number of type INT"),
            (METRICS, "a,,b", "Configuration 'metrics' values must not be empty."),
            (MATCH, "client_id=a,", "Configuration 'match' values must not be empty."),
            (MATCH, "x", "Illegal client matching pattern: x"),
            (MATCH, "nobody=1", "Illegal client matching pattern: nobody=1"),
            (MATCH, "client_id=", "Illegal client matching pattern: client_id="),
            (MATCH, "client_id=a=b", "Illegal client matching pattern: client_id=a=b"),
            (MATCH, "client_id=(", "Illegal client matching pattern: client_id=( (unclosed group)"),
        ] {
            assert_eq!(checked(name, value).as_ref().map_err(String::as_str), Err(why));
        }
        assert!(checked(MATCH, "client_id=(?!a).*").unwrap_err().contains("look-around"));
    }
}
