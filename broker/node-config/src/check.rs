//! `chronik config check`: what a broker would do with a configuration file.

use std::fmt::Write;

use chronik_store_disk::directory::identity;

use super::{BrokerArgs, Config, ConfigError, ConfigErrors, ProcessContext};

/// What a broker with these arguments would do in this environment: a report of the settings that are not what they seem, and the
/// errors with which it would refuse to start.
pub fn check(args: &BrokerArgs, process: &ProcessContext) -> (String, Result<(), ConfigErrors>) {
    let (config, mut errors) = Config::read(args, process);
    if errors.is_empty()
        && let Err(e) = identity::check_not_kafka_directory(&config.data_dir)
    {
        errors.push(ConfigError::File {
            path: args.config.clone().unwrap_or_else(|| config.data_dir.clone()),
            why: e.to_string(),
        });
    }

    let mut report = String::new();
    let mut line = |text: String| _ = writeln!(report, "{text}");
    if errors.is_empty() {
        let file = args.config.as_ref().map(|file| format!("{}: ", file.display()));
        line(format!("{}the configuration is valid", file.unwrap_or_default()));
        let listeners = config.listeners.iter().map(|l| format!("{}://{}", l.name, l.advertised));
        line(format!("clients connect to: {}", listeners.collect::<Vec<_>>().join(", ")));
        line(format!("data directory: {}", config.data_dir.display()));
    }

    for (name, key) in &config.other_names {
        line(format!("{name} sets {key}={}", config.value_of(key).unwrap_or_default()));
    }
    if !config.without_effect.is_empty() {
        let names: Vec<&str> = config.without_effect.keys().map(String::as_str).collect();
        line(format!("without effect: {}", names.join(", ")));
    }
    for warning in config.warnings {
        line(warning);
    }
    (report, if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) })
}
