//! The rules that involve several keys, and the fields of [`Config`] that are derived from several.

use std::path::PathBuf;

use chronik_logic_data::flow::profile;
use chronik_logic_data::metadata::config::{CORDONED, ConfigError as SettingError, check_cordoned, groups};

use super::data_dir::check_kept;
use super::values::{Values, has_placeholder, profile_key};
use super::{Config, ConfigError, Listener, ProcessContext, default_data_dir, kraft, listeners};

/// The values that are checked, and what is wrong with them.
struct Checks<'a> {
    values: &'a Values,
    errors: &'a mut Vec<ConfigError>,
}

impl Checks<'_> {
    /// Adds an error that names the key's value and its source.
    fn reject(&mut self, key: &str, why: impl Into<String>) {
        let (value, origin) = self.values.get(key);
        self.errors.push(ConfigError::BadValue { key: key.into(), value, origin, allowed: why.into() });
    }
}

/// A value that is not a number has already been rejected.
fn number(values: &Values, name: &str) -> i64 {
    values.get(name).0.trim().parse().unwrap_or_default()
}

impl Config {
    /// Checks keys that depend on each other, and sets the fields that are derived from several keys.
    pub(super) fn resolve(
        &mut self,
        values: &Values,
        process: &ProcessContext,
        errors: &mut Vec<ConfigError>,
    ) {
        let mut checks = Checks { values, errors };
        let this_host = process.host_name.as_deref();

        self.resolve_listeners(this_host, &mut checks);
        self.resolve_inter_broker_listener(&mut checks);
        match listeners::peers(&self.raw, &self.listeners, this_host) {
            Ok((listener, seeds)) => {
                self.peer_listener = listener;
                self.seeds = seeds;
            }
            Err(invalid) => checks.reject(invalid.key, invalid.why),
        }

        if self.wal_size_bytes < 4 * self.wal_file_bytes {
            let why = format!("must be at least four WAL files of {} bytes", self.wal_file_bytes);
            checks.reject("chronik.wal.size.bytes", why);
        }
        self.warn_of_likely_mistakes(values);
        if let Err(SettingError::OutOfBounds { name, relation, other }) =
            groups::check_brokers(|name| number(values, name))
        {
            checks.reject(name, format!("must be {relation} {other}"));
        }
        self.resolve_set_keys(&mut checks);

        match self.raw.data_dir.clone().or_else(|| default_data_dir(process)) {
            Some(dir) => self.resolve_directories(dir, process, &mut checks),
            None => checks.errors.push(ConfigError::NoDataDir),
        }
    }

    /// Sets the listeners for clients, with their advertised addresses.
    fn resolve_listeners(&mut self, this_host: Option<&str>, checks: &mut Checks<'_>) {
        let controllers =
            checks.values.without_effect.get(kraft::CONTROLLER_LISTENERS).map_or("", String::as_str);
        let mut wrong = Vec::new();
        let binds = listeners::binds(&self.raw.listeners, &self.raw.protocols, controllers, &mut wrong);

        let has_placement = self.placement_dir.is_some();
        self.listeners = if has_placement {
            // The placement files give the advertised addresses later.
            binds.into_iter().map(|(name, bind)| Listener { name, advertised: bind.clone(), bind }).collect()
        } else {
            listeners::advertise(binds, &self.raw.advertised, controllers, this_host, &mut wrong)
        };
        for invalid in wrong {
            checks.reject(invalid.key, invalid.why);
        }

        let provided = "must not be set together with chronik.placement.dir, which provides it";
        if has_placement && !self.raw.advertised.is_empty() {
            checks.reject("advertised.listeners", provided);
        }
        if has_placement && self.rack.is_some() {
            checks.reject("broker.rack", provided);
        }
    }

    /// By default, it is the first listener.
    fn resolve_inter_broker_listener(&mut self, checks: &mut Checks<'_>) {
        // A configuration without listeners has already been rejected.
        let Some(first) = self.listeners.first() else { return };
        let named = self.raw.inter_broker.to_uppercase();
        self.inter_broker_listener = if named.is_empty() { first.name.clone() } else { named };

        let names: Vec<&str> = self.listeners.iter().map(|listener| listener.name.as_str()).collect();
        if !names.contains(&self.inter_broker_listener.as_str()) {
            checks.reject(
                "inter.broker.listener.name",
                format!("must be one of the listeners: {}", names.join(", ")),
            );
        }
    }

