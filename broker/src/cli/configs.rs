//! `chronik configs`: shows and alters settings of brokers, topics and subscriptions to clients' metrics, and log levels.

use std::io::Write;

use anyhow::{Result, bail};
use chronik_client::{Client, ConfigDetails, ConfigSource, Configurable, GroupResource, Resource};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::topics::source;
use super::{Server, Table, escape, key_value, runtime};

/// Show and alter settings
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
// Here, `--config` is also for settings: see `kafka_flags::with_command_config`.
#[command(mut_arg("client_config", |arg| arg.alias(None)))]
pub struct ConfigsArgs {
    #[command(flatten)]
    server: Server,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show settings
    Describe {
        #[command(flatten)]
        of: ResourceArgs,
        /// Show only these settings, with their meaning and the source of their values
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Include settings with default values
        #[arg(long)]
        all: bool,
        /// Print JSON, with the meaning of each setting
        #[arg(long)]
        json: bool,
    },
    /// Alter settings while the broker runs
    Alter {
        #[command(flatten)]
        of: ResourceArgs,
        /// Set a value; can be repeated
        #[arg(long, short, value_name = "NAME=VALUE", value_parser = key_value)]
        config: Vec<(String, String)>,
        /// Remove a setting's value, so that the next one in precedence applies
        #[arg(long, value_name = "NAME")]
        reset: Vec<String>,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ResourceArgs {
    /// The cluster-wide default of all brokers
    #[arg(long)]
    cluster: bool,
    /// One broker, by its id
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// A topic
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// A share group, or a group of the consumer protocol
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// The log levels of a broker, by its id
    #[arg(long, value_name = "ID")]
    loggers: Option<i32>,
    /// A client metrics subscription, which exists as long as it has settings
    #[arg(long, value_name = "NAME")]
    client_metrics: Option<String>,
}

impl ResourceArgs {
    fn resource(self) -> Box<dyn Configurable> {
        Box::new(match self {
            ResourceArgs { group: Some(id), .. } => return Box::new(GroupResource(id)),
            ResourceArgs { topic: Some(topic), .. } => Resource::Topic(topic),
            ResourceArgs { broker: Some(id), .. } => Resource::Broker(id),
            ResourceArgs { loggers: Some(id), .. } => Resource::Loggers(id),
            ResourceArgs { client_metrics: Some(name), .. } => Resource::ClientMetrics(name),
            ResourceArgs { .. } => Resource::ClusterDefault,
        })
    }
}

fn has_log_levels(resource: &dyn Configurable) -> bool {
    resource.wire().0 == chronik_logic_controller::resource_type::BROKER_LOGGER
}

/// Runs `chronik configs`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: ConfigsArgs) -> Result<()> {
    runtime()?.block_on(async {
        let mut client = args.server.connect_with_retries().await?;
        let mut out = escape::stdout();

        match args.command {
            Command::Describe { of, names, all, json } => {
                let hint =
                    if of.cluster { "; use --broker ID to see the value that is in effect" } else { "" };
                let resource = of.resource();
                let mut settings = client.config_details(&resource, &names).await?;
                let is_missing =
                    |name: &&String| !settings.iter().any(|setting| setting.entry.name == **name);
                if let Some(name) = names.iter().find(is_missing) {
                    bail!("{resource} has no setting {name}{hint}");
                }
                if names.is_empty() {
                    settings = selected(&resource, settings, all);
                }

                if json {
                    let settings: Value = settings.iter().map(as_json).collect();
                    return Ok(writeln!(out, "{settings:#}")?);
                }
                if names.is_empty() {
                    return list(&resource, &settings, &mut out);
                }
                settings.iter().try_for_each(|setting| show(setting, &mut out))
            }
            Command::Alter { of, config, reset } => {
                alter(&mut client, &of.resource(), config, reset, &mut out).await
            }
        }
    })
}

/// The settings to list, ordered by name. Defaults are included only with `all`, and for log levels.
fn selected(resource: &dyn Configurable, mut settings: Vec<ConfigDetails>, all: bool) -> Vec<ConfigDetails> {
    let all = all || has_log_levels(resource);
    settings.retain(|s| all || s.entry.source != ConfigSource::Default);
    settings.sort_by(|one, other| one.entry.name.cmp(&other.entry.name));
    settings
}

/// The keys of the broker's configuration, for `chronik config --json`.
pub fn keys_as_json() -> String {
    let keys = chronik_node_config::KEYS.iter().map(|key| {
        json!({
            "name": key.name,
            "alias": key.alias,
            "meaning": key.doc,
            "allowed": key.allowed(),
            "default": Some(key.default).filter(|default| !default.is_empty()),
            "environment": key.env_name(),
        })
    });
    format!("{:#}\n", keys.collect::<Value>())
}

fn list(resource: &dyn Configurable, settings: &[ConfigDetails], out: &mut impl Write) -> Result<()> {
    if has_log_levels(resource) {
        let rows = settings.iter().map(|s| [s.entry.name.clone().into(), value(s).into()]);
        return Table::new(["LOGGER", "LEVEL"], rows).print(out);
    }
    let rows = settings.iter().map(|s| {
        let entry = &s.entry;
        [entry.name.clone().into(), value(s).into(), source(entry.source).into(), (!entry.read_only).into()]
    });
    let empty = format!("No settings are changed on {resource}. Use --all to see the defaults.");
    Table::new(["SETTING", "VALUE", "SOURCE", "DYNAMIC"], rows).print_or(&empty, out)
}

fn as_json(setting: &ConfigDetails) -> Value {
    let entry = &setting.entry;
    let fallbacks = setting.synonyms.iter().skip(1);
    let fallbacks =
        fallbacks.map(|s| json!({ "setting": s.name, "value": s.value, "source": source(s.source) }));
    json!({
        "setting": entry.name,
        "value": entry.value,
        "source": source(entry.source),
        "dynamic": !entry.read_only,
        "secret": setting.sensitive,
        "type": setting.kind,
        "meaning": setting.documentation,
        "fallbacks": fallbacks.collect::<Value>(),
    })
}

fn value(setting: &ConfigDetails) -> String {
    let shown = |value: &str| if value.is_empty() { "\"\"".to_owned() } else { value.to_owned() };
    match &setting.entry.value {
        Some(value) => shown(value),
        None if setting.sensitive => "(secret)".to_owned(),
        None => "-".to_owned(),
    }
}

fn show(setting: &ConfigDetails, out: &mut impl Write) -> Result<()> {
    let entry = &setting.entry;
    writeln!(out, "{}", entry.name)?;
    if !setting.documentation.is_empty() {
        writeln!(out, "  {}", setting.documentation)?;
    }
    let dynamic =
        if entry.read_only { "fixed when the broker starts" } else { "can be altered while the broker runs" };
    let kind = if setting.kind.is_empty() { String::new() } else { format!("{}, ", setting.kind) };
    writeln!(out, "  Value     {} ({kind}{dynamic})", value(setting))?;
    writeln!(out, "  Source    {}", source(entry.source))?;
    for fallback in setting.synonyms.iter().skip(1) {
        let value = fallback.value.as_deref().unwrap_or("(secret)");
        writeln!(out, "  Fallback  {value}, from {}: {}", source(fallback.source), fallback.name)?;
    }
    Ok(())
}

async fn alter(
    client: &mut Client,
    resource: &dyn Configurable,
    config: Vec<(String, String)>,
    reset: Vec<String>,
    out: &mut impl Write,
) -> Result<()> {
    if config.is_empty() && reset.is_empty() {
        bail!("nothing to alter: use --config or --reset");
    }
    let set = config.into_iter().map(|(name, value)| (name, Some(value)));
    let changes: Vec<_> = set.chain(reset.into_iter().map(|name| (name, None))).collect();
    client.alter_configs(resource, &changes).await?;
    for (name, value) in &changes {
        match value {
            Some(value) => writeln!(out, "Set {name} to {value} on {resource}.")?,
            None => writeln!(out, "Reset {name} on {resource}.")?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use chronik_client::{ConfigEntry, ConfigSynonym};

    use super::*;

    fn setting(name: &str, value: Option<&str>, source: ConfigSource, read_only: bool) -> ConfigDetails {
        ConfigDetails {
            entry: ConfigEntry { name: name.to_owned(), value: value.map(str::to_owned), source, read_only },
            sensitive: false,
            kind: "int",
            synonyms: vec![],
            documentation: "What it is.".to_owned(),
        }
    }

    fn listed(resource: &dyn Configurable, settings: &[ConfigDetails], all: bool) -> String {
        let mut out = Vec::new();
        list(resource, &selected(resource, settings.to_vec(), all), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn settings_are_listed_by_name_and_defaults_with_all() {
        let settings = [
            setting("b.secret", None, ConfigSource::Static, true),
            setting("b.list", Some(""), ConfigSource::ClusterDefault, false),
            setting("a.number", Some("7"), ConfigSource::Default, false),
        ];
        let settings = settings.map(|s| ConfigDetails { sensitive: s.entry.name == "b.secret", ..s });
        let broker = Resource::Broker(1);
        assert_eq!(
            listed(&broker, &settings, true),
            "SETTING   VALUE     SOURCE             DYNAMIC\n\
             a.number  7         default            yes\n\
             b.list    \"\"        cluster (dynamic)  yes\n\
             b.secret  (secret)  broker (static)    -\n"
        );
        assert!(!listed(&broker, &settings, false).contains("a.number"));
        let none = listed(&Resource::ClusterDefault, &settings[2..], false);
        assert_eq!(none, "No settings are changed on the cluster. Use --all to see the defaults.\n");
        let loggers = [setting("root", Some("INFO"), ConfigSource::Other(6), false)];
        assert_eq!(listed(&Resource::Loggers(1), &loggers, false), "LOGGER  LEVEL\nroot    INFO\n");
    }

    #[test]
    fn one_setting_is_shown_with_the_values_it_falls_back_to() {
        let synonym = |value: &str, source| ConfigSynonym {
            name: "message.max.bytes".to_owned(),
            value: Some(value.to_owned()),
            source,
        };
        let shown = ConfigDetails {
            synonyms: vec![synonym("7", ConfigSource::Broker), synonym("9", ConfigSource::Default)],
            ..setting("message.max.bytes", Some("7"), ConfigSource::Broker, false)
        };
        assert_eq!(as_json(&shown)["fallbacks"][0]["value"], json!("9"));
        let mut out = Vec::new();
        show(&shown, &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "message.max.bytes\n  What it is.\n  Value     7 (int, can be altered while the broker runs)\n  \
             Source    broker (dynamic)\n  Fallback  9, from default: message.max.bytes\n"
        );
    }
}
