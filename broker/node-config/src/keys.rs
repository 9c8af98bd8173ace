//! The table of all configuration keys. It contains only keys that have an effect; any other key is rejected rather than
//! ignored.

use std::path::PathBuf;
use std::sync::LazyLock;

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_peer::TlsMode;
use chronik_logic_data::flow::direct::DirectMode;
use chronik_logic_data::metadata::config::table::broker_setting;
use chronik_logic_data::metadata::config::{
    BROKER_SETTINGS, BrokerSetting, Check, ConfigKind, FixedSetting, Update,
};
use chronik_logic_data::replication::FETCHERS_MAX;
use chronik_store_disk::wal::FlushMode;

use super::listeners::HostPort;
use super::{Config, EngineChoice, authorizer, kafka, tier};
use crate::Destination;

/// One configuration key: its names, default, meaning, and how its value reaches [`Config`].
#[derive(Clone)]
pub struct Key {
    pub name: &'static str,
    /// Another name of the same setting in Kafka.
    pub alias: Option<&'static str>,
    /// As it would be written in a configuration file; empty means not set.
    pub default: &'static str,
    pub doc: &'static str,
    pub(super) field: Field,
}

/// The values a key accepts, and where they are stored.
#[derive(Clone)]
pub(super) enum Field {
    Int {
        min: i64,
        max: i64,
        set: fn(&mut Config, i64),
    },
    /// A whole number, or `auto`.
    Auto {
        min: i64,
        max: i64,
        set: fn(&mut Config, Option<i64>),
    },
    OneOf {
        names: &'static [&'static str],
        set: fn(&mut Config, &str),
    },
    /// Text that `set` checks. `rule` describes what is accepted.
    Text {
        rule: &'static str,
        set: fn(&mut Config, &str) -> Result<(), String>,
    },
    /// A broker setting of the metadata's table: checked here, resolved there ([`Config::local`]).
    Metadata(&'static BrokerSetting),
}

impl Key {
    /// Describes the accepted values, for error messages and the listing.
    pub fn allowed(&self) -> String {
        match &self.field {
            Field::Int { min, max, .. } => format!("a whole number from {min} to {max}"),
            Field::Auto { min, max, .. } => format!("auto, or a whole number from {min} to {max}"),
            Field::OneOf { names, .. } => format!("one of {}", names.join(", ")),
            Field::Text { rule, .. } => (*rule).to_string(),
            Field::Metadata(setting) => match setting.check {
                Check::Bool => "true or false".to_string(),
                Check::Number { min, max } => format!("a whole number from {min} to {max}"),
                Check::OneOf(words) | Check::OneOfAnyCase(words) => format!("one of {}", words.join(", ")),
                Check::SomeOf(words) => {
                    format!("any of {}, separated by commas, or empty", words.join(", "))
                }
                Check::InOrder { words, must } => {
                    let must = must.map(|must| format!("; {must} is required")).unwrap_or_default();
                    format!("one or more of {}, separated by commas{must}", words.join(", "))
                }
                Check::Ratio => "a number from 0 to 1".to_string(),
                Check::Only { value, why } => format!("{value}: {why}"),
                Check::Level { min, max, default } if (min..=max).contains(&default) => {
                    format!("a whole number from {min} to {max}")
                }
                Check::Level { min, max, default } => {
                    format!("a whole number from {min} to {max}, or {default}")
                }
                Check::Replicas => "PARTITION:BROKER, several separated by commas, or *".to_string(),
                Check::Directories => "* or the data directory".to_string(),
                Check::ClusterIds => "ids of clusters, separated by commas, or empty".to_string(),
                Check::FormatVersion => "a version of Kafka from 0.11.0 on".to_string(),
                Check::Racks => "names of racks, separated by commas, or empty".to_string(),
                Check::TopicName => "letters, digits, ., _ and -, or empty".to_string(),
                Check::OffsetReset => "earliest, latest, or by_duration:DURATION".to_string(),
                Check::WalProfileName => "the name of a WAL profile".to_string(),
            },
        }
    }

    /// The environment variable that sets this key: `CHRONIK_`, then the name in capitals with underscores, without a
    /// leading `chronik.`.
    pub fn env_name(&self) -> String {
        env_name(self.name)
    }

