//! `kafka-configs`: reads which entity is meant. `settings` serves topics, brokers and groups, and `clients` users,
//! client ids and addresses.

mod clients;
mod settings;

use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use chronik_client::QuotaName;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, ValueEnum};

use super::CommandLine;
use super::connection::ConnectionOptions;
use crate::cli::{DeferredErrorWriter, escape, runtime};

/// Kafka's name for the default of all entities of a type.
const DEFAULT: &str = "<default>";

/// Options that stand for an entity type, and for a name unless one follows.
const SHORTCUTS: [(&str, &str, Option<&str>); 11] = [
    ("--topic", "topics", None),
    ("--group", "groups", None),
    ("--broker", "brokers", None),
    ("--broker-defaults", "brokers", Some(DEFAULT)),
    ("--broker-logger", "broker-loggers", None),
    ("--user", "users", None),
    ("--user-defaults", "users", Some(DEFAULT)),
    ("--client", "clients", None),
    ("--client-defaults", "clients", Some(DEFAULT)),
    ("--ip", "ips", None),
    ("--ip-defaults", "ips", Some(DEFAULT)),
];

/// Show and alter settings, quotas and passwords, with the usual options of Kafka's tool
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)), group(ArgGroup::new("changes").multiple(true)))]
struct Options {
    /// Show the settings that were changed
    #[arg(long, group = "action", conflicts_with = "changes")]
    describe: bool,
    /// Change settings
    #[arg(long, group = "action", requires_all = ["changes", "entity_name"])]
    alter: bool,
    /// Type of the entity. Short for a type and a name: --topic, --group, --broker, --broker-logger, --user, --client and --ip
    #[arg(long, value_name = "TYPE", value_enum, required = true)]
    entity_type: Vec<EntityType>,
    /// Name of the entity [default: all]. For the default of a type: --entity-default, or --broker-defaults and the like
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    entity_name: Vec<String>,
    /// Settings to set, such as a=1,b=[x,y], or a password, such as SCRAM-SHA-512=[password=secret]
    #[arg(long, value_name = "SETTINGS", group = "changes")]
    add_config: Option<String>,
    /// Settings to reset, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',', group = "changes")]
    delete_config: Vec<String>,
    /// Also show the settings with default values
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum EntityType {
    Topics,
    Groups,
    Brokers,
    BrokerLoggers,
    Users,
    Clients,
    Ips,
}

/// An entity, or without a name all of its type. A quota may belong to a user and a client id together.
type Entity = (EntityType, Option<QuotaName>);
/// A setting and its new value; `None` resets it.
type Change = (String, Option<String>);

pub fn run(line: CommandLine) -> Result<()> {
    let options: Options = without_shortcuts(line)?.parse()?;
    let entities = entities(&options)?;
    let mut changes = options.add_config.as_deref().map_or(Ok(Vec::new()), new_values)?;
    changes.extend(options.delete_config.iter().map(|name| (name.trim().to_owned(), None)));

    let mut out = DeferredErrorWriter::new(escape::stdout());
    runtime()?.block_on(async {
        let client = &mut options.connection.connect().await?;
        if entities.iter().all(is_client) {
            if options.describe {
                clients::describe(client, &entities, &mut out).await
            } else {
                clients::alter(client, &entities, &changes).await
            }
        } else if options.describe {
            settings::describe(client, &entities[0], options.all, &mut out).await
        } else {
            settings::alter(client, &entities[0], &changes).await
        }
    })?;

    if let Some(entity) = entities.last().filter(|_| options.alter) {
        writeln!(out, "Completed updating {}.", what_was_updated(entity))?;
    }
    Ok(out.finish()?)
}

/// Names belong to types by their order, so all ways to give them become `--entity-type` and `--entity-name`.
fn without_shortcuts(line: CommandLine) -> Result<CommandLine> {
    let names_types =
        line.arguments.iter().any(|argument| argument.as_encoded_bytes().starts_with(b"--entity-type"));
    let mut arguments = Vec::new();
    for argument in line.arguments {
        let text = argument.to_str().unwrap_or_default();
        let (option, value) =
            text.split_once('=').map_or((text, None), |(option, value)| (option, Some(value)));
        if option == "--entity-default" {
            arguments.extend(["--entity-name", DEFAULT].map(Into::into));
        } else if let Some((_, kind, name)) = SHORTCUTS.into_iter().find(|(shortcut, ..)| *shortcut == option)
        {
            ensure!(!names_types, "{option} and --entity-type exclude each other");
            arguments.extend(
                ["--entity-type", kind, "--entity-name"].into_iter().chain(name.or(value)).map(Into::into),
            );
        } else {
            arguments.push(argument);
        }
    }
    Ok(CommandLine { arguments, ..line })
}

fn is_client((kind, _): &Entity) -> bool {
    matches!(kind, EntityType::Users | EntityType::Clients | EntityType::Ips)
}

fn entities(options: &Options) -> Result<Vec<Entity>> {
    let kinds = &options.entity_type;
    let names = &options.entity_name;
    ensure!(names.len() <= kinds.len(), "each --entity-name needs an --entity-type");
    ensure!(options.describe || names.len() == kinds.len(), "--alter needs a name for each --entity-type");
    let is_user_and_client = matches!(
        kinds[..],
        [EntityType::Users, EntityType::Clients] | [EntityType::Clients, EntityType::Users]
    );
    ensure!(kinds.len() == 1 || is_user_and_client, "only users and clients can be combined");

    let name =
        |name: &String| if name == DEFAULT { QuotaName::Default } else { QuotaName::Named(name.clone()) };
    Ok(kinds.iter().enumerate().map(|(index, kind)| (*kind, names.get(index).map(name))).collect())
}

/// Parses `a=1,b=[x,y]`. Errors do not show the text, which may have a password.
fn new_values(mut text: &str) -> Result<Vec<Change>> {
    let mut changes = Vec::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once('=').context("--add-config needs NAME=VALUE")?;
        let (value, rest) = match rest.trim_start().strip_prefix('[') {
            // A password may have brackets and commas.
            Some(list) => {
                match list.split_once("],").or(list.trim_end().strip_suffix(']').map(|list| (list, ""))) {
                    Some(parts) => parts,
                    None => bail!("--add-config lacks a closing bracket"),
                }
            }
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        ensure!(!name.contains(','), "--add-config needs NAME=VALUE; put a list in brackets, as in a=[x,y]");
        changes.push((name.trim().to_owned(), Some(value.trim().to_owned())));
        text = rest;
    }
    Ok(changes)
}

fn what_was_updated((kind, name): &Entity) -> String {
    let plural = kind.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    match name {
        Some(QuotaName::Named(name)) => format!("config for {} {name}", plural.trim_end_matches('s')),
        _ => format!("default config for {plural} in the cluster"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_passwords_are_in_brackets() {
        let set = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let parsed = new_values("a=1, b=[x,y],c=,d=[password=p]=q]").unwrap();
        assert_eq!(parsed, [set("a", "1"), set("b", "x,y"), set("c", ""), set("d", "password=p]=q")]);
        for text in ["a", "a=x,y", "a=x,y,b=1", "a=[secret"] {
            assert!(new_values(text).is_err_and(|error| !error.to_string().contains("secret")), "{text}");
        }
    }

    #[test]
    fn names_belong_to_types_by_their_order() {
        let of = |line: &str| {
            let arguments = format!("--describe {line}");
            let line = CommandLine::new("tool", arguments.split(' ').map(Into::into));
            entities(&without_shortcuts(line)?.parse()?)
        };
        let expected = [
            (EntityType::Users, Some(QuotaName::Default)),
            (EntityType::Clients, Some(QuotaName::Named("app".into()))),
        ];
        for line in [
            "--entity-type users --entity-type clients --entity-default --entity-name app",
            "--entity-type users --entity-default --entity-type clients --entity-name app",
            "--user-defaults --client=app",
        ] {
            assert_eq!(of(line).unwrap(), expected, "{line}");
        }
        assert!(of("--topic a --broker 1").is_err() && of("--topic --all").is_err());
        assert!(of("--entity-type users --client app --entity-name alice").is_err());
    }
}
