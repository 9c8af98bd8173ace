//! The values of all sources, by the main names of their keys.

use std::collections::BTreeMap;

use chronik_logic_data::flow::profile;

use super::kafka::{self, Meaning};
use super::{Config, ConfigError, Key, Source, authentication, find, keys, tls};

/// The values that the sources have set so far.
#[derive(Default)]
pub(super) struct Values {
    /// By the main name of the key.
    pub set: BTreeMap<String, (String, Source)>,
    /// Keys of Kafka that set another key, by that key.
    pub other_names: BTreeMap<String, &'static str>,
    /// Keys of Kafka without effect, with their values.
    pub without_effect: BTreeMap<String, String>,
    /// The `ssl.*` keys, also those of one listener.
    pub tls: BTreeMap<String, String>,
    /// The keys for SASL and for the users of certificates, also those of one listener.
    pub authentication: BTreeMap<String, String>,
}

impl Values {
    /// The value of a key and where it came from; the default if it was not set.
    pub fn get(&self, name: &str) -> (String, Source) {
        self.set.get(name).cloned().unwrap_or_else(|| {
            let default = find(name).map_or("", |k| k.default);
            (default.to_string(), Source::Default)
        })
    }

    /// Adds what one source sets, and what is wrong with it to `errors`.
    pub fn add(&mut self, mut pairs: Vec<(String, String)>, source: &Source, errors: &mut Vec<ConfigError>) {
        // Several keys of Kafka may set the same one here, and the last wins.
        pairs.sort_by_key(|(name, _)| kafka::precedence(name));

        for (name, value) in pairs {
            if let Some(key) = find(&name) {
                self.put(key, &name, &value, source, errors);
            } else if tls::is_key(&name) {
                self.tls.insert(name.to_lowercase(), value);
            } else if authentication::is_key(&name) {
                self.authentication.insert(name.to_lowercase(), value);
            } else if let Some((profile_name, _)) = profile_key(&name) {
                match profile::check_name(profile_name) {
                    Ok(()) => drop(self.set.insert(name, (value, source.clone()))),
                    Err(e) => errors.push(bad_value(name, value, source, e.to_string())),
                }
            } else {
                self.add_kafka_key(name, value, source, errors);
            }
        }
    }

    /// Adds a key that Chronik does not have under this name: it sets another one, has no effect, or is refused.
    fn add_kafka_key(&mut self, name: String, value: String, source: &Source, errors: &mut Vec<ConfigError>) {
        match kafka::meaning(&name) {
            Some(Meaning::Sets(key, convert)) => {
                match convert(&value).and_then(|converted| checked(key, converted)) {
                    Ok(converted) => {
                        self.set.insert(key.to_string(), (converted, source.clone()));
                        self.other_names.insert(name, key);
                    }
                    Err(why) => errors.push(bad_value(name, value, source, why)),
                }
            }
            Some(Meaning::Unsupported { harmless, instead }) if !is_harmless(&value, harmless) => {
                errors.push(bad_value(name, value, source, instead.to_string()));
            }
            Some(_) => drop(self.without_effect.insert(name, value)),
            None => {
                let hint = keys::nearest(&name);
                errors.push(ConfigError::UnknownKey { key: name, origin: source.clone(), hint });
            }
        }
    }

    /// Sets a key, unless the same source has already set it to another value under its other name.
    pub fn put(
        &mut self,
        key: &'static Key,
        used_name: &str,
        value: &str,
        source: &Source,
        errors: &mut Vec<ConfigError>,
    ) {
        // In Kafka, this is how a file says that the id is not set.
        if key.name == "broker.id" && value.trim() == "-1" {
            return;
        }

        let value = kafka::adapted(key.name, value.to_string());
        if let (Some((earlier, from)), Some(alias)) = (self.set.get(key.name), key.alias)
            && from == source
            && *source != Source::Set
            && *earlier != value
        {
            let (used, other_name) = if used_name == alias { (alias, key.name) } else { (key.name, alias) };
            errors.push(ConfigError::Contradiction {
                key: used,
                value,
                origin: source.clone(),
                name: other_name,
                other: earlier.clone(),
            });
            return;
        }

        self.set.insert(key.name.to_string(), (value, source.clone()));
    }
}

fn bad_value(key: String, value: String, source: &Source, allowed: String) -> ConfigError {
    ConfigError::BadValue { key, value, origin: source.clone(), allowed }
}

/// The value, if the key with this name accepts it.
fn checked(name: &str, value: String) -> Result<String, String> {
    let key = find(name).ok_or_else(|| format!("there is no key {name}"))?;
    key.apply(&mut Config::default(), &value).map_err(|allowed| format!("{name} must be {allowed}"))?;
    Ok(value)
}

/// Whether a value is empty, or one of `harmless`.
fn is_harmless(value: &str, harmless: &[&str]) -> bool {
    let value: String = value.chars().filter(|c| !c.is_whitespace()).collect();
    value.is_empty() || harmless.iter().any(|known| value.eq_ignore_ascii_case(known))
}

/// Whether a value contains `${PROVIDER:…}`, which the `config.providers` of Kafka replace.
pub(super) fn has_placeholder(value: &str) -> bool {
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric());
    value.split("${").skip(1).any(|rest| rest.split_once(':').is_some_and(|(name, _)| is_name(name)))
}

/// Splits `chronik.wal.profile.NAME.FIELD`.
pub(super) fn profile_key(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix("chronik.wal.profile.")?.split_once('.')
}
