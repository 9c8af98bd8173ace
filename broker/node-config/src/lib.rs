//! The broker's static configuration. It is typed and validated once. Each error
//! names the key, its value, the source of the value and what is accepted.
//!
//! Sources, from the lowest to the highest precedence: defaults, the file of `--config`, the environment, flags, `--set`.
//! Dynamic settings are metadata and are not read here. A key that can be set in both ways is defined in the table of
//! the metadata and resolved there ([`Config::local`]).
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod args;
mod audit;
mod authentication;
mod authorizer;
mod check;
mod client;
mod cores;
mod data_dir;
mod environment;
mod file;
mod kafka;
mod keys;
mod kraft;
mod listeners;
mod memory;
mod resolve;
mod restore;
mod tier;
pub mod time;
mod tls;
mod values;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

pub use args::BrokerArgs;
pub use audit::{AuditConfig, Destination};
pub use authentication::Authentication;
pub use check::check;
use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_peer::TlsMode;
use chronik_logic_data::flow::direct::DirectMode;
use chronik_logic_data::flow::profile::WalProfile;
use chronik_logic_data::metadata::LocalConfig;
use chronik_logic_data::metadata::config::table::broker_setting;
use chronik_logic_data::security::acl::Policy;
use chronik_logic_data::security::quota::Windows;
use chronik_store_disk::wal::FlushMode;
pub use client::ClientConfig;
pub use data_dir::default_data_dir;
use environment::KafkaVariables;
use file::Format;
use keys::optional;
pub use keys::{KEYS, Key, find, listing};
pub use listeners::{AddressError, HostPort, Listener, PeerListener};
pub use restore::{Choice, RestoreSettings};
use thiserror::Error;
pub use tls::{TlsPorts, altered_tls};
use values::{Values, profile_key};

/// Whether the WAL uses io_uring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EngineChoice {
    /// If the kernel allows it, else `pwrite`. The choice and its reason are logged at startup.
    #[default]
    Auto,
    /// Refuse to start without it.
    Required,
    /// Use `pwrite`.
    Disabled,
}

/// The configuration of one broker. Fields ending in `_ms` are milliseconds, those in `_bytes` bytes; the
/// meaning of each is in [`KEYS`], beside its name.
#[derive(Clone, Debug, Default)]
pub struct Config {
    pub broker_id: BrokerId,
    pub cluster_id: Option<String>,
    /// `chronik.expected.brokers`
    pub expected_brokers: u16,
    pub rack: Option<String>,
    /// At least one; names are unique.
    pub listeners: Vec<Listener>,
    /// The name of one of `listeners`.
    pub(crate) inter_broker_listener: String,
    /// `None`: this broker is alone in its cluster.
    pub peer_listener: Option<PeerListener>,
    /// Peer addresses of other brokers.
    pub seeds: Vec<HostPort>,
    /// The seeds are the other voters of a KRaft configuration. If none of them has a cluster, the lowest id founds one.
    pub is_kraft_voter: bool,
    pub tls: TlsPorts,
    pub authentication: Authentication,
    /// `None`: every client may do everything.
    pub authorizer: Option<Policy>,
    pub request_bytes_max: usize,
    pub listen_backlog: u32,
    /// `None`: connections may stay open without a request.
    pub connection_idle_ms: Option<u64>,
    pub fetch_bytes_max: usize,
    pub fetch_sessions_max: usize,
    pub quota_windows: Windows,
    pub controller_quota_windows: Windows,
    pub data_dir: PathBuf,
    pub metadata_dir: PathBuf,
    pub wal_dir: PathBuf,
    /// One of `wal_profiles`.
    pub wal_profile: String,
    /// The built-in profiles and those defined here, as changed here.
    pub wal_profiles: BTreeMap<String, WalProfile>,
    pub wal_engine: EngineChoice,
    /// `None`: the faster one, by a measurement at startup.
    pub wal_flush_mode: Option<FlushMode>,
    /// `None`: chosen by a measurement at startup.
    pub wal_in_flight: Option<usize>,
    pub wal_file_bytes: u64,
    pub wal_size_bytes: u64,
    pub metadata_limits: chronik_logic_data::metadata::MetadataLimits,
    pub direct_writes: DirectMode,
    pub tail_cache_bytes: usize,
    pub request_memory_bytes: usize,
    pub fetch_memory_bytes: usize,
    pub producer_memory_bytes: usize,
    pub requests_max: usize,
    /// The opposite of `chronik.check.compressed.records`.
    pub trusts_batch_headers: bool,
    /// The most batches that are decompressed at a time.
    pub decompressions_max: u32,
    pub responses_per_connection: usize,
    /// `None`: one fewer than the cores, at least one.
    pub worker_threads: Option<usize>,
    pub partial_frame_timeout_ms: u64,
    pub disk_reserve_bytes: u64,
    pub shutdown_timeout_ms: u64,
    pub session_timeout_ms: i64,
    pub disk_stall_timeout_ms: i64,
    pub replica_lag_max_ms: i64,
    pub replica_fetchers: u8,
    /// Whether consumers are sent to followers in their rack.
    pub selects_by_rack: bool,
    pub admin_listen: Option<HostPort>,
    pub admin_token_file: Option<PathBuf>,
    pub audit: AuditConfig,
    pub tier: chronik_store_tier::Settings,
    pub restore: RestoreSettings,
    /// The directory whose files provide the advertised addresses and the rack. If it is set,
    /// `listeners` advertise the addresses they are bound to until those files have been read.
    pub placement_dir: Option<PathBuf>,
    /// The name of the machine that this directory is for.
    pub placement_node: Option<String>,
    /// See [`LocalConfig::acts_as_previous_release`].
    pub acts_as_previous_release: bool,
    /// Every key that was set, with its value and its source; without defaults.
    pub(crate) set_keys: BTreeMap<String, (String, Source)>,
    /// Keys of Kafka that set another key, by that key.
    pub(crate) other_names: BTreeMap<String, &'static str>,
    /// Keys of Kafka that were set and have no effect, with their values.
    pub without_effect: BTreeMap<String, String>,
    /// Warnings to log at startup, one sentence each.
    pub warnings: Vec<String>,
    raw: Raw,
}