    /// Whether it can be changed while the broker runs.
    pub fn is_live(&self) -> bool {
        broker_setting(self.name).is_some_and(|setting| setting.update == Update::Dynamic)
    }

    /// Whether its values are whole numbers.
    pub(super) fn is_number(&self) -> bool {
        matches!(self.field, Field::Auto { .. })
            || matches!(self.field.kind(), ConfigKind::Int | ConfigKind::Short | ConfigKind::Long)
    }

    /// Checks `value` and stores it in `config`. The error describes what is accepted.
    pub(super) fn apply(&self, config: &mut Config, value: &str) -> Result<(), String> {
        let value = value.trim();
        let refused = || self.allowed();
        let number = |min: i64, max: i64| match value.parse::<i64>() {
            Ok(n) if n >= min && n <= max => Ok(n),
            _ => Err(refused()),
        };
        match &self.field {
            Field::Int { min, max, set } => set(config, number(*min, *max)?),
            Field::Auto { set, .. } if value.eq_ignore_ascii_case("auto") => set(config, None),
            Field::Auto { min, max, set } => set(config, Some(number(*min, *max)?)),
            Field::OneOf { names, set } => match names.iter().find(|n| n.eq_ignore_ascii_case(value)) {
                Some(name) => set(config, name),
                None => return Err(refused()),
            },
            Field::Text { set, .. } => return set(config, value),
            Field::Metadata(setting) => {
                drop(setting.check.check(setting.name, value).map_err(|_| refused())?)
            }
        }
        Ok(())
    }
}

impl Field {
    /// The type reported by DescribeConfigs.
    fn kind(&self) -> ConfigKind {
        match self {
            Field::Int { max, .. } if *max <= INT_MAX => ConfigKind::Int,
            Field::Int { .. } => ConfigKind::Long,
            Field::Text { rule, .. } if [LISTENERS_RULE, SEEDS_RULE].contains(rule) => ConfigKind::List,
            Field::OneOf { names: ["true", "false"], .. } => ConfigKind::Boolean,
            Field::Auto { .. } | Field::OneOf { .. } | Field::Text { .. } => ConfigKind::String,
            Field::Metadata(setting) => setting.kind,
        }
    }
}

const INT_MAX: i64 = i32::MAX as i64;
pub(super) const MIB: i64 = 1 << 20;
pub(super) const GIB: i64 = 1 << 30;

/// Shortens the table's rows: a key without an alias.
pub(super) const fn key(name: &'static str, default: &'static str, field: Field, doc: &'static str) -> Key {
    Key { name, alias: None, default, doc, field }
}

pub(super) const fn int(min: i64, max: i64, set: fn(&mut Config, i64)) -> Field {
    Field::Int { min, max, set }
}

pub(super) const fn text(rule: &'static str, set: fn(&mut Config, &str) -> Result<(), String>) -> Field {
    Field::Text { rule, set }
}

pub(super) fn env_name(key: &str) -> String {
    format!("CHRONIK_{}", key.strip_prefix("chronik.").unwrap_or(key).replace('.', "_").to_uppercase())
}

pub(super) fn optional(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_string())
}

pub(super) const NAME_RULE: &str = "letters, digits, '-' and '_', at most 64";

pub(super) fn optional_name(value: &str) -> Result<Option<String>, String> {
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || ch == '-' || ch == '_';
    (value.len() <= 64 && value.chars().all(is_allowed))
        .then(|| optional(value))
        .ok_or_else(|| NAME_RULE.to_string())
}

fn optional_path(value: &str) -> Option<PathBuf> {
    (!value.is_empty()).then(|| PathBuf::from(value))
}

const LISTENERS_RULE: &str = "NAME://HOST:PORT, several separated by commas";
const HOST_PORT: &str = "HOST:PORT";

/// The only class of Kafka for `replica.selector.class`.
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const SELECTORS: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector, or empty";

const SEEDS_RULE: &str = "HOST:PORT, several separated by commas";

/// The other brokers of a cluster.
pub(super) const SEEDS: &str = "controller.quorum.bootstrap.servers";

fn optional_address(value: &str) -> Result<Option<HostPort>, String> {
    let address = optional(value).map(|text| HostPort::parse(&text)).transpose();
    address.map_err(|why| format!("{HOST_PORT} ({why})"))
}

