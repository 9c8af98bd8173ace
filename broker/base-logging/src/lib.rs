//! Log levels: a root level, and levels for single modules.
//!
//! `CHRONIK_LOG` sets them at startup. While the broker runs they are altered like Kafka's loggers (KIP-412); these changes
//! are lost when it stops.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod limit;
mod repeats;
mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, Mutex, MutexGuard};

use chronik_base_protocol::config_op::{AlterOp, ConfigOp};
use chronik_base_threads::lock;
pub use limit::LineLimit;
use repeats::Repeats;
use targets::{LOGGER_MODULES, target_of};
use thiserror::Error;
use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

/// Kafka's name for the logger whose level applies to all loggers without one of their own.
pub const ROOT: &str = "root";

/// The filter used if `CHRONIK_LOG` is not set. openraft reports every attempt to reach a broker that is away as an error.
/// What matters of it is an error of the quorum, which the broker reports itself.
const DEFAULT: &str = "info,openraft=off";

/// Kafka's log levels, and the corresponding ones here.
const LEVELS: [(&str, LevelFilter); 6] = [
    ("DEBUG", LevelFilter::DEBUG),
    ("ERROR", LevelFilter::ERROR),
    ("FATAL", LevelFilter::ERROR),
    ("INFO", LevelFilter::INFO),
    ("TRACE", LevelFilter::TRACE),
    ("WARN", LevelFilter::WARN),
];

/// Why a change was rejected. The messages are Kafka's.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum LoggerError {
    #[error("Logger {0} does not exist!")]
    Unknown(String),
    #[error(
        "Cannot set the log level of {name} to {level} as it is not a supported log level. Valid log levels are {}",
        LEVELS.map(|(name, _)| name).join(", ")
    )]
    Level { name: String, level: String },
    #[error("Removing the log level of the root logger is not allowed")]
    Root,
    #[error("{0} operation is not allowed for the BROKER_LOGGER resource")]
    Operation(&'static str),
}

/// The loggers of this process. Nothing is logged before [`start`].
pub static LOGGERS: LazyLock<Loggers> = LazyLock::new(|| Loggers::new(&Targets::new()));

/// Starts logging to standard error, with a filter in the format of `CHRONIK_LOG`.
///
/// # Errors
/// When the filter is invalid.
pub fn start(filter: Option<&str>) -> Result<(), ParseError> {
    let targets: Targets = filter.unwrap_or(DEFAULT).parse()?;
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let colours = terminal && !forbids_colours(std::env::var_os("NO_COLOR"));
    let repeats = Repeats::default();
    let lines = fmt::layer().with_writer(move || repeats.clone()).with_ansi(colours);
    // Its messages about lines that cannot be written go to standard error as well, and panic if that is closed.
    let lines = lines.log_internal_errors(false);
    let (filter, handle) = reload::Layer::new(State::of(&targets).filter());
    tracing_subscriber::registry().with(filter).with(lines).init();
    LOGGERS.attach(&targets, handle);
    Ok(())
}

/// The rule of <https://no-color.org>: any value but the empty one.
fn forbids_colours(no_color: Option<std::ffi::OsString>) -> bool {
    no_color.is_some_and(|value| !value.is_empty())
}

/// The level of each logger, and the handle by which changes are applied to the subscriber.
pub struct Loggers(Mutex<State>);

struct State {
    root: LevelFilter,
    /// Loggers with a level of their own.
    own: BTreeMap<String, LevelFilter>,
    handle: Option<reload::Handle<Targets, Registry>>,
}