/// Values that depend on other keys; resolved by [`Config::resolve`].
#[derive(Clone, Debug, Default)]
struct Raw {
    listeners: String,
    advertised: String,
    protocols: String,
    inter_broker: String,
    peer_listener: Option<HostPort>,
    peer_advertised: Option<HostPort>,
    seeds: String,
    peer_tls: Option<TlsMode>,
    admin_tls: bool,
    data_dir: Option<PathBuf>,
    metadata_dir: Option<PathBuf>,
    wal_dir: Option<PathBuf>,
}

/// Where a value came from, in order of precedence, lowest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Default,
    /// Not set, and raised because this key needs more than the default.
    Raised(&'static str),
    /// Not set, and derived from this key of Kafka.
    Derived(&'static str),
    /// Derived from the memory limit of the container.
    MemoryLimit,
    /// Derived from the number of processors.
    Cores,
    /// Taken from the running broker, when a configuration is only checked ([`Config::check`]).
    RunningBroker,
    File(PathBuf),
    Environment(String),
    Flag(&'static str),
    Set,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("the default"),
            Source::Raised(key) => write!(f, "raised for {key}"),
            Source::Derived(key) => write!(f, "derived from {key}"),
            Source::MemoryLimit => f.write_str("derived from the memory limit"),
            Source::Cores => f.write_str("derived from the number of CPU cores"),
            Source::RunningBroker => f.write_str("the running broker"),
            Source::File(path) => write!(f, "file {}", path.display()),
            Source::Environment(name) => write!(f, "environment variable {name}"),
            Source::Flag(flag) => write!(f, "flag {flag}"),
            Source::Set => f.write_str("--set"),
        }
    }
}