/// Every key, in the order in which it is listed: first the static keys of the broker, then those resolved from the
/// metadata, many of which can also be altered while the broker runs.
pub static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut keys: Vec<Key> = [OWN, tier::KEYS].concat();
    let own = |setting: &&BrokerSetting| OWN.iter().all(|k| k.name != setting.name);
    keys.extend(BROKER_SETTINGS.iter().filter(own).map(|setting| Key {
        name: setting.name,
        alias: None,
        default: setting.default,
        doc: setting.doc,
        field: Field::Metadata(setting),
    }));
    keys
});

static OWN: &[Key] = &[
    Key {
        alias: Some("node.id"),
        ..key(
            "broker.id",
            "1",
            int(0, INT_MAX, |c, n| c.broker_id = BrokerId(n as i32)),
            "The id of this broker, unique in the cluster. It is stored in the data directory on the \
             first start, and starting with another id is refused from then on.",
        )
    },
    key(
        "chronik.cluster.id",
        "",
        text(NAME_RULE, |c, v| optional_name(v).map(|id| c.cluster_id = id)),
        "The id of this broker's cluster. The broker refuses a data directory of another cluster. If not set, the \
         broker uses the id in its data directory, and a new cluster generates its id.",
    ),
    key(
        "chronik.expected.brokers",
        "1",
        int(1, u16::MAX as i64, |c, n| c.expected_brokers = n as u16),
        "How many brokers a new cluster is meant to have. Topics that are created with the default replication factor \
         before all brokers have joined get their missing replicas afterwards. Only the value of the broker that \
         creates the cluster is used.",
    ),
    key(
        "broker.rack",
        "",
        text("any text", |c, v| {
            c.rack = optional(v);
            Ok(())
        }),
        "The rack or availability zone of this broker, as reported to clients in Metadata responses.",
    ),
    key(
        "listeners",
        "PLAINTEXT://127.0.0.1:9092",
        text(LISTENERS_RULE, |c, v| {
            c.raw.listeners = v.to_string();
            Ok(())
        }),
        "The addresses on which the broker accepts Kafka clients. Port 0 binds any free port.",
    ),
    key(
        "advertised.listeners",
        "",
        text(LISTENERS_RULE, |c, v| {
            c.raw.advertised = v.to_string();
            Ok(())
        }),
        "The addresses advertised to clients, by listener name. Required for a listener bound to a \
         wildcard address such as 0.0.0.0; any other listener advertises its own address by default. Port \
         0 stands for the port that was bound.",
    ),
    key(
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT",
        text(
            "NAME:PLAINTEXT, NAME:SSL, NAME:SASL_PLAINTEXT or NAME:SASL_SSL, several separated by commas",
            |c, v| {
                c.raw.protocols = v.to_string();
                Ok(())
            },
        ),
        "The security protocol of each listener name. A listener named SSL needs no entry.",
    ),
    key(
        "inter.broker.listener.name",
        "",
        text("the name of a listener", |c, v| {
            c.raw.inter_broker = v.to_string();
            Ok(())
        }),
        "Accepted for Kafka's configuration files, and must name one of the listeners. It has no other effect: \
         Chronik's brokers connect to each other at chronik.peer.listener.",
    ),
    key(
        "chronik.peer.listener",
        "",
        text(HOST_PORT, |c, v| {
            c.raw.peer_listener = optional_address(v)?;
            Ok(())
        }),
        "The address on which this broker accepts connections from the other brokers of its cluster. Clients must not \
         be able to reach this address. If not set, the cluster has only this broker.",
    ),
    key(
        "chronik.peer.advertised",
        "",
        text(HOST_PORT, |c, v| {
            c.raw.peer_advertised = optional_address(v)?;
            Ok(())
        }),
        "The address at which other brokers reach chronik.peer.listener, if it differs from the bound \
         address. Port 0 stands for the port that was bound.",
    ),
    key(
        "chronik.peer.tls",
        "disabled",
        Field::OneOf {
            names: &["disabled", "allowed", "preferred", "required"],
            set: |c, v| {
                c.raw.peer_tls = match v {
                    "disabled" => None,
                    "allowed" => Some(TlsMode::Allowed),
                    "preferred" => Some(TlsMode::Preferred),
                    _ => Some(TlsMode::Required),
                }
            },
        },
        "Whether brokers use mutual TLS among themselves. With allowed, this broker accepts connections with and \
         without TLS. With preferred, it also uses TLS for the connections that it opens. With required, it also \
         rejects connections without TLS. A secured broker with a peer listener must set this key.",
    ),
    key(
        SEEDS,
        "",
        text(SEEDS_RULE, |c, v| {
            c.raw.seeds = v.to_string();
            Ok(())
        }),
        "The chronik.peer.listener addresses of other brokers. A broker with an empty data directory joins the cluster \
         of those brokers. If the list is empty or names only this broker, the broker creates a new cluster instead. \
         If chronik.peer.listener is not set, the list names controller listeners, as in a KRaft configuration.",
    ),
    key(
        "broker.session.timeout.ms",
        "6000",
        int(0, INT_MAX, |c, n| c.session_timeout_ms = n),
        "How long the active controller waits for a broker's heartbeat before it fences that broker and elects other \
         leaders, in milliseconds. A broker whose process has ended is fenced sooner, after about a second. Brokers \
         send a heartbeat every 500 ms. A value below 1000 counts as 1000.",
    ),
    key(
        "chronik.disk.stall.timeout.ms",
        "8000",
        int(0, INT_MAX, |c, n| c.disk_stall_timeout_ms = n),
        "How long one write to the write-ahead log, the metadata log or the disk of the segments may take, in \
         milliseconds. After this time, the broker reports that it is not ready, and other brokers take over its \
         partitions. After five times this time, the broker exits if the cluster can do without it. 0 means no limit.",
    ),
    key(
        "replica.lag.time.max.ms",
        "10000",
        int(0, i64::MAX, |c, n| c.replica_lag_max_ms = n),
        "How long a follower may lag behind its leader before it is removed from the in-sync replicas, in \
         milliseconds. Until then, producers with acks=all wait for it.",
    ),
    key(
        "num.replica.fetchers",
        "1",
        int(1, i32::MAX as i64, |c, n| c.replica_fetchers = n.min(FETCHERS_MAX.into()) as u8),
        "The number of connections that this broker opens to each other broker to replicate the partitions led there. \
         Raise it if the network limits the throughput of a single connection. At most 16 are used. If not set, there is one \
         for every four CPU cores and each GiB of a memory limit, up to four.",
    ),
    key(
        "authorizer.class.name",
        "",
        text(authorizer::CLASS_RULE, authorizer::set_class),
        "If set, clients may do only what ACLs allow them. If not set, every client may do everything.",
    ),
    key(
        "super.users",
        "",
        text(authorizer::USERS_RULE, authorizer::set_super_users),
        "Users that may do everything, whatever the ACLs say.",
    ),
    key(
        "allow.everyone.if.no.acl.found",
        "false",
        text(authorizer::OPEN_RULE, authorizer::set_open),
        "Whether everybody may use a resource to which no ACL applies. If false, only super users may.",
    ),
    key(
        "replica.selector.class",
        "",
        text(SELECTORS, |c, v| {
            c.selects_by_rack = v == RACK_AWARE;
            if v.is_empty() || c.selects_by_rack { Ok(()) } else { Err(SELECTORS.to_string()) }
        }),
        "From which replica consumers read the partitions that this broker leads. If not set, from the \
         leader. With RackAwareReplicaSelector, a consumer whose client.rack is not the broker.rack of \
         this broker is sent to an in-sync replica in its own rack, if there is one.",
    ),
    key(
        "socket.request.max.bytes",
        "104857600",
        int(1, INT_MAX, |c, n| c.request_bytes_max = n as usize),
        "The largest request accepted, in bytes. A connection that sends a larger one is closed.",
    ),
    key(
        "socket.listen.backlog.size",
        "1024",
        int(1, INT_MAX, |c, n| c.listen_backlog = n as u32),
        "The number of new connections that may wait at each listener until the broker accepts them. The \
         kernel lowers it to net.core.somaxconn.",
    ),
    key(
        "connections.max.idle.ms",
        "600000",
        int(-1, i64::MAX, |c, n| c.connection_idle_ms = u64::try_from(n).ok()),
        "How long a connection may stay open without sending a request, in milliseconds. -1 means no limit.",
    ),
    key(
        "fetch.max.bytes",
        "57671680",
        int(1_024, INT_MAX, |c, n| c.fetch_bytes_max = n as usize),
        "The maximum size of the records in one Fetch response, in bytes, even if the client asks for more.",
    ),
    key(
        "max.incremental.fetch.session.cache.slots",
        "1000",
        int(0, INT_MAX, |c, n| c.fetch_sessions_max = n as usize),
        "The maximum number of incremental fetch sessions (KIP-227) kept in memory.",
    ),
    key(
        "quota.window.num",
        "11",
        int(1, INT_MAX, |c, n| c.quota_windows.count = n as u32),
        "Sets the burst that quotas allow: a client that was idle may use the quota of this many windows, minus one, \
         at once. With the defaults, that is the quota of 10 seconds.",
    ),
    key(
        "quota.window.size.seconds",
        "1",
        int(1, INT_MAX, |c, n| c.quota_windows.seconds = n as u32),
        "The length of one quota window, in seconds. It is also the longest time for which a client is throttled for \
         exceeding request_percentage or a connection creation rate.",
    ),
    key(
        "controller.quota.window.num",
        "11",
        int(1, INT_MAX, |c, n| c.controller_quota_windows.count = n as u32),
        "Sets the burst that the quota controller_mutation_rate allows: a client that was idle may use the quota of \
         this many windows at once.",
    ),
    key(
        "controller.quota.window.size.seconds",
        "1",
        int(1, INT_MAX, |c, n| c.controller_quota_windows.seconds = n as u32),
        "The length of a window for controller_mutation_rate, in seconds.",
    ),
    key(
        "chronik.data.dir",
        "",
        text("a directory", |c, v| {
            c.raw.data_dir = optional_path(v);
            Ok(())
        }),
        "The directory for segments, and for metadata and the write-ahead log (WAL) unless \
         chronik.metadata.dir and chronik.wal.dir are set. If not set, /var/lib/chronik for root and for a \
         container with a volume there, otherwise $XDG_DATA_HOME/chronik or ~/.local/share/chronik.",
    ),
    key(
        "chronik.metadata.dir",
        "",
        text("a directory", |c, v| {
            c.raw.metadata_dir = optional_path(v);
            Ok(())
        }),
        "The directory for the metadata of the cluster. If not set, the directory metadata inside the \
         data directory.",
    ),
    key(
        "chronik.wal.dir",
        "",
        text("a directory", |c, v| {
            c.raw.wal_dir = optional_path(v);
            Ok(())
        }),
        "The directory for the write-ahead log, preferably on a device of its own. If not set, the \
         directory wal inside the data directory.",
    ),
    key(
        "chronik.wal.profile",
        chronik_logic_data::flow::profile::DEFAULT_PROFILE,
        text("the name of a WAL profile", |c, v| {
            c.wal_profile = v.to_string();
            Ok(())
        }),
        "The WAL profile of topics that do not set one. Profiles are defined and changed with \
         chronik.wal.profile.NAME.FIELD.",
    ),
    key(
        "chronik.wal.engine",
        "auto",
        Field::OneOf {
            names: &["auto", "required", "disabled"],
            set: |c, name| {
                c.wal_engine = match name {
                    "required" => EngineChoice::Required,
                    "disabled" => EngineChoice::Disabled,
                    _ => EngineChoice::Auto,
                }
            },
        },
        "Whether the WAL is written with io_uring: auto uses it if the kernel allows it, required uses it \
         for every write and refuses to start without it, disabled never uses it.",
    ),
    key(
        "chronik.wal.flush.mode",
        "auto",
        Field::OneOf {
            names: &["auto", "dsync", "fdatasync"],
            set: |c, name| {
                c.wal_flush_mode = match name {
                    "dsync" => Some(FlushMode::Dsync),
                    "fdatasync" => Some(FlushMode::Fdatasync),
                    _ => None,
                }
            },
        },
        "How a write to the WAL is made durable: dsync writes with O_DSYNC, fdatasync writes and then calls fdatasync, \
         auto uses the faster one, measured at startup and under load.",
    ),
    key(
        "chronik.wal.in.flight",
        "auto",
        Field::Auto { min: 1, max: 16, set: |c, n| c.wal_in_flight = n.map(|n| n as usize) },
        "How many writes to the WAL may be in progress at the same time. With auto, the broker begins with one, and \
         adapts the number to the flush times and the throughput that it measures.",
    ),
    key(
        "chronik.wal.file.bytes",
        "67108864",
        int(16 * MIB, 256 * MIB, |c, n| c.wal_file_bytes = n as u64),
        "The size of each preallocated WAL file, in bytes, rounded down to a multiple of 1 MiB. A larger \
         record batch gets a longer file.",
    ),
    key(
        "chronik.wal.size.bytes",
        "536870912",
        int(64 * MIB, 1024 * GIB, |c, n| c.wal_size_bytes = n as u64),
        "The maximum total size of the WAL files, in bytes. While the files are full, producers wait until records \
         have been moved into segments. If a batch is larger than chronik.wal.file.bytes, the excess does not count \
         towards this limit.",
    ),
    key(
        "chronik.segment.direct.writes",
        "auto",
        Field::OneOf {
            names: &["auto", "always", "never"],
            set: |c, name| {
                c.direct_writes = match name {
                    "always" => DirectMode::Always,
                    "never" => DirectMode::Never,
                    _ => DirectMode::Auto,
                }
            },
        },
        "Whether large writes to segments bypass the page cache, which saves CPU time. With auto, they do while the \
         broker stores more than 200 MB/s, except for partitions whose segments are being read.",
    ),
    key(
        "chronik.tail.cache.bytes",
        "134217728",
        int(MIB, 1024 * GIB, |c, n| c.tail_cache_bytes = n as usize),
        "Memory for the newest records of all partitions, in bytes. Consumers that keep up are served \
         from it without reading the disk.",
    ),
    key(
        "chronik.producer.memory.bytes",
        "2147483648",
        int(MIB, 1024 * GIB, |c, n| c.producer_memory_bytes = n as usize),
        "The memory for the state of idempotent producers, in bytes. A producer takes 1 KiB for each partition to \
         which it writes. Producers that have been idle for five minutes are forgotten when the memory is needed. If the others fill it, \
         new producers get NOT_ENOUGH_REPLICAS, and retry.",
    ),
    key(
        "chronik.request.memory.bytes",
        "268435456",
        int(MIB, 1024 * GIB, |c, n| c.request_memory_bytes = n as usize),
        "The memory that all requests in progress may use together, in bytes. While more than half is in use, the \
         broker serves each connection one request at a time. While all is in use, large requests wait, and only one \
         request at a time may exceed the limit.",
    ),
    key(
        "chronik.fetch.memory.bytes",
        "134217728",
        int(MIB, 1024 * GIB, |c, n| c.fetch_memory_bytes = n as usize),
        "The memory for the records in all Fetch responses that have not been sent yet, in bytes. One response may use \
         half of the memory that is still free, or 64 KiB if that is more. A batch that is larger than this share \
         waits until enough memory is free.",
    ),
    key(
        "chronik.check.compressed.records",
        "true",
        Field::OneOf { names: &["true", "false"], set: |c, v| c.trusts_batch_headers = v == "false" },
        "Whether the broker decompresses each compressed batch to check its records, as Kafka does. false saves \
         CPU time, but is safe only if all producers send valid batches. The broker then decompresses a batch \
         only if the topic's settings require it, or if the batch's header lacks a plausible timestamp.",
    ),
    key(
        "chronik.requests.max",
        "1000",
        int(1, 1_000_000, |c, n| c.requests_max = n as usize),
        "The maximum number of requests in progress at the same time. Requests that wait for data or for \
         acknowledgements are not counted.",
    ),
    key(
        "chronik.responses.per.connection",
        "100",
        int(1, 100_000, |c, n| c.responses_per_connection = n as usize),
        "The maximum number of unanswered requests on one connection.",
    ),
    key(
        "chronik.worker.threads",
        "auto",
        Field::Auto { min: 1, max: 1_024, set: |c, n| c.worker_threads = n.map(|n| n as usize) },
        "The number of threads that serve connections. auto uses one fewer than there are CPU cores, but \
         at least one.",
    ),
    key(
        "chronik.connection.partial.frame.timeout.ms",
        "30000",
        int(10, INT_MAX, |c, n| c.partial_frame_timeout_ms = n as u64),
        "How long a client may pause in the middle of sending a request before its connection is closed, \
         in milliseconds.",
    ),
    key(
        "chronik.disk.reserve.bytes",
        "134217728",
        int(0, 1024 * GIB, |c, n| c.disk_reserve_bytes = n as u64),
        "The free disk space to keep, in bytes. While less is free, produce requests are rejected with \
         KAFKA_STORAGE_ERROR.",
    ),
    key(
        "chronik.shutdown.timeout.ms",
        "30000",
        int(0, INT_MAX, |c, n| c.shutdown_timeout_ms = n as u64),
        "How long the broker may take at shutdown to move records from the WAL into segments, in milliseconds. Before \
         this step, the broker waits up to half as long for requests in progress to finish.",
    ),
    key(
        "chronik.placement.dir",
        "",
        text("a directory", |c, v| {
            c.placement_dir = optional_path(v);
            Ok(())
        }),
        "A directory with the files advertised-listeners, rack and bootstrap, written by whatever \
         deployed this broker, such as the Kubernetes operator. They replace advertised.listeners and \
         broker.rack; the broker waits for them at startup and applies later changes.",
    ),
    key(
        "chronik.placement.node",
        "",
        text("a name", |c, v| {
            c.placement_node = optional(v);
            Ok(())
        }),
        "The name of the machine that this broker runs on. Where possible, brokers on the same machine hold at most \
         one replica of each partition, and at most one of them votes in the metadata quorum. With \
         chronik.placement.dir, a broker that restarts on the same machine uses its previous addresses and rack until \
         the files in that directory are complete.",
    ),
    key(
        "chronik.admin.listen",
        "127.0.0.1:9644",
        text("HOST:PORT, or none", |c, v| {
            c.admin_listen = match v {
                "none" => None,
                _ => Some(HostPort::parse(v).map_err(|why| format!("HOST:PORT, or none ({why})"))?),
            };
            Ok(())
        }),
        "The address of the HTTP server for health checks, metrics and the admin API. none turns it off.",
    ),
    key(
        "chronik.admin.token.file",
        "",
        text("a file", |c, v| {
            c.admin_token_file = optional_path(v);
            Ok(())
        }),
        "The file with the bearer token that requests to the admin API (/v1) must present. A new token in the file \
         takes effect immediately. If not set, /v1 is served on loopback only, and is read-only on a broker with \
         authentication or ACLs.",
    ),
    key(
        "chronik.admin.tls",
        "false",
        Field::OneOf { names: &["true", "false"], set: |c, v| c.raw.admin_tls = v == "true" },
        "Whether the admin server uses HTTPS, also for health checks and metrics.",
    ),
    key(
        "chronik.audit.log",
        "none",
        text("a file, stdout or none", |c, v| {
            c.audit.destination = match v.to_lowercase().as_str() {
                "" | "none" => Destination::None,
                "stdout" => Destination::Stdout,
                "true" | "false" | "stderr" => return Err("a file, stdout or none".to_string()),
                _ => Destination::File(v.into()),
            };
            Ok(())
        }),
        "Where the audit log is written: a line of JSON for each authentication that fails, each denial \
         and each change.",
    ),
    key(
        "chronik.audit.file.bytes",
        "67108864",
        int(1 << 20, 1 << 40, |c, v| c.audit.file_bytes = v as u64),
        "The size at which the file of the audit log is renamed and a new one is begun, in bytes.",
    ),
    key(
        "chronik.audit.files",
        "8",
        int(2, 1000, |c, v| c.audit.files = v as u32),
        "How many files of the audit log are kept, including the current one. The oldest is deleted.",
    ),
];