impl Loggers {
    fn new(targets: &Targets) -> Loggers {
        Loggers(Mutex::new(State::of(targets)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    fn attach(&self, targets: &Targets, handle: reload::Handle<Targets, Registry>) {
        *self.state() = State { handle: Some(handle), ..State::of(targets) };
    }

    /// Every logger with the level in effect, by [name](logger_of).
    pub fn levels(&self) -> Vec<(String, String)> {
        let state = self.state();
        let shown = |level: LevelFilter| level.to_string().to_uppercase();
        state.names().into_iter().map(|name| (logger_of(name), shown(state.level(name)))).collect()
    }

    /// Validates all changes, and then applies them unless `validate_only` is set.
    ///
    /// # Errors
    /// The same cases as in Kafka.
    pub fn alter(&self, ops: &[ConfigOp], validate_only: bool) -> Result<(), LoggerError> {
        let mut state = self.state();
        for op in ops {
            state.check(&module_of(&op.name), op)?;
        }
        if validate_only {
            return Ok(());
        }

        for op in ops {
            let level = op.value.as_deref().and_then(level).filter(|_| op.op == AlterOp::Set);
            match level {
                Some(level) => tracing::warn!("log level of {} set to {level}", op.name),
                None => tracing::warn!("log level of {} reset", op.name),
            }
            state.set(&module_of(&op.name), level);
        }
        state.apply();
        Ok(())
    }
}

/// The logger name of a module, with dots as in Kafka.
fn logger_of(module: &str) -> String {
    module.replace("::", ".")
}

/// The module of a logger. Module names as in `CHRONIK_LOG` are accepted as well.
fn module_of(logger: &str) -> String {
    logger.replace('.', "::")
}

/// A level by Kafka's name, limited to the most verbose one that was compiled in.
fn level(name: &str) -> Option<LevelFilter> {
    let (_, level) = LEVELS.iter().find(|(known, _)| *known == name)?;
    Some((*level).min(STATIC_MAX_LEVEL))
}

impl State {
    fn of(targets: &Targets) -> State {
        let root = targets.default_level().unwrap_or(LevelFilter::OFF);
        let own = targets.iter().map(|(name, level)| (name.to_string(), level)).collect();
        State { root, own, handle: None }
    }

    fn names(&self) -> BTreeSet<&str> {
        let own = self.own.keys().map(String::as_str);
        LOGGER_MODULES.into_iter().map(|(logger, _)| logger).chain([ROOT]).chain(own).collect()
    }

    /// A module without a level of its own has that of its nearest parent with one.
    fn level(&self, name: &str) -> LevelFilter {
        let parents = self.own.iter().filter(|(module, _)| name.starts_with(module.as_str()));
        parents.max_by_key(|(module, _)| module.len()).map_or(self.root, |(_, level)| *level)
    }

    fn check(&self, module: &str, op: &ConfigOp) -> Result<(), LoggerError> {
        let name = op.name.clone();
        let exists = self.names().contains(module);
        match op.op {
            AlterOp::Append => Err(LoggerError::Operation("APPEND")),
            AlterOp::Subtract => Err(LoggerError::Operation("SUBTRACT")),
            AlterOp::Set | AlterOp::Delete if !exists => Err(LoggerError::Unknown(name)),
            AlterOp::Delete if op.name == ROOT => Err(LoggerError::Root),
            AlterOp::Delete => Ok(()),
            AlterOp::Set => match op.value.as_deref() {
                Some(value) if level(value).is_some() => Ok(()),
                value => Err(LoggerError::Level { name, level: value.unwrap_or_default().to_string() }),
            },
        }
    }

    fn set(&mut self, name: &str, level: Option<LevelFilter>) {
        match level {
            Some(level) if name == ROOT => self.root = level,
            Some(level) => {
                self.own.insert(name.to_string(), level);
            }
            None => {
                self.own.remove(name);
            }
        }
    }

    fn filter(&self) -> Targets {
        let own = self.own.iter().map(|(name, level)| (target_of(name), *level));
        Targets::new().with_default(self.root).with_targets(own)
    }

    fn apply(&self) {
        if let Some(Err(e)) = self.handle.as_ref().map(|handle| handle.reload(self.filter())) {
            tracing::error!("cannot change log levels: {e}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, value: &str) -> ConfigOp {
        ConfigOp { name: name.to_string(), op: AlterOp::Set, value: Some(value.to_string()) }
    }

    fn delete(name: &str) -> ConfigOp {
        ConfigOp { name: name.to_string(), op: AlterOp::Delete, value: None }
    }

    fn of(loggers: &Loggers, name: &str) -> String {
        loggers.levels().into_iter().find(|(known, _)| known == name).unwrap().1
    }

    #[test]
    fn no_color_forbids_colours_unless_it_is_empty() {
        let of = |value: &str| forbids_colours(Some(value.into()));
        assert_eq!((of("1"), of("0"), of(""), forbids_colours(None)), (true, true, false, false));
    }

    #[test]
    fn a_module_without_a_level_has_that_of_its_parent() {
        let loggers = Loggers::new(&"info,chronik_broker::storage=error,openraft=warn".parse().unwrap());
        let of = |name: &str| of(&loggers, name);
        assert_eq!([of(ROOT), of("chronik_broker.net"), of("openraft")], ["INFO", "INFO", "WARN"]);
        assert_eq!(of("chronik_broker.storage.wal"), "ERROR");
        let ops =
            [set(ROOT, "WARN"), set("chronik_broker::storage", "DEBUG"), set("chronik_broker.net", "FATAL")];
        assert_eq!(loggers.alter(&ops, true), Ok(()));
        assert_eq!(of(ROOT), "INFO", "it was only validated");
        loggers.alter(&ops, false).unwrap();
        assert_eq!([of(ROOT), of("chronik_broker.txn")], ["WARN", "WARN"]);
        assert_eq!([of("chronik_broker.storage.wal"), of("chronik_broker.net")], ["DEBUG", "ERROR"]);
        loggers.alter(&[delete("chronik_broker::storage"), delete("openraft")], false).unwrap();
        assert_eq!([of("chronik_broker.storage.wal"), of("openraft")], ["WARN", "WARN"]);
    }

    #[test]
    fn errors_are_kafkas_and_change_nothing() {
        let loggers = Loggers::new(&"info".parse().unwrap());
        let append = |op| ConfigOp { op, ..set(ROOT, "INFO") };
        for (op, words) in [
            (set("nobody", "INFO"), "Logger nobody does not exist!"),
            (delete("nobody"), "Logger nobody does not exist!"),
            (set("openraft", "LOUD"), "Valid log levels are DEBUG, ERROR, FATAL, INFO, TRACE, WARN"),
            (delete(ROOT), "Removing the log level of the root logger is not allowed"),
            (append(AlterOp::Append), "APPEND operation is not allowed"),
            (append(AlterOp::Subtract), "SUBTRACT operation is not allowed"),
        ] {
            let before = loggers.levels();
            let why = loggers.alter(&[set("openraft", "ERROR"), op], false).unwrap_err().to_string();
            assert!(why.contains(words), "{why}");
            assert_eq!(loggers.levels(), before);
        }
    }

    /// [`LOGGER_MODULES`] is maintained by hand.
    #[test]
    fn every_listed_module_exists() {
        let crates = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (_, module) in LOGGER_MODULES.into_iter().filter(|(_, module)| module.starts_with("chronik_")) {
            let (name, module) = module.split_once("::").unwrap_or((module, ""));
            let dir = crates.join(name.trim_start_matches("chronik_").replace('_', "-"));
            let path = dir.join("src").join(module.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{}", path.display());
        }
    }

    #[test]
    fn names_below_chronik_broker_select_the_modules_of_all_crates() {
        let settings =
            "error,chronik_broker=warn,chronik_broker::storage::wal=debug,chronik_broker::api::data=debug";
        let filter = State::of(
            &format!("{settings},chronik_broker::net=info,chronik_store_disk::upkeep::scrub=info")
                .parse()
                .unwrap(),
        )
        .filter();
        for (target, level) in [
            ("openraft", tracing::Level::ERROR),
            ("chronik_cluster_coordinators::txn", tracing::Level::WARN),
            ("chronik_store_disk::upkeep::cleaner", tracing::Level::WARN),
            ("chronik_store_disk::wal::committer", tracing::Level::DEBUG),
            ("chronik_server_kafka::api::data::produce", tracing::Level::DEBUG),
            ("chronik_server_kafka::net::tls", tracing::Level::INFO),
            ("chronik_store_disk::upkeep::scrub", tracing::Level::INFO),
        ] {
            let levels =
                [tracing::Level::DEBUG, tracing::Level::INFO, tracing::Level::WARN, tracing::Level::ERROR];
            assert_eq!(
                levels.into_iter().find(|it| filter.would_enable(target, it)),
                Some(level),
                "{target}"
            );
        }
    }

    #[test]
    fn changes_take_effect_immediately() {
        use std::sync::atomic::{AtomicUsize, Ordering};
        static SEEN: AtomicUsize = AtomicUsize::new(0);
        struct Count;
        impl<S: tracing::Subscriber> tracing_subscriber::Layer<S> for Count {
            fn on_event(&self, _: &tracing::Event<'_>, _: tracing_subscriber::layer::Context<'_, S>) {
                SEEN.fetch_add(1, Ordering::Relaxed);
            }
        }
        let targets: Targets = "error".parse().unwrap();
        let loggers = Loggers::new(&targets);
        let (filter, handle) = reload::Layer::new(targets.clone());
        loggers.attach(&targets, handle);
        let subscriber = tracing_subscriber::registry().with(filter).with(Count);
        tracing::subscriber::with_default(subscriber, || {
            let seen = || {
                tracing::warn!(target: "openraft", "something");
                SEEN.load(Ordering::Relaxed)
            };
            assert_eq!(seen(), 0);
            loggers.alter(&[set("openraft", "WARN")], false).unwrap();
            assert_eq!(seen(), 1);
            loggers.alter(&[delete("openraft")], false).unwrap();
            assert_eq!(seen(), 1);
        });
    }
}