/// Why a configuration was rejected.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum ConfigError {
    #[error("unknown key {key:?} ({origin}){}", hint.as_ref().map(|h| format!("; did you mean {h}?")).unwrap_or_default())]
    UnknownKey { key: String, origin: Source, hint: Option<String> },
    #[error("{key}={value:?} ({origin}): {allowed}")]
    BadValue { key: String, value: String, origin: Source, allowed: String },
    #[error(
        "{key}={value:?} ({origin}): contradicts {name}={other:?}, which is another name for the same setting"
    )]
    Contradiction { key: &'static str, value: String, origin: Source, name: &'static str, other: String },
    #[error("TLS of listener {listener}: {why}")]
    Tls { listener: String, why: String },
    #[error("authentication of listener {listener}: {why}")]
    Authentication { listener: String, why: String },
    #[error(
        "{key} names other nodes, but this broker would be a cluster of its own: {why}. To form one cluster, set \
         chronik.peer.listener on all brokers, and controller.quorum.bootstrap.servers on all but the first. To run \
         this broker alone, remove {key}"
    )]
    CannotJoin { key: &'static str, why: String },
    #[error(
        "this broker is secured, but whoever reaches its peer port {0} could act as a broker and read all records and \
         password hashes. Set chronik.peer.tls=required with certificates for the peer port, or allowed in a running \
         cluster. If only brokers can reach that port, set chronik.peer.tls=disabled"
    )]
    OpenPeerPort(String),
    #[error("environment variable {name} would have no effect: {advice}")]
    IgnoredVariable { name: String, advice: String },
    #[error("--set {0:?}: expected NAME=VALUE")]
    BadSet(String),
    #[error("configuration file {path}: {why}")]
    File { path: PathBuf, why: String },
    #[error(
        "chronik.data.dir is not set, and there is no default because neither XDG_DATA_HOME nor HOME is \
         an absolute path; set it with --data-dir"
    )]
    NoDataDir,
}

/// All errors of a configuration, displayed one per line.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl std::error::Error for ConfigErrors {}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// The environment and the user of the process, and its machine. Passed as an argument, so that tests can set them.
#[derive(Default)]
pub struct ProcessContext {
    pub environment: BTreeMap<String, String>,
    pub is_root: bool,
    /// Whether a volume is mounted on `/var/lib/chronik`.
    pub has_data_volume: bool,
    pub is_container: bool,
    /// Whether a directory outlives the container.
    pub is_on_volume: Option<fn(&Path) -> bool>,
    /// The name that clients may know the machine by.
    pub host_name: Option<String>,
    /// The memory limit of the container, in bytes.
    pub memory_limit: Option<u64>,
    /// The processors that the process may use; 0 if that is not known.
    pub cores: usize,
    /// The size of a directory's file system, in bytes.
    pub disk_bytes: Option<fn(&Path) -> Option<u64>>,
}

impl ProcessContext {
    /// Reads them from the current process. Variables that are not UTF-8 are left out.
    pub fn current() -> ProcessContext {
        let environment = std::env::vars_os()
            .filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)))
            .collect();
        ProcessContext { environment, ..ProcessContext::without_environment() }
    }

    /// The user and the machine of the current process, but no environment.
    fn without_environment() -> ProcessContext {
        let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        ProcessContext {
            environment: BTreeMap::new(),
            is_root: rustix::process::geteuid().is_root(),
            has_data_volume: data_dir::has_volume(),
            is_container: data_dir::is_container(std::env::var("HOME").ok().as_ref()),
            is_on_volume: Some(chronik_store_disk::directory::mounts::is_on_volume),
            host_name: optional(host_name.trim()),
            memory_limit: memory::limit(Path::new("/")),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            disk_bytes: Some(memory::disk_bytes),
        }
    }
}

impl Config {
    /// Reads all sources and validates the result.
    ///
    /// # Errors
    /// All that is wrong, together.
    pub fn load(args: &BrokerArgs, process: &ProcessContext) -> Result<Config, ConfigErrors> {
        let (config, errors) = Config::read(args, process);
        if errors.is_empty() { Ok(config) } else { Err(ConfigErrors(errors)) }
    }

    /// Reads all sources. The configuration is complete only if there are no errors.
    fn read(args: &BrokerArgs, process: &ProcessContext) -> (Config, Vec<ConfigError>) {
        let mut errors = Vec::new();
        let mut values = Values::default();

        // A later source overrides an earlier one.
        if let Some(path) = &args.config {
            match read_file(path) {
                Ok(pairs) => values.add(pairs, &Source::File(path.clone()), &mut errors),
                Err(why) => errors.push(ConfigError::File { path: path.clone(), why }),
            }
        }

        let kafka_variables =
            if args.kafka_environment { KafkaVariables::Applied } else { KafkaVariables::Refused };
        let warnings = environment::apply(&process.environment, kafka_variables, &mut values, &mut errors);

        for (flag, name, value) in args.keys() {
            values.add(vec![(name.to_string(), value)], &Source::Flag(flag), &mut errors);
        }
        for pair in &args.set {
            match pair.split_once('=') {
                Some((name, value)) => {
                    values.add(vec![(name.trim().into(), value.into())], &Source::Set, &mut errors)
                }
                None => errors.push(ConfigError::BadSet(pair.clone())),
            }
        }

        Config { warnings, ..Config::default() }.build(values, process, errors)
    }

