//! `chronik acls`: lists, adds and removes access rules.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use chronik_client::{Client, ClientError, ResponseError};
use chronik_logic_data::security::acl::{
    Acl, CLUSTER_NAME, Filter, Hosts, Operation, PatternFilter, PatternType, Permission, ResourceType,
    WILDCARD,
};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::json;

use super::{Server, Table, count, escape, name_target, note, runtime};

/// List, add and remove access rules (ACLs)
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap", |arg| arg.global(true)))]
pub struct AclsArgs {
    #[command(flatten)]
    server: Server,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List ACLs; for a resource, also the prefixed and wildcard ACLs that apply to it
    List(Rules),
    /// Add an ACL for every combination of user, host, resource and operation
    Add(Rules),
    /// Remove the ACLs that `add` would create with these options; an omitted option matches any value
    Remove {
        #[command(flatten)]
        rules: Rules,
        /// Only list the ACLs that would be removed
        #[arg(long)]
        dry_run: bool,
    },
}

/// The options that select ACLs. Each option with a value can be repeated.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct Rules {
    /// Name of a user, or * for everybody
    #[arg(long, value_name = "NAME", alias = "principal", value_parser = principal)]
    pub user: Vec<String>,
    /// Address or network of the client, such as 10.0.0.0/8 [default: all]
    #[arg(long, value_name = "ADDRESS")]
    pub host: Vec<String>,
    /// Name of a topic, or * for all
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub topic: Vec<String>,
    /// Name of a group, or * for all
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub group: Vec<String>,
    /// A transactional id, or * for all
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub transactional_id: Vec<String>,
    /// The cluster itself
    #[arg(long)]
    pub cluster: bool,
    /// Treat the names of topics, groups and transactional ids as prefixes
    #[arg(long)]
    pub prefixed: bool,
    /// Operation, such as read, write, describe-configs or all; separate several with commas
    #[arg(long, value_delimiter = ',', value_parser = operation)]
    pub operation: Vec<Operation>,
    /// The operations that a producer needs: Write, Describe and Create on topics, Write and Describe on transactional ids
    #[arg(long, requires = "topic", conflicts_with_all = ["operation", "deny"])]
    pub producer: bool,
    /// The operations that a consumer needs: Read and Describe on topics, Read on groups
    #[arg(long, requires = "topic", requires = "group", conflicts_with_all = ["operation", "deny"])]
    pub consumer: bool,
    /// Deny the operations instead of allowing them; a denial takes precedence
    #[arg(long)]
    pub deny: bool,
}

pub(super) fn principal(name: &str) -> Result<String, &'static str> {
    let kind = name.split_once(':').map_or("", |(kind, _)| kind);
    if kind != "User" && ["user", "group"].iter().any(|other| kind.eq_ignore_ascii_case(other)) {
        return Err("write NAME or User:NAME; there are no other kinds of principals");
    }
    match name.strip_prefix("User:").unwrap_or(name) {
        "" => Err("the name is empty"),
        name => Ok(format!("User:{name}")),
    }
}

pub(super) fn operation(name: &str) -> Result<Operation, String> {
    let name = name.replace(['-', '_'], "");
    let found = Operation::VALUES.iter().find(|known| format!("{known:?}").eq_ignore_ascii_case(&name));
    found.copied().ok_or_else(|| format!("the operations are {:?}", Operation::VALUES))
}

/// The values of an option, or a single `None`, which matches anything, if the option was omitted.
fn each_or_any<T: Clone>(values: &[T]) -> Vec<Option<T>> {
    if values.is_empty() { vec![None] } else { values.iter().cloned().map(Some).collect() }
}

impl Rules {
    fn resources(&self) -> Vec<(ResourceType, &str)> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ];
        let named = named.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, &**name)));
        named.chain(self.cluster.then_some((ResourceType::Cluster, CLUSTER_NAME))).collect()
    }

    fn operations_on(&self, kind: Option<ResourceType>) -> Result<Vec<Operation>> {
        use Operation::{Create, Describe, Read, Write};
        let Some(kind) = kind.filter(|_| self.producer || self.consumer) else {
            return Ok(self.operation.clone());
        };

        Ok(match kind {
            ResourceType::Topic if self.producer && self.consumer => vec![Read, Write, Create, Describe],
            ResourceType::Topic if self.producer => vec![Write, Create, Describe],
            ResourceType::Topic => vec![Read, Describe],
            ResourceType::Group if self.consumer => vec![Read],
            ResourceType::TransactionalId if self.producer => vec![Write, Describe],
            _ => bail!(
                "the shortcut (--producer or --consumer) has no operations on a {kind:?}; use --operation in a separate command"
            ),
        })
    }

    /// One filter for each combination of the options. `pattern` applies to names without `--prefixed`, `permission` without
    /// `--deny`.
    pub fn filters(&self, pattern: PatternFilter, permission: Option<Permission>) -> Result<Vec<Filter>> {
        let mut filters = Vec::new();
        for resource in each_or_any(&self.resources()) {
            let (resource_type, name) = resource.unzip();
            let pattern = match resource_type {
                Some(ResourceType::Cluster) => pattern,
                _ if self.prefixed => PatternFilter::Only(PatternType::Prefixed),
                Some(_) => pattern,
                None => PatternFilter::Any,
            };

            for operation in each_or_any(&self.operations_on(resource_type)?) {
                for principal in each_or_any(&self.user) {
                    filters.extend(each_or_any(&self.host).into_iter().map(|host| Filter {
                        resource_type,
                        name: name.map(str::to_owned),
                        pattern,
                        principal: principal.clone(),
                        host,
                        operation,
                        permission: if self.deny { Some(Permission::Deny) } else { permission },
                    }));
                }
            }
        }
        Ok(filters)
    }

    /// The filters for `add` and `remove`. Rules that deny are removed only with `--deny`, because removing them grants rights.
    fn exact_filters(&self) -> Result<Vec<Filter>> {
        self.filters(PatternFilter::Only(PatternType::Literal), Some(Permission::Allow))
    }

    /// The ACLs that `add` creates.
    pub fn acls(&self) -> Result<Vec<Acl>> {
        self.exact_filters()?.into_iter().map(rule).collect()
    }
}

