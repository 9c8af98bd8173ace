//! Kafka's `ssl.*` keys, and librdkafka's for a certificate and its key in two files.

use std::collections::BTreeMap;

/// The keys for this end's certificate.
pub const IDENTITY: [&str; 5] = [
    "ssl.keystore.location",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.certificate.location",
    "ssl.key.location",
];
/// The keys for the authorities that are trusted.
pub const TRUST: [&str; 3] = ["ssl.truststore.location", "ssl.truststore.certificates", "ssl.ca.location"];
pub const TYPES: [&str; 2] = ["ssl.keystore.type", "ssl.truststore.type"];
pub const KEYSTORE_PASSWORD: &str = "ssl.keystore.password";
pub const KEY_PASSWORD: &str = "ssl.key.password";
pub const TRUSTSTORE_PASSWORD: &str = "ssl.truststore.password";
pub const CLIENT_AUTH: &str = "ssl.client.auth";
pub const PROTOCOLS: &str = "ssl.enabled.protocols";
pub const CIPHER_SUITES: &str = "ssl.cipher.suites";
pub const IDENTIFICATION: &str = "ssl.endpoint.identification.algorithm";

/// All keys. A listener that sets one key of a group inherits no other key of that group, or it would trust more than it says.
pub const KEYS: [&[&str]; 11] = [
    &IDENTITY,
    &TRUST,
    &[TYPES[0]],
    &[TYPES[1]],
    &[KEYSTORE_PASSWORD],
    &[KEY_PASSWORD],
    &[TRUSTSTORE_PASSWORD],
    &[CLIENT_AUTH],
    &[PROTOCOLS],
    &[CIPHER_SUITES],
    &[IDENTIFICATION],
];

/// The keys of one listener or client: each with the name under which it was set, and its value.
#[derive(Default)]
pub struct Settings(BTreeMap<&'static str, (String, String)>);

impl Settings {
    /// Selects from all settings of a program. Those with the `prefix`, such as `listener.name.outside.`, come first.
    pub fn new(all: &BTreeMap<String, String>, prefix: &str) -> Settings {
        let find = |prefix: &str, key: &'static str| {
            let wanted = format!("{prefix}{key}");
            let (name, value) = all.iter().find(|(name, _)| name.eq_ignore_ascii_case(&wanted))?;
            Some((key, (name.clone(), value.trim().to_owned())))
        };
        let groups = KEYS.iter().flat_map(|group| {
            let prefix = if group.iter().any(|key| find(prefix, key).is_some()) { prefix } else { "" };
            group.iter().filter_map(move |key| find(prefix, key))
        });
        Settings(groups.collect())
    }

    /// These settings, with a whole group of keys replaced if `altered` has any key of it.
    pub(crate) fn with(&self, altered: &Settings) -> Settings {
        let groups = KEYS.iter().flat_map(|group| {
            let from = if group.iter().any(|key| altered.0.contains_key(key)) { altered } else { self };
            group.iter().filter_map(|key| Some((*key, from.0.get(key)?.clone())))
        });
        Settings(groups.collect())
    }

    /// The full names of the keys that are in use.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(|(name, _)| name.as_str())
    }

    /// Whether the authorities are set with the prefix, not inherited.
    pub fn has_own_trust(&self) -> bool {
        TRUST.iter().any(|key| self.get(key).is_some_and(|(name, _)| name != *key))
    }

    /// Name and value of a key, unless it is empty.
    pub(crate) fn get(&self, key: &str) -> Option<(&str, &str)> {
        self.0
            .get(key)
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .filter(|(_, value)| !value.is_empty())
    }

    /// Name and value of `ssl.client.auth`. An empty one, as from a template with a missing variable, does not mean `none`.
    pub(crate) fn client_auth(&self) -> (&str, &str) {
        self.0.get(CLIENT_AUTH).map_or((CLIENT_AUTH, "none"), |(name, value)| (name, value))
    }

    /// Java's clients switch this off with an empty value, librdkafka with `none`.
    pub(crate) fn checks_host(&self) -> bool {
        self.0
            .get(IDENTIFICATION)
            .is_none_or(|(_, value)| !value.is_empty() && !value.eq_ignore_ascii_case("none"))
    }
}
