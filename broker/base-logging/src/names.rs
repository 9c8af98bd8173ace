//! The names of modules in log lines and log filters. People search logs for them, so they stay when code moves.

use std::borrow::Cow;
use std::io::{self, Write};

use tracing::Metadata;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Context, Layer};

/// A module, and the name under which it and its children log.
pub(crate) type Alias = (&'static str, &'static str);

/// The first one that matches counts.
pub(crate) const ALIASES: [Alias; 21] = [
    ("chronik_base_logging", "chronik_common::logging"),
    ("chronik_cluster_coordinators", "chronik_coordination"),
    ("chronik_cluster_monitoring", "chronik_common"),
    ("chronik_cluster_peer", "chronik_peer"),
    ("chronik_cluster_quorum", "chronik_quorum"),
    ("chronik_cluster_replication", "chronik_replication"),
    ("chronik_node_audit", "chronik_common::audit"),
    ("chronik_node_config", "chronik_config"),
    ("chronik_node_sasl", "chronik_config::sasl"),
    ("chronik_server_admin", "chronik_runtime::admin"),
    ("chronik_server_kafka", "chronik_server"),
    ("chronik_server_startup::new_users", "chronik_config::sasl::new_users"),
    ("chronik_server_startup::placement", "chronik_background::placement"),
    ("chronik_server_startup", "chronik_runtime::run"),
    ("chronik_store_disk::flow::mode", "chronik_storage::wal::mode"),
    ("chronik_store_disk::flow::saturation", "chronik_storage::partition::disk::saturation"),
    ("chronik_store_disk", "chronik_storage"),
    ("chronik_store_tier", "chronik_tier"),
    ("chronik_task_balance", "chronik_background::balance"),
    ("chronik_task_link", "chronik_background::link"),
    ("chronik_task_tier", "chronik_background::tier"),
];

fn alias_of(module: &str) -> Option<Alias> {
    ALIASES.into_iter().find(|(parent, _)| module.starts_with(parent))
}

/// The name under which a module logs.
fn name_of(module: &str) -> Cow<'_, str> {
    match alias_of(module) {
        Some((parent, name)) => module.replacen(parent, name, 1).into(),
        None => module.into(),
    }
}

/// Filters events by the names under which their modules log.
pub(crate) struct NameFilter(pub Targets);

impl NameFilter {
    pub fn would_enable(&self, module: &str, level: &tracing::Level) -> bool {
        self.0.would_enable(&name_of(module), level)
    }
}

impl<S: tracing::Subscriber> Layer<S> for NameFilter {
    /// The answer is cached for each place that logs, until the levels change.
    fn register_callsite(&self, event: &'static Metadata<'static>) -> Interest {
        if self.would_enable(event.target(), event.level()) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, event: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.would_enable(event.target(), event.level())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Layer::<S>::max_level_hint(&self.0)
    }
}

/// Puts the name of a module into its lines, and passes them to `output`.
pub(crate) struct NameWriter<W> {
    output: W,
    alias: Option<Alias>,
}

impl<W> NameWriter<W> {
    pub fn new(output: W) -> NameWriter<W> {
        NameWriter { output, alias: None }
    }
}

impl<'a, W: Write + Clone> MakeWriter<'a> for NameWriter<W> {
    type Writer = NameWriter<W>;

    fn make_writer(&'a self) -> NameWriter<W> {
        NameWriter::new(self.output.clone())
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> NameWriter<W> {
        NameWriter { output: self.output.clone(), alias: alias_of(event.target()) }
    }
}

impl<W: Write> Write for NameWriter<W> {
    /// Called once for each event, with the complete line, in which the module stands before the message.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.alias {
            Some((parent, name)) => {
                let renamed = String::from_utf8_lossy(line).replacen(parent, name, 1);
                self.output.write_all(renamed.as_bytes())?;
            }
            None => self.output.write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_line_has_the_name_of_its_module_and_its_message_unchanged() {
        let alias = alias_of("chronik_store_disk::wal");
        let mut writer = NameWriter { output: Vec::new(), alias };
        writer.write_all(b"Z  WARN chronik_store_disk::wal: topic chronik_store_disk\n").unwrap();
        assert_eq!(writer.output, b"Z  WARN chronik_storage::wal: topic chronik_store_disk\n");
    }

    #[test]
    fn a_module_may_have_another_name_than_its_crate() {
        assert_eq!(name_of("chronik_server_startup::open"), "chronik_runtime::run::open");
        assert_eq!(
            name_of("chronik_server_startup::placement::watch"),
            "chronik_background::placement::watch"
        );
        assert_eq!(name_of("openraft::core"), "openraft::core");
    }

    /// `base-net` and `base-threads` name their lines themselves, since the operator logs them too.
    #[test]
    fn every_crate_that_logs_has_a_name() {
        for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join("..").read_dir().unwrap() {
            let dir = entry.unwrap().path();
            let manifest = std::fs::read_to_string(dir.join("Cargo.toml")).unwrap_or_default();
            let name = dir.file_name().unwrap().to_str().unwrap().replace('-', "_");
            if manifest.contains("\ntracing.") && !["base_net", "base_threads"].contains(&name.as_str()) {
                assert!(alias_of(&format!("chronik_{name}")).is_some(), "{name}");
            }
        }
    }
}