/// Converts a filter that has all fields into an ACL. Rules that could never apply are refused, although servers store them.
fn rule(filter: Filter) -> Result<Acl> {
    let Some(principal) = filter.principal else { bail!("name a user with --user") };
    let (Some(resource_type), Some(name), PatternFilter::Only(pattern_type)) =
        (filter.resource_type, filter.name, filter.pattern)
    else {
        bail!("name a resource with --topic, --group, --transactional-id or --cluster")
    };
    let (Some(operation), Some(permission)) = (filter.operation, filter.permission) else {
        bail!("name the operations with --operation, --producer or --consumer")
    };

    let known = resource_type.operations();
    ensure!(
        operation == Operation::All || known.contains(&operation),
        "a {resource_type:?} has no operation {operation:?}, only {known:?}"
    );

    let is_wildcard = name == WILDCARD && pattern_type == PatternType::Literal;
    ensure!(
        is_wildcard || !name.ends_with(WILDCARD),
        "{name:?} is not a pattern; use --prefixed without *, or only * for all"
    );

    let host = filter.host.unwrap_or_else(|| WILDCARD.to_owned());
    ensure!(
        Hosts::parse(&host).is_some(),
        "--host {host:?} is neither an address nor a network such as 10.0.0.0/8"
    );
    Ok(Acl { resource_type, name, pattern_type, principal, host, operation, permission })
}

/// Runs `chronik acls`. Must not be called inside an async runtime, since it creates its own.
///
/// # Errors
/// With a message for the user. Errors of the server have Kafka's names.
pub fn run(args: AclsArgs) -> Result<()> {
    let acls = runtime()?.block_on(execute(&args)).map_err(|e| match e.downcast_ref() {
        Some(ClientError::Refused(refusal)) if refusal.code == ResponseError::SecurityDisabled.code() => {
            e.context("ACLs need brokers that are started with authorizer.class.name")
        }
        _ => e,
    })?;
    table(acls, args.json).list(args.json, "No ACLs.", &mut escape::stdout())
}

/// Returns the rules that were listed, added or removed.
async fn execute(args: &AclsArgs) -> Result<BTreeSet<Acl>> {
    match &args.command {
        Command::List(rules) => {
            let filters = rules.filters(PatternFilter::Match, None)?;
            select(&filters, &mut args.server.connect_with_retries().await?).await
        }
        Command::Add(rules) => {
            let acls = rules.acls()?;
            args.server.connect_with_retries().await?.create_acls(&acls).await?;
            let acls = acls.into_iter().collect::<BTreeSet<_>>();
            note(format!("Added {}.", count(acls.len(), "ACL")));
            Ok(acls)
        }
        Command::Remove { rules, dry_run } => {
            ensure!(
                !rules.user.is_empty() || !rules.resources().is_empty(),
                "name a user or a resource whose ACLs are to be removed"
            );

            let filters = rules.exact_filters()?;
            let mut client = args.server.connect_with_retries().await?;
            name_target(&mut client).await?;
            if *dry_run {
                return select(&filters, &mut client).await;
            }

            let removed: BTreeSet<Acl> = client.delete_acls(&filters).await?.into_iter().collect();
            note(match removed.len() {
                0 => {
                    "Removed nothing. To remove prefixed ACLs, add --prefixed; to remove denials, add --deny."
                        .to_owned()
                }
                number => format!("Removed {}.", count(number, "ACL")),
            });
            Ok(removed)
        }
    }
}

pub(super) async fn select(filters: &[Filter], client: &mut Client) -> Result<BTreeSet<Acl>> {
    let mut acls = BTreeSet::new();
    for filter in filters {
        acls.extend(client.acls(filter).await?);
    }
    Ok(acls)
}

/// Sorted by user. Rules that differ only in their operation share a row.
fn table(acls: BTreeSet<Acl>, json: bool) -> Table<7> {
    fn row_of(acl: &Acl) -> impl Ord {
        (&acl.principal, acl.resource_type, &acl.name, acl.pattern_type, &acl.host, acl.permission)
    }

    let mut acls: Vec<Acl> = acls.into_iter().collect();
    acls.sort_by(|a, b| row_of(a).cmp(&row_of(b)));

    let rows = acls.chunk_by(|a, b| row_of(a) == row_of(b)).map(|rules| {
        let operations: Vec<String> = rules.iter().map(|acl| format!("{:?}", acl.operation)).collect();
        let operations = if json { json!(operations) } else { json!(operations.join(",")) };
        let Acl { principal, host, permission, resource_type, pattern_type, name, .. } = &rules[0];
        [
            json!(principal),
            json!(host),
            json!(permission),
            operations,
            json!(resource_type),
            json!(pattern_type),
            json!(name),
        ]
    });
    Table::new(["PRINCIPAL", "HOST", "PERMISSION", "OPERATIONS", "RESOURCE", "PATTERN", "NAME"], rows)
}
