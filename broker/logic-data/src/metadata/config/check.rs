//! The rules for the values of settings, and the form in which valid values are stored.

use std::collections::BTreeSet;

use super::ConfigError;
use super::groups::OffsetReset;
use super::typed::Value;

/// The rule that a value must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Bool,
    /// A whole number within these bounds, inclusive.
    Number {
        min: i64,
        max: i64,
    },
    /// One of these values.
    OneOf(&'static [&'static str]),
    /// One of these lower-case values, written in any case.
    OneOfAnyCase(&'static [&'static str]),
    /// A comma-separated list of these values, which may be empty.
    SomeOf(&'static [&'static str]),
    /// A comma-separated list of these values in order of preference: at least one, and including `must` if it is set.
    /// As in Kafka, duplicates are dropped.
    InOrder {
        words: &'static [&'static str],
        must: Option<&'static str>,
    },
    /// A number from 0 to 1.
    Ratio,
    /// The only value that is supported for now, and why others are not.
    Only {
        value: &'static str,
        why: &'static str,
    },
    /// A compression level within these bounds, or `default`.
    Level {
        min: i64,
        max: i64,
        default: i64,
    },
    /// Replicas as `PARTITION:BROKER`, separated by commas, or `*` for all. May be empty.
    Replicas,
    /// Directories, separated by commas, or `*` for all. May be empty. Which ones a broker has is checked elsewhere.
    Directories,
    /// Ids of clusters, separated by commas. May be empty.
    ClusterIds,
    /// Names of racks, separated by commas. May be empty.
    Racks,
    /// A Kafka version that writes record batches of magic 2: 0.11.0 or later.
    FormatVersion,
    /// The name of a WAL profile: letters, digits, `-` and `_`. Whether it exists is checked against an image.
    WalProfileName,
    /// The name of a topic, or a prefix of one. May be empty.
    TopicName,
    /// See [`OffsetReset`].
    OffsetReset,
}

impl Check {
    /// Checks a value from the wire or a file. Returns it in the form in which it is stored.
    pub fn check(self, name: &str, value: &str) -> Result<String, ConfigError> {
        let value = value.trim();
        // The error shows the value as it was compared.
        let value = match self {
            Check::OneOfAnyCase(_) => &value.to_ascii_lowercase(),
            _ => value,
        };
        self.stored_form(value).map_err(|why| ConfigError::BadValue {
            name: name.to_string(),
            value: value.to_string(),
            why,
        })
    }

    /// The form in which a valid value is stored, or why it is invalid. Where Kafka has the same rule, the text is Kafka's.
    fn stored_form(self, value: &str) -> Result<String, String> {
        let valid_if =
            |is_valid: bool, why: &str| if is_valid { Ok(value.to_string()) } else { Err(why.to_string()) };
        match self {
            Check::Bool => match value.to_ascii_lowercase().as_str() {
                word @ ("true" | "false") => Ok(word.to_string()),
                _ => Err("Expected value to be either true or false".to_string()),
            },

            // Numbers.
            Check::Number { min, max } => Ok(number_within(value, min, max)?.to_string()),
            Check::Ratio => match value.parse::<f64>() {
                Ok(ratio) => valid_if((0.0..=1.0).contains(&ratio), "Value must be between 0 and 1"),
                Err(_) => Err("Not a number of type DOUBLE".to_string()),
            },
            Check::Level { min, max, default } => match value.parse::<i64>() {
                Ok(level) if level == default || (min..=max).contains(&level) => Ok(level.to_string()),
                Ok(_) => Err(format!("Value must be between {min} and {max} or equal to {default}")),
                Err(_) => Err("Not a number of type INT".to_string()),
            },

            // Choices. For `OneOfAnyCase`, `Check::check` has already converted the value to lower case.
            Check::OneOf(words) | Check::OneOfAnyCase(words) if words.contains(&value) => {
                Ok(value.to_string())
            }
            Check::OneOf(words) | Check::OneOfAnyCase(words) => {
                Err(format!("String must be one of: {}", words.join(", ")))
            }
            Check::SomeOf(_) if value.is_empty() => Ok(String::new()),
            Check::SomeOf(words) => Ok(words_of(value, words)?.join(",")),
            Check::InOrder { words, must } => Ok(preferences_of(value, words, must)?.join(",")),
            Check::Only { value: only, .. } if value.eq_ignore_ascii_case(only) => Ok(only.to_string()),
            Check::Only { value: only, why } => Err(format!("only {only} is accepted: {why}")),

            // Lists of anything.
            Check::Replicas => valid_if(
                is_replica_list(value),
                "must be * or a list of PARTITION:BROKER, separated by commas",
            ),
            // Any text passes here, since this check does not know which directories the broker has.
            Check::Directories => Ok(value.to_string()),
            Check::ClusterIds => {
                let ids = items_of(value);
                match ids.iter().find(|id| id.contains(char::is_whitespace)) {
                    Some(other) => Err(format!("{other:?} is not the id of a cluster")),
                    None => Ok(ids.join(",")),
                }
            }
            Check::Racks => Ok(items_of(value).join(",")),

            // Values with a syntax of their own.
            Check::FormatVersion => valid_if(
                has_record_batches(value),
                "records are stored in the format of Kafka 0.11.0 and later",
            ),
            Check::TopicName => valid_if(
                is_topic_prefix(value),
                "must have at most 249 letters, digits, '.', '_' and '-', and not begin with '__'",
            ),
            Check::OffsetReset => valid_if(
                OffsetReset::parse(value).is_some(),
                "must be earliest, latest, or by_duration: and a duration such as PT1H30M",
            ),
            Check::WalProfileName => {
                crate::flow::profile::check_name(value).map_err(|e| e.to_string())?;
                Ok(value.to_string())
            }
        }
    }
}