    /// Checks `text`, a YAML configuration file for this broker, and returns its errors; none if the broker would start
    /// with it. The environment and the flags of the current process are ignored, since the next one may have others. The
    /// broker id and the data directory default to those of the running broker, and `cluster_id` is its cluster.
    pub fn check(&self, text: &str, cluster_id: &str) -> Vec<String> {
        let mut errors = Vec::new();
        let mut values = Values::default();
        let known = [
            ("broker.id", self.broker_id.to_string()),
            ("chronik.data.dir", self.data_dir.display().to_string()),
        ];
        let known = known.map(|(name, value)| (name.to_string(), value));
        values.add(known.to_vec(), &Source::RunningBroker, &mut errors);
        match file::parse(text.as_bytes(), Format::Unknown) {
            Ok(pairs) => values.add(pairs, &Source::File(PathBuf::from("broker.yaml")), &mut errors),
            Err(why) => {
                errors.push(ConfigError::File { path: PathBuf::from("broker.yaml"), why: why.to_string() })
            }
        }

        let process = ProcessContext::without_environment();
        let (next, mut errors) = Config::default().build(values, &process, errors);
        if errors.is_empty() {
            errors = next.check_identity(self.broker_id, cluster_id);
        }
        errors.iter().map(ToString::to_string).collect()
    }

    /// Checks that this configuration is for the broker and the cluster that the data directory belongs to.
    fn check_identity(&self, broker_id: BrokerId, cluster_id: &str) -> Vec<ConfigError> {
        let other_cluster = self.cluster_id.as_deref().is_some_and(|id| id != cluster_id);
        let checks = [
            ("broker.id", self.broker_id != broker_id, broker_id.to_string()),
            ("chronik.cluster.id", other_cluster, cluster_id.to_string()),
        ];
        let wrong = checks.into_iter().filter(|(_, wrong, _)| *wrong);
        let error = |(key, _, expected): (&str, bool, String)| {
            let (value, origin) = self.set_keys.get(key)?.clone();
            let allowed = format!("must be {expected}, as stored in the data directory");
            Some(ConfigError::BadValue { key: key.to_string(), value, origin, allowed })
        };
        wrong.filter_map(error).collect()
    }

    /// Applies the values of all sources, derives the keys that were not set, and validates the result. It does not stop at
    /// a wrong value, and returns `errors` with those that it has found added.
    fn build(
        mut self,
        mut values: Values,
        process: &ProcessContext,
        mut errors: Vec<ConfigError>,
    ) -> (Config, Vec<ConfigError>) {
        let config = &mut self;
        for key in KEYS.iter() {
            let (value, source) = values.get(key.name);
            if let Err(allowed) = key.apply(config, &value) {
                let allowed = format!("must be {allowed}");
                errors.push(ConfigError::BadValue { key: key.name.into(), value, origin: source, allowed });
            }
        }

        kraft::apply(config, &mut values, process, &mut errors);

        // Keys that were not set follow those that were, and the machine.
        config.raise(&mut values);
        if let Some(limit) = process.memory_limit {
            memory::fit(config, &mut values, limit);
        }
        cores::fit(config, &mut values, process);

        // The size of the WAL may depend on its disk, which is known only when its directory is.
        config.resolve(&values, process, &mut errors);
        if let Some(disk_bytes) = process.disk_bytes.and_then(|disk_bytes| disk_bytes(&config.wal_dir)) {
            memory::fit_wal(config, &mut values, disk_bytes);
        }

        // `kraft::apply` has found the peer listener by this key of Kafka, so the key does have an effect.
        if config.is_kraft_voter {
            values.without_effect.remove(kraft::CONTROLLER_LISTENERS);
        }
        tier::check(config, &mut values, &mut errors);
        config.tls = tls::load(config, &mut values, &mut errors);
        tls::check_peer_port(config, &values, &mut errors);

        // Connections with TLS take more memory.
        if let Some(limit) = process.memory_limit {
            memory::fit_counts(config, &mut values, limit);
        }
        authentication::load(config, &mut values, &mut errors);

        config.set_keys = values.set;
        config.without_effect = values.without_effect;
        config.other_names = values.other_names;
        (self, errors)
    }

