//! Settings of single groups (KIP-848, KIP-932, KIP-1071), and the bounds that broker settings put on them.

use std::sync::LazyLock;

use regex::Regex;

use super::table::{self, Check, NOT_NEGATIVE_INT, NOT_NEGATIVE_LONG, POSITIVE_INT, broker_setting};
use super::typed::{Value, parse_entry};
use super::{ConfigError, ConfigKind, ConfigSource, broker_value_of, broker_values, settings, unsupported};
use crate::metadata::image::{ConfigMap, MetadataImage};
use crate::metadata::record::ConfigResource;

/// A setting of groups.
#[derive(Debug)]
pub struct GroupSetting {
    pub name: &'static str,
    pub kind: ConfigKind,
    pub check: Check,
    pub default: GroupDefault,
    pub doc: &'static str,
}

/// What applies to groups without a value of their own.
#[derive(Clone, Copy, Debug)]
pub enum GroupDefault {
    /// The value of the broker setting `name`. The broker settings `min` and `max` limit a group's own value.
    Broker {
        name: &'static str,
        min: Option<&'static str>,
        max: Option<&'static str>,
    },
    Value(&'static str),
}

/// Every supported group setting, by name.
pub const GROUP_SETTINGS: [GroupSetting; 22] = [
    GroupSetting {
        name: "consumer.assignment.interval.ms",
        kind: ConfigKind::Int,
        check: NOT_NEGATIVE_INT,
        default: GroupDefault::Broker {
            name: "group.consumer.assignment.interval.ms",
            min: Some("group.consumer.min.assignment.interval.ms"),
            max: Some("group.consumer.max.assignment.interval.ms"),
        },
        doc: "The minimum time between two assignments of partitions in this group, in milliseconds.",
    },
    GroupSetting {
        name: "consumer.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.consumer.heartbeat.interval.ms",
            min: Some("group.consumer.min.heartbeat.interval.ms"),
            max: Some("group.consumer.max.heartbeat.interval.ms"),
        },
        doc: "The interval at which members of this group are asked to send heartbeats, in milliseconds.",
    },
    GroupSetting {
        name: "consumer.session.timeout.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.consumer.session.timeout.ms",
            min: Some("group.consumer.min.session.timeout.ms"),
            max: Some("group.consumer.max.session.timeout.ms"),
        },
        doc: "How long a member of this group may go without a heartbeat before it is removed from the group, in milliseconds.",
    },
    GroupSetting {
        name: "errors.deadletterqueue.copy.record.enable",
        kind: ConfigKind::Boolean,
        check: Check::Bool,
        default: GroupDefault::Value("false"),
        doc: "Whether dead letters have the key and the value of their record.",
    },
    GroupSetting {
        name: "errors.deadletterqueue.topic.name",
        kind: ConfigKind::String,
        check: Check::TopicName,
        default: GroupDefault::Value(""),
        doc: "The dead-letter topic for records that this share group has rejected, or that have reached the delivery \
              count limit. Empty for none.",
    },
    GroupSetting {
        name: "share.assignment.interval.ms",
        kind: ConfigKind::Int,
        check: NOT_NEGATIVE_INT,
        default: GroupDefault::Broker {
            name: "group.share.assignment.interval.ms",
            min: Some("group.share.min.assignment.interval.ms"),
            max: Some("group.share.max.assignment.interval.ms"),
        },
        doc: "The minimum time between two assignments of partitions in this group, in milliseconds.",
    },
    GroupSetting {
        name: "share.auto.offset.reset",
        kind: ConfigKind::String,
        check: Check::OffsetReset,
        default: GroupDefault::Value("latest"),
        doc: "Where this share group begins in a topic: earliest, latest, or by_duration: and a duration such as PT1H.",
    },
    GroupSetting {
        name: "share.delivery.count.limit",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.share.delivery.count.limit",
            min: Some("group.share.min.delivery.count.limit"),
            max: Some("group.share.max.delivery.count.limit"),
        },
        doc: "How many times a record is delivered to this share group before it is archived.",
    },
    GroupSetting {
        name: "share.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.share.heartbeat.interval.ms",
            min: Some("group.share.min.heartbeat.interval.ms"),
            max: Some("group.share.max.heartbeat.interval.ms"),
        },
        doc: "The interval at which members of this group are asked to send heartbeats, in milliseconds.",
    },
    GroupSetting {
        name: "share.isolation.level",
        kind: ConfigKind::String,
        check: Check::OneOf(&["read_committed", "read_uncommitted"]),
        default: GroupDefault::Value("read_uncommitted"),
        doc: "With read_committed, this share group gets the records of a transaction only if it is committed.",
    },
    GroupSetting {
        name: "share.partition.max.record.locks",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.share.partition.max.record.locks",
            min: Some("group.share.min.partition.max.record.locks"),
            max: Some("group.share.max.partition.max.record.locks"),
        },
        doc: "How many offsets of a partition this share group may have in flight, counted from the oldest unfinished record.",
    },
    GroupSetting {
        name: "share.record.lock.duration.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.share.record.lock.duration.ms",
            min: Some("group.share.min.record.lock.duration.ms"),
            max: Some("group.share.max.record.lock.duration.ms"),
        },
        doc: "How long a member of this share group may hold a record before it is released, in milliseconds.",
    },
    GroupSetting {
        name: "share.renew.acknowledge.enable",
        kind: ConfigKind::Boolean,
        check: Check::Bool,
        default: GroupDefault::Value("true"),
        doc: "Whether members of this share group may renew their locks.",
    },
    GroupSetting {
        name: "share.session.timeout.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.share.session.timeout.ms",
            min: Some("group.share.min.session.timeout.ms"),
            max: Some("group.share.max.session.timeout.ms"),
        },
        doc: "How long a member of this group may go without a heartbeat before it is removed from the group, in milliseconds.",
    },
    GroupSetting {
        name: "streams.acceptable.recovery.lag",
        kind: ConfigKind::Long,
        check: NOT_NEGATIVE_LONG,
        default: GroupDefault::Broker { name: "group.streams.acceptable.recovery.lag", min: None, max: None },
        doc: "The lag in records up to which members of this streams group take their copy of a task's state as caught up.",
    },
    GroupSetting {
        name: "streams.assignment.interval.ms",
        kind: ConfigKind::Int,
        check: NOT_NEGATIVE_INT,
        default: GroupDefault::Broker {
            name: "group.streams.assignment.interval.ms",
            min: Some("group.streams.min.assignment.interval.ms"),
            max: Some("group.streams.max.assignment.interval.ms"),
        },
        doc: "The minimum time between two assignments of tasks in this group, in milliseconds.",
    },
    GroupSetting {
        name: "streams.assignor.name",
        kind: ConfigKind::String,
        check: Check::Only { value: "sticky", why: "Chronik has no other assignor" },
        default: GroupDefault::Value("sticky"),
        doc: "The assignor of this streams group. Only sticky is accepted.",
    },
    GroupSetting {
        name: "streams.heartbeat.interval.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.streams.heartbeat.interval.ms",
            min: Some("group.streams.min.heartbeat.interval.ms"),
            max: Some("group.streams.max.heartbeat.interval.ms"),
        },
        doc: "The interval at which members of this group are asked to send heartbeats, in milliseconds.",
    },
    GroupSetting {
        name: "streams.initial.rebalance.delay.ms",
        kind: ConfigKind::Int,
        check: NOT_NEGATIVE_INT,
        default: GroupDefault::Broker {
            name: "group.streams.initial.rebalance.delay.ms",
            min: None,
            max: None,
        },
        doc: "How long this streams group waits for more members after its first has joined, in milliseconds.",
    },
    GroupSetting {
        name: "streams.num.standby.replicas",
        kind: ConfigKind::Int,
        check: NOT_NEGATIVE_INT,
        default: GroupDefault::Broker {
            name: "group.streams.num.standby.replicas",
            min: None,
            max: Some("group.streams.max.standby.replicas"),
        },
        doc: "How many other processes keep a copy of the state of each task.",
    },
    GroupSetting {
        name: "streams.session.timeout.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.streams.session.timeout.ms",
            min: Some("group.streams.min.session.timeout.ms"),
            max: Some("group.streams.max.session.timeout.ms"),
        },
        doc: "How long a member of this group may go without a heartbeat before it is removed from the group, in milliseconds.",
    },
    GroupSetting {
        name: "streams.task.offset.interval.ms",
        kind: ConfigKind::Int,
        check: POSITIVE_INT,
        default: GroupDefault::Broker {
            name: "group.streams.task.offset.interval.ms",
            min: Some("group.streams.min.task.offset.interval.ms"),
            max: None,
        },
        doc: "The interval at which members of this streams group are asked to report their local state, in milliseconds.",
    },
];

