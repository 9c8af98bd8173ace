//! `chronik quotas`: the quotas of users, client ids and addresses.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context, Result, anyhow, ensure};
use chronik_client::readable;
use chronik_logic_data::security::quota::{Entity, Kind, Name};
use chronik_logic_data::units::rate;
use clap::{Args, Subcommand};
use serde_json::Value;

use super::{Server, Table, escape, key_value, name_target, runtime};

const QUOTAS: &str = "Quotas:
  producer_byte_rate        bytes per second and broker, such as 10MiB
  consumer_byte_rate        bytes per second and broker
  request_percentage        percent of one thread of each broker
  controller_mutation_rate  partitions created or deleted per second
  connection_creation_rate  new connections per second and broker; for addresses only";

/// List, set and remove quotas of users, client ids and addresses
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
pub struct QuotasArgs {
    #[command(flatten)]
    server: Server,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List all quotas, or those set for a user, a client id or an address
    List {
        #[command(flatten)]
        whose: EntityArgs,
        /// Print JSON, with exact numbers
        #[arg(long)]
        json: bool,
    },
    /// Set quotas; the quotas that are not named stay unchanged
    #[command(after_help = QUOTAS)]
    Set {
        #[command(flatten)]
        whose: EntityArgs,
        /// Quotas to set, such as producer_byte_rate=10MiB
        #[arg(required = true, value_name = "QUOTA=LIMIT", value_parser = limit)]
        limits: Vec<(Kind, f64)>,
    },
    /// Remove quotas
    #[command(after_help = QUOTAS)]
    Remove {
        #[command(flatten)]
        whose: EntityArgs,
        /// Quotas to remove [default: all]
        #[arg(value_name = "QUOTA", value_parser = kind)]
        kinds: Vec<Kind>,
    },
}

#[derive(Debug, Args)]
struct EntityArgs {
    /// Name of a user; ANONYMOUS for clients that do not authenticate
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The default for each user without a quota of its own
    #[arg(long, conflicts_with = "user", alias = "user-defaults")]
    default_user: bool,
    /// A client id
    #[arg(long, value_name = "ID", alias = "client")]
    client_id: Option<String>,
    /// The default for each client id without a quota of its own
    #[arg(long, conflicts_with = "client_id", alias = "client-defaults")]
    default_client_id: bool,
    /// An IP address
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<std::net::IpAddr>,
    /// The default for each address without a quota of its own
    #[arg(long, conflicts_with = "ip", alias = "ip-defaults")]
    default_ip: bool,
}

impl EntityArgs {
    fn filter(self) -> Entity {
        let name =
            |name: Option<String>, default: bool| name.map(Name::Named).or(default.then_some(Name::Default));
        // ACLs name users as `User:NAME`, but a quota with that prefix would never apply.
        let user = self.user.map(|user| user.strip_prefix("User:").unwrap_or(&user).to_owned());
        Entity {
            user: name(user, self.default_user),
            client_id: name(self.client_id, self.default_client_id),
            ip: name(self.ip.map(|ip| ip.to_canonical().to_string()), self.default_ip),
        }
    }

    fn entity(self) -> Result<Entity> {
        let entity = Some(self.filter()).filter(|entity| *entity != Entity::default());
        entity.context(
            "specify whose quotas to change: --user, --client-id, --ip, or a default such as --default-user",
        )
    }
}

fn kind(key: &str) -> Result<Kind> {
    Kind::of_key(key).with_context(|| format!("the quotas are {}", Kind::VALUES.map(Kind::key).join(", ")))
}

fn limit(text: &str) -> Result<(Kind, f64)> {
    let (key, value) = key_value(text).map_err(|why| anyhow!(why))?;
    let kind = kind(&key)?;
    let value = value.trim_end_matches("/s");
    let limit = match kind {
        Kind::ProducerByteRate | Kind::ConsumerByteRate => rate(value).map_err(|why| anyhow!(why))? as f64,
        Kind::RequestPercentage => value.trim_end_matches('%').parse().context("expected a percentage")?,
        _ => value.parse().context("expected a number per second")?,
    };
    Ok((kind, limit))
}

/// Runs `chronik quotas`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: QuotasArgs) -> Result<()> {
    let mut out = escape::stdout();
    runtime()?.block_on(async {
        match args.command {
            Command::List { whose, json } => {
                let quotas = args.server.connect_with_retries().await?.quotas(&whose.filter()).await?;
                table(&quotas, if json { as_number } else { as_text }).list(json, "No quotas.", &mut out)
            }
            Command::Set { whose, limits } => {
                let is_wildcard = |name: &String| name.trim_start_matches("User:") == "*";
                let has_wildcard = whose.user.iter().chain(&whose.client_id).any(is_wildcard);
                ensure!(!has_wildcard, "quotas have no wildcards; use --default-user or --default-client-id");

                let entity = whose.entity()?;
                let mut client = args.server.connect_with_retries().await?;
                let changes: Vec<_> = limits.iter().map(|(kind, limit)| (*kind, Some(*limit))).collect();
                client.alter_quotas(&entity, &changes).await?;
                table(&[(entity, limits.into_iter().collect())].into(), as_text).print(&mut out)
            }
            Command::Remove { whose, kinds } => {
                let entity = whose.entity()?;
                let mut client = args.server.connect_with_retries().await?;
                name_target(&mut client).await?;
                let mut found = client.quotas_of(&entity).await?;
                found.retain(|kind, _| kinds.is_empty() || kinds.contains(kind));
                ensure!(!found.is_empty(), "{entity} has no such quota; see `chronik quotas list`");

                // A quota without a value is removed.
                let (changes, keys): (Vec<_>, Vec<_>) =
                    found.into_keys().map(|kind| ((kind, None), kind.key())).unzip();
                client.alter_quotas(&entity, &changes).await?;
                Ok(writeln!(out, "Removed {} of {entity}.", keys.join(", "))?)
            }
        }
    })
}

fn table(quotas: &BTreeMap<Entity, BTreeMap<Kind, f64>>, show_limit: fn(Kind, f64) -> Value) -> Table<5> {
    let rows = quotas.iter().flat_map(|(entity, limits)| {
        limits.iter().map(move |(kind, limit)| {
            let [user, client_id, ip] = entity.names().map(|name| Value::from(name.map(Name::to_string)));
            [user, client_id, ip, kind.key().into(), show_limit(*kind, *limit)]
        })
    });
    Table::new(["USER", "CLIENT ID", "IP", "QUOTA", "LIMIT"], rows)
}

fn as_number(_: Kind, limit: f64) -> Value {
    limit.into()
}

fn as_text(kind: Kind, limit: f64) -> Value {
    with_unit(kind, limit).into()
}

fn with_unit(kind: Kind, limit: f64) -> String {
    match kind {
        Kind::ProducerByteRate | Kind::ConsumerByteRate => format!("{}/s", readable(limit as u64)),
        Kind::RequestPercentage => format!("{limit}% of a thread"),
        Kind::ControllerMutationRate => format!("{limit} partitions/s"),
        Kind::ConnectionCreationRate => format!("{limit} connections/s"),
    }
}