/// The keys that are fixed when the broker starts and are not part of the metadata.
pub(super) fn fixed() -> Vec<FixedSetting> {
    let fixed = OWN.iter().chain(tier::KEYS).filter(|key| broker_setting(key.name).is_none());
    let setting = |key: &Key| FixedSetting {
        name: key.name,
        alias: key.alias,
        kind: key.field.kind(),
        default: (!key.default.is_empty()).then_some(key.default),
        doc: key.doc,
    };
    fixed.map(setting).collect()
}

/// The key with this name or alias.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|k| k.name == name || k.alias == Some(name))
}

/// The known name most similar to a mistyped one, of Chronik or of Kafka, if any is similar enough.
pub(super) fn nearest(name: &str) -> Option<String> {
    if let Some((listener, key)) = kafka::of_listener(name) {
        return nearest(key).map(|key| format!("{listener}{key}"));
    }
    let names = KEYS.iter().flat_map(|k| [Some(k.name), k.alias]).flatten().chain(kafka::names());
    let most = 2.max(name.len() / 5);
    // The distance is at least the difference of the lengths, and takes far longer to compute.
    let candidates = names.filter(|known| known.len().abs_diff(name.chars().count()) <= most);
    let near = candidates.map(|known| (distance(name, known), known)).min()?;
    (near.0 <= most).then(|| near.1.to_string())
}