    /// Raises limits that were not set to what other keys need.
    fn raise(&mut self, values: &mut Values) {
        // WAL files have whole MiB.
        self.wal_file_bytes &= !((1 << 20) - 1);

        if self.request_memory_bytes < self.request_bytes_max {
            let needed = self.request_bytes_max as u64;
            self.raise_unless_set(values, "chronik.request.memory.bytes", needed, "socket.request.max.bytes");
        }
        let needed = 4 * self.wal_file_bytes;
        if self.wal_size_bytes < needed {
            self.raise_unless_set(values, "chronik.wal.size.bytes", needed, "chronik.wal.file.bytes");
        }
    }

    fn raise_unless_set(&mut self, values: &mut Values, name: &str, needed: u64, needed_by: &'static str) {
        let Some(key) = find(name).filter(|_| !values.set.contains_key(name)) else { return };
        if key.apply(self, &needed.to_string()).is_ok() {
            values.set.insert(name.to_string(), (needed.to_string(), Source::Raised(needed_by)));
        }
    }

    /// The configuration with nothing set but these keys: for tests and tools.
    pub fn of(pairs: &[(&str, &str)]) -> Result<Config, ConfigErrors> {
        let set = pairs.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let environment = BTreeMap::from([("HOME".to_string(), "/nonexistent".to_string())]);
        Config::load(
            &BrokerArgs { set, ..BrokerArgs::default() },
            &ProcessContext { environment, ..ProcessContext::default() },
        )
    }

    /// A hash over the values of all keys, in 16 hex digits: the same in every process with the same configuration.
    pub fn hash(&self) -> String {
        let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
        let mut add = |text: &str| {
            for byte in text.bytes().chain([0]) {
                hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            }
        };
        let defaults = KEYS.iter().map(|k| (k.name, k.default));
        let mut all: BTreeMap<&str, &str> = defaults.collect();
        all.extend(self.set_keys.iter().map(|(name, (value, _))| (name.as_str(), value.as_str())));
        for (name, value) in all {
            add(name);
            add(value.trim());
        }
        format!("{hash:016x}")
    }

    /// What the metadata needs to resolve effective settings.
    pub fn local(&self) -> LocalConfig {
        // In the form in which settings are compared, such as `true` for `True`.
        let normal = |name: &str, value: &str| broker_setting(name)?.check.check(name, value).ok();
        let settings = self.set_keys.iter().map(|(name, (value, _))| {
            (name.clone(), normal(name, value).unwrap_or_else(|| value.trim().to_string()))
        });
        LocalConfig {
            broker_id: self.broker_id,
            settings: settings.collect(),
            fixed: keys::fixed(),
            acts_as_previous_release: self.acts_as_previous_release,
        }
    }

    /// The fields of WAL profiles that are set here, by their full names. Profiles are metadata: these fields are written to
    /// it at every start.
    pub fn wal_profile_fields(&self) -> BTreeMap<String, String> {
        let fields = self.set_keys.iter().filter(|(name, _)| profile_key(name).is_some());
        fields.map(|(name, (value, _))| (name.clone(), value.trim().to_string())).collect()
    }

    /// The listeners with the addresses that `advertised` (as in `advertised.listeners`) gives them.
    ///
    /// # Errors
    /// A message that says what is wrong with `advertised`.
    pub fn advertise(&self, advertised: &str) -> Result<Vec<Listener>, String> {
        let binds = self.listeners.iter().map(|l| (l.name.clone(), l.bind.clone())).collect();
        let mut wrong = Vec::new();
        let listeners = listeners::advertise(binds, advertised, "", None, &mut wrong);
        let why: Vec<String> = wrong.into_iter().map(|invalid| invalid.why).collect();
        if why.is_empty() { Ok(listeners) } else { Err(why.join("; ")) }
    }

    /// The value of a key as it was written, or its default; `None` for an unknown key.
    pub fn value_of(&self, name: &str) -> Option<&str> {
        let key = find(name)?;
        Some(self.set_keys.get(key.name).map_or(key.default, |(value, _)| value.as_str()))
    }
}

/// The keys and values of a file with Java properties or YAML.
fn read_file(path: &Path) -> Result<Vec<(String, String)>, String> {
    let bytes = std::fs::read(path).map_err(|e| e.to_string())?;
    let is_properties = path.extension().is_some_and(|extension| extension == "properties");
    let format = if is_properties { Format::Properties } else { Format::Unknown };
    file::parse(&bytes, format).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests;