    /// Warns of values that are valid, but probably do not do what they were meant to.
    fn warn_of_likely_mistakes(&mut self, values: &Values) {
        if number(values, "log.cleaner.min.compaction.lag.ms")
            > number(values, "log.cleaner.max.compaction.lag.ms")
        {
            self.warnings.push(
                "log.cleaner.min.compaction.lag.ms is above log.cleaner.max.compaction.lag.ms, so \
                 compaction may come late"
                    .to_string(),
            );
        }

        for of in ["default", "offsets.topic", "transaction.state.log"] {
            let key = format!("{of}.replication.factor");
            let factor = number(values, &key);
            if factor > 1 && values.set.contains_key(&key) && self.peer_listener.is_none() {
                self.warnings.push(format!(
                    "{key}={factor}: topics with this replication factor cannot be created, because this \
                     broker is alone (chronik.peer.listener is not set)"
                ));
            }
        }
    }

    /// Goes through all keys that were set: rejects placeholders and quoted directories, and builds the WAL profiles from their fields.
    fn resolve_set_keys(&mut self, checks: &mut Checks<'_>) {
        self.wal_profiles =
            profile::built_in().into_iter().map(|(name, (profile, _))| (name.to_string(), profile)).collect();

        for (key, (value, _)) in &checks.values.set {
            // Kafka would replace the placeholder. Here, a key that takes any text would accept it literally.
            if has_placeholder(value) {
                checks.reject(key, "write the value itself: config.providers have no effect");
            }

            if key.ends_with(".dir") && value.starts_with(['"', '\'']) {
                let why = "remove the quotes, which would be part of the directory's name. If a directory with that \
                           name has data, move it";
                checks.reject(key, why);
            }

            // A new profile is a copy of the default one; `Values::add` has already checked the name.
            let Some((name, field)) = profile_key(key) else { continue };
            let Some((template, _)) = profile::built_in().remove(profile::DEFAULT_PROFILE) else { continue };
            let profile = self.wal_profiles.entry(name.to_string()).or_insert(template);
            if let Err(e) = profile.set(field, value.trim()) {
                checks.reject(key, e.to_string());
            }
        }

        if !self.wal_profiles.contains_key(&self.wal_profile) {
            let names: Vec<&str> = self.wal_profiles.keys().map(String::as_str).collect();
            checks.reject(
                "chronik.wal.profile",
                format!("must be one of the WAL profiles: {}", names.join(", ")),
            );
        }
    }

    /// The metadata and the WAL are inside the data directory, unless they have their own.
    fn resolve_directories(&mut self, data_dir: PathBuf, process: &ProcessContext, checks: &mut Checks<'_>) {
        self.metadata_dir = self.raw.metadata_dir.clone().unwrap_or_else(|| data_dir.join("metadata"));
        self.wal_dir = self.raw.wal_dir.clone().unwrap_or_else(|| data_dir.join("wal"));
        if self.metadata_dir == data_dir || self.metadata_dir == self.wal_dir {
            checks.reject("chronik.metadata.dir", "must be a directory of its own");
        }

        let own_directories = [
            ("chronik.data.dir", Some(&data_dir)),
            ("chronik.wal.dir", self.raw.wal_dir.as_ref()),
            ("chronik.metadata.dir", self.raw.metadata_dir.as_ref()),
        ];
        for (key, dir) in own_directories {
            if let Some(Err(why)) = dir.map(|dir| check_kept(dir, process)) {
                checks.reject(key, why);
            }
        }

        let (cordoned, _) = checks.values.get(CORDONED);
        if let Err(SettingError::BadValue { why, .. }) = check_cordoned(&cordoned, &data_dir) {
            checks.reject(CORDONED, why);
        }
        self.data_dir = data_dir;
    }
}