/// The Levenshtein distance: how many characters must be added, dropped or changed.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        let mut next = vec![left];
        for (j, to) in b.iter().enumerate() {
            let above = row.get(j + 1).copied().unwrap_or(usize::MAX - 1);
            left = (above + 1).min(left + 1).min(diagonal + usize::from(from != *to));
            diagonal = above;
            next.push(left);
        }
        row = next;
    }
    row.last().copied().unwrap_or(usize::MAX)
}

/// The output of `chronik config`: every key with its meaning, accepted values, default and environment variable.
pub fn listing() -> String {
    let mut out = String::new();
    for key in KEYS.iter() {
        let default = if key.default.is_empty() { "not set" } else { key.default };
        let alias = key.alias.map(|a| format!(" (or {a})")).unwrap_or_default();
        out.push_str(&format!(
            "{}{alias}\n    {}\n    {}; default: {default}; environment: {}\n",
            key.name,
            key.doc,
            key.allowed(),
            key.env_name()
        ));
    }
    let fields = chronik_logic_data::flow::profile::WalProfile::FIELDS.join(", ");
    out.push_str(&format!(
        "chronik.wal.profile.NAME.FIELD\n    One field of a WAL profile: of a built-in one (low, medium, \
         high, ultra), or of a new one, whose other fields are copied from high. Written to the cluster's \
         metadata at every start.\n    fields: {fields}\n"
    ));
    out
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_defaults_are_allowed() {
        let names: BTreeSet<_> = KEYS.iter().map(|k| k.name).collect();
        let envs: BTreeSet<_> = KEYS.iter().map(Key::env_name).collect();
        assert_eq!((names.len(), envs.len()), (KEYS.len(), KEYS.len()));
        for key in KEYS.iter() {
            key.apply(&mut Config::default(), key.default).unwrap_or_else(|e| panic!("{}: {e}", key.name));
            assert!(listing().contains(key.name) && key.doc.ends_with('.'), "{}", key.name);
        }
    }

    #[test]
    fn describe_configs_reports_every_key_once() {
        let fixed = fixed();
        let reported: Vec<_> =
            fixed.iter().map(|s| s.name).chain(BROKER_SETTINGS.iter().map(|s| s.name)).collect();
        let names: BTreeSet<_> = KEYS.iter().map(|k| k.name).collect();
        assert_eq!((reported.len(), reported.into_iter().collect::<BTreeSet<_>>()), (names.len(), names));
        let kind = |name: &str| fixed.iter().find(|s| s.name == name).map(|s| s.kind);
        assert_eq!(kind("listeners"), Some(ConfigKind::List));
        assert_eq!(kind("chronik.wal.size.bytes"), Some(ConfigKind::Long));
        assert_eq!(kind("socket.request.max.bytes"), Some(ConfigKind::Int));
    }

    #[test]
    fn a_mistyped_key_finds_the_most_similar_one() {
        for (typed, meant) in [
            ("num.partition", "num.partitions"),
            ("nod.id", "node.id"),
            ("chronik.wal.profil", "chronik.wal.profile"),
            ("zookeper.connect", "zookeeper.connect"),
            ("listener.name.in.ssl.keystore.locaton", "listener.name.in.ssl.keystore.location"),
        ] {
            assert_eq!(nearest(typed).as_deref(), Some(meant));
        }
        assert_eq!(nearest("something.else.entirely"), None);
        assert_eq!((distance("kitten", "sitting"), distance("", "abc"), distance("abc", "")), (3, 3, 3));
    }
}