pub const ASSIGNMENT_INTERVAL: &str = "consumer.assignment.interval.ms";
pub const HEARTBEAT_INTERVAL: &str = "consumer.heartbeat.interval.ms";
pub const SESSION_TIMEOUT: &str = "consumer.session.timeout.ms";

/// Whether groups may use the new protocol.
pub fn consumer_protocol(image: &MetadataImage) -> bool {
    has_protocol(image, "consumer")
}

/// Whether the broker's settings allow streams groups.
pub fn streams_protocol(image: &MetadataImage) -> bool {
    has_protocol(image, "streams")
}

fn has_protocol(image: &MetadataImage, name: &str) -> bool {
    settings::GROUP_COORDINATOR_REBALANCE_PROTOCOLS.get(image).split(',').any(|protocol| protocol == name)
}

pub fn group_setting(name: &str) -> Option<&'static GroupSetting> {
    GROUP_SETTINGS.iter().find(|s| s.name == name)
}

/// Whether this broker setting is the default of a group setting.
pub fn is_broker_level(name: &str) -> bool {
    GROUP_SETTINGS
        .iter()
        .any(|s| matches!(s.default, GroupDefault::Broker { name: of_broker, .. } if of_broker == name))
}

/// Checks the value of one group setting on its own; returns the form in which it is stored.
pub fn check(name: &str, value: &str) -> Result<String, ConfigError> {
    let unknown = || table::unknown("group", name, &unsupported::GROUP_SETTINGS);
    group_setting(name).ok_or_else(unknown)?.check.check(name, value)
}