/// Parses a whole number from `min` to `max`, inclusive.
fn number_within(value: &str, min: i64, max: i64) -> Result<i64, String> {
    let no_number = || format!("Not a number of type {}", number_type(max));
    let number: i64 = value.parse().map_err(|_| no_number())?;
    // Kafka fails to parse such a number, before it looks at the bounds.
    if number_type(max) == "INT" && i32::try_from(number).is_err() {
        return Err(no_number());
    }

    if number < min {
        return Err(format!("Value must be at least {min}"));
    }
    if number > max {
        return Err(format!("Value must be no more than {max}"));
    }
    Ok(number)
}

/// See [`Check::InOrder`].
fn preferences_of<'a>(value: &'a str, words: &[&str], must: Option<&'a str>) -> Result<Vec<&'a str>, String> {
    let mut chosen = words_of(value, words)?;
    if let Some(must) = must.filter(|must| !chosen.contains(must)) {
        return Err(format!("the list must include {must}"));
    }

    let mut seen = BTreeSet::new();
    chosen.retain(|word| seen.insert(*word));
    Ok(chosen)
}

/// See [`Check::Replicas`].
fn is_replica_list(value: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let is_replica = |text: &str| {
        text.trim()
            .split_once(':')
            .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
    };
    value.is_empty() || value == "*" || value.split(',').all(is_replica)
}

/// See [`Check::FormatVersion`].
fn has_record_batches(version: &str) -> bool {
    let mut parts = version.split(['.', '-']).map(str::parse::<u32>);
    match (parts.next(), parts.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => (major, minor) >= (0, 11),
        _ => false,
    }
}

/// See [`Check::TopicName`].
fn is_topic_prefix(value: &str) -> bool {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    value.len() <= 249 && value.chars().all(is_legal) && !value.starts_with("__")
}

/// The items of a comma-separated list, without the empty ones.
fn items_of(value: &str) -> Vec<&str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// Splits a comma-separated list, and checks that each item is one of `words`.
fn words_of<'a>(value: &'a str, words: &[&str]) -> Result<Vec<&'a str>, String> {
    let chosen: Vec<&str> = value.split(',').map(str::trim).map(short_name).collect();
    match chosen.iter().find(|word| !words.contains(word)) {
        Some(other) => Err(format!("{other:?} is not one of: {}", words.join(", "))),
        None => Ok(chosen),
    }
}

/// Kafka also takes its assignors by the names of their classes, and only by those before 4.0.
fn short_name(word: &str) -> &str {
    match word.strip_prefix("org.apache.kafka.coordinator.group.assignor.") {
        Some("UniformAssignor") => "uniform",
        Some("RangeAssignor") => "range",
        _ => word,
    }
}

/// Kafka's name for the type with this maximum.
fn number_type(max: i64) -> &'static str {
    if i16::try_from(max).is_ok() {
        "SHORT"
    } else if max <= i64::from(i32::MAX) {
        "INT"
    } else {
        "LONG"
    }
}