/// Checks a group's settings against each other and against the broker's bounds. Those not in `own` have the broker's
/// value.
pub fn check_together(image: &MetadataImage, own: &ConfigMap) -> Result<(), ConfigError> {
    let broker = |name: &str| broker_value_of(image, name);
    let own_or_broker =
        |name, of_broker| (name, parse_entry(Some(own), name).unwrap_or_else(|| broker(of_broker)));
    check_bounds(own_or_broker, broker)
}

/// The same check for the broker settings that are the defaults of groups; `broker` returns a setting's value by name.
pub fn check_brokers(broker: impl Fn(&str) -> i64) -> Result<(), ConfigError> {
    check_bounds(|_, of_broker| (of_broker, broker(of_broker)), &broker)
}

/// `chosen` gets the names of a group's setting and of the broker's, and returns the name and the value to check.
fn check_bounds(
    chosen: impl Fn(&'static str, &'static str) -> (&'static str, i64),
    broker: impl Fn(&str) -> i64,
) -> Result<(), ConfigError> {
    let out_of_bounds = |name, relation, other| Err(ConfigError::OutOfBounds { name, relation, other });
    // In the table, the heartbeat interval comes before the session timeout of the same kind of group.
    let mut heartbeat = ("", 0);
    for setting in &GROUP_SETTINGS {
        let GroupDefault::Broker { name, min, max } = setting.default else { continue };
        let (name, value) = chosen(setting.name, name);
        if let Some(min) = min.filter(|min| value < broker(min)) {
            return out_of_bounds(name, "greater than or equal to", min);
        } else if let Some(max) = max.filter(|max| value > broker(max)) {
            return out_of_bounds(name, "less than or equal to", max);
        } else if name.ends_with(".heartbeat.interval.ms") {
            heartbeat = (name, value);
        } else if name.ends_with(".session.timeout.ms") && value <= heartbeat.1 {
            return out_of_bounds(name, "greater than", heartbeat.0);
        }
    }
    Ok(())
}

fn own<T: Value>(image: &MetadataImage, group: &str, name: &str) -> Option<T> {
    parse_entry(image.config(&ConfigResource::Group(group.to_string())), name)
}

/// The dynamic value of a group's setting: the group's own, or else the broker's; limited to the bounds currently in
/// effect. `None` if neither was set dynamically.
pub fn dynamic_value_ms(image: &MetadataImage, group: &str, name: &str) -> Option<i32> {
    let GroupDefault::Broker { name: of_broker, .. } = group_setting(name)?.default else { return None };
    let dynamic = [ConfigSource::DynamicBroker, ConfigSource::DynamicDefaultBroker];
    let is_set = own::<i32>(image, group, name).is_some()
        || broker_values(image, broker_setting(of_broker)?).any(|(_, source)| dynamic.contains(&source));
    is_set.then(|| number(image, group, name))
}

/// The value of a group's setting, which must be in the table.
pub fn value<T: Value>(image: &MetadataImage, group: &str, name: &str) -> T {
    let inherited = || match group_setting(name)?.default {
        GroupDefault::Broker { name, .. } => Some(broker_value_of(image, name)),
        GroupDefault::Value(text) => T::parse(text),
    };
    own(image, group, name).or_else(inherited).expect("a default passes the check of its setting")
}

/// The value of a group's numeric setting, limited to the bounds currently in effect.
pub fn number(image: &MetadataImage, group: &str, name: &str) -> i32 {
    let number: i32 = value(image, group, name);
    match group_setting(name).map(|setting| setting.default) {
        Some(GroupDefault::Broker { min, max, .. }) => {
            let bound = |name: Option<&str>| name.map(|name| broker_value_of(image, name));
            number.min(bound(max).unwrap_or(i32::MAX)).max(bound(min).unwrap_or(i32::MIN))
        }
        _ => number,
    }
}

/// Where a share group begins (`share.auto.offset.reset`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// At the first record that is no older than this duration.
    ByDuration {
        ms: i64,
    },
}

impl Value for OffsetReset {
    /// Durations are in ISO 8601 format, with days as the largest unit.
    fn parse(text: &str) -> Option<OffsetReset> {
        static DURATION: LazyLock<Option<Regex>> = LazyLock::new(|| {
            Regex::new(r"^by_duration:(?i:P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d*)?)S)?)?)$")
                .ok()
        });
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => {
                let numbers = DURATION.as_ref()?.captures(text)?;
                let parts = numbers.iter().skip(1).zip([86_400_000.0, 3_600_000.0, 60_000.0, 1_000.0]);
                let parts = parts
                    .filter_map(|(number, unit_ms)| Some(number?.as_str().parse::<f64>().ok()? * unit_ms));
                parts.reduce(|sum, ms| sum + ms).map(|ms| OffsetReset::ByDuration { ms: ms as i64 })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_base_protocol::ids::BrokerId;

    use super::*;
    use crate::metadata::config::{LocalConfig, describe_group};
    use crate::metadata::record::MetadataRecord;

    fn image(local: &[(&str, &str)], group: &[(&str, &str)]) -> MetadataImage {
        let settings = local.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let local = Arc::new(LocalConfig::new(BrokerId(1), settings).unwrap());
        let set = |resource: &ConfigResource, name: &str, value: &str| MetadataRecord::Config {
            resource: resource.clone(),
            name: name.to_string(),
            value: Some(value.to_string()),
        };
        let of = ConfigResource::Group("g".to_string());
        let mut records: Vec<MetadataRecord> = group.iter().map(|(n, v)| set(&of, n, v)).collect();
        records.push(set(&ConfigResource::BrokerDefault, "group.consumer.assignment.interval.ms", "700"));
        MetadataImage::from_records(local, 1, &records).unwrap()
    }

    fn own(settings: &[(&str, &str)]) -> ConfigMap {
        settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn the_table_is_sorted_and_its_broker_settings_are_there() {
        assert!(GROUP_SETTINGS.is_sorted_by(|a, b| a.name < b.name));
        assert!(unsupported::GROUP_SETTINGS.iter().all(|name| group_setting(name).is_none()));
        for s in &GROUP_SETTINGS {
            let GroupDefault::Broker { name, min, max } = s.default else { continue };
            assert_eq!(name, format!("group.{}", s.name));
            for name in [Some(name), min, max].into_iter().flatten() {
                assert_eq!(broker_setting(name).unwrap().kind, s.kind, "{name}");
            }
        }
        let defaults = |name: &str| broker_setting(name).unwrap().default.parse().unwrap();
        assert_eq!(check_brokers(defaults), Ok(()));
    }

    #[test]
    fn a_groups_settings_are_checked_against_the_brokers_bounds() {
        let image = image(&[("group.consumer.max.session.timeout.ms", "50000")], &[]);
        let refused = |settings: &[(&str, &str)]| {
            check_together(&image, &own(settings)).map_err(|e| e.to_string()).unwrap_err()
        };
        assert_eq!(check_together(&image, &own(&[(SESSION_TIMEOUT, "50000")])), Ok(()));
        assert_eq!(
            refused(&[(SESSION_TIMEOUT, "50001")]),
            "consumer.session.timeout.ms must be less than or equal to group.consumer.max.session.timeout.ms"
        );
        assert_eq!(
            refused(&[(HEARTBEAT_INTERVAL, "4999")]),
            "consumer.heartbeat.interval.ms must be greater than or equal to group.consumer.min.heartbeat.interval.ms"
        );
        let known = |value| check(SESSION_TIMEOUT, value).map_err(|e| e.to_string());
        assert_eq!(known(" 46000 "), Ok("46000".to_string()));
        assert!(known("x").unwrap_err().contains("Not a number"));
        assert!(known("0").unwrap_err().contains("at least 1"));
        let unknown = |name| check(name, "1").unwrap_err().to_string();
        assert_eq!(unknown("foo"), "Unknown group config name: foo");
        assert!(unknown("streams.rack.aware.assignment.tags").contains("no effect here yet"));
    }

    #[test]
    fn the_session_timeout_must_exceed_the_heartbeat_interval() {
        let low = [
            ("group.consumer.min.session.timeout.ms", "1"),
            ("group.consumer.min.heartbeat.interval.ms", "1"),
        ];
        let together = |settings: &[(&str, &str)]| {
            check_together(&image(&low, &[]), &own(settings)).map_err(|e| e.to_string())
        };
        assert_eq!(together(&[(SESSION_TIMEOUT, "5001")]), Ok(()));
        assert_eq!(
            together(&[(SESSION_TIMEOUT, "5000")]).unwrap_err(),
            "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms"
        );
        assert_eq!(together(&[(SESSION_TIMEOUT, "5000"), (HEARTBEAT_INTERVAL, "4999")]), Ok(()));
    }

    #[test]
    fn a_groups_value_overrides_the_brokers_within_its_limits() {
        let narrow = [("group.consumer.max.session.timeout.ms", "50000")];
        let image = image(&narrow, &[(SESSION_TIMEOUT, "60000"), (HEARTBEAT_INTERVAL, "6000")]);
        let value = |group: &str, name: &str| dynamic_value_ms(&image, group, name);
        assert_eq!((value("g", SESSION_TIMEOUT), value("h", SESSION_TIMEOUT)), (Some(50_000), None));
        assert_eq!((value("g", HEARTBEAT_INTERVAL), value("h", HEARTBEAT_INTERVAL)), (Some(6_000), None));
        assert_eq!(
            (value("g", ASSIGNMENT_INTERVAL), value("h", ASSIGNMENT_INTERVAL)),
            (Some(700), Some(700))
        );

        let entries = describe_group(&image, "g");
        let entry = entries.iter().find(|e| e.name == HEARTBEAT_INTERVAL).unwrap();
        let synonyms: Vec<(&str, &str, i8)> = entry
            .synonyms
            .iter()
            .map(|s| (s.name.as_str(), s.value.as_deref().unwrap(), s.source as i8))
            .collect();
        let expected = [(HEARTBEAT_INTERVAL, "6000", 8), ("group.consumer.heartbeat.interval.ms", "5000", 5)];
        assert_eq!(synonyms, expected);
        assert!(!entry.read_only && entry.kind == ConfigKind::Int && entry.source == ConfigSource::Group);
        assert_eq!(describe_group(&image, "h").len(), GROUP_SETTINGS.len());
    }

    #[test]
    fn share_groups_may_begin_at_an_age() {
        let parsed = |duration| OffsetReset::parse(&format!("by_duration:{duration}"));
        for (duration, ms) in [("P1D", 86_400_000), ("PT1H30M", 5_400_000), ("pt0.5s", 500)] {
            assert_eq!(parsed(duration), Some(OffsetReset::ByDuration { ms }));
        }
        assert_eq!(["", "P", "PT", "1h", "P1M", "PT-1H"].map(parsed), [None; 6]);
    }

    #[test]
    fn groups_may_use_the_new_protocol_unless_the_broker_disables_it() {
        assert!(consumer_protocol(&image(&[], &[])));
        assert!(!consumer_protocol(&image(&[("group.coordinator.rebalance.protocols", "classic")], &[])));
    }
}
