//! `kafka-acls`.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::{Result, ensure};
use chronik_client::{Acl, AclFilter, Client, Operation, PatternFilter, PatternType};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, ValueEnum};

use super::CommandLine;
use super::connection::ConnectionOptions;
use crate::cli::acls::{Rules, operation, principal, select};
use crate::cli::{DeferredErrorWriter, count, escape, name_target, runtime};

/// List, add and remove ACLs, with the usual options of Kafka's tool
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)))]
#[command(group(ArgGroup::new("resources").multiple(true)), group(ArgGroup::new("principals").multiple(true)))]
struct Options {
    /// List the ACLs
    #[arg(long, group = "action", conflicts_with_all = ["principals", "operation", "producer", "consumer"])]
    list: bool,
    /// Add ACLs
    #[arg(long, group = "action", requires_all = ["resources", "principals"])]
    add: bool,
    /// Remove ACLs; without a principal, all those of the resources
    #[arg(long, group = "action", requires = "resources")]
    remove: bool,
    /// Name of a topic, or * for all
    #[arg(long, group = "resources", value_parser = NonEmptyStringValueParser::new())]
    topic: Vec<String>,
    /// Name of a group, or * for all
    #[arg(long, group = "resources", value_parser = NonEmptyStringValueParser::new())]
    group: Vec<String>,
    /// A transactional id, or * for all
    #[arg(long, group = "resources", value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    transactional_id: Vec<String>,
    /// The cluster itself
    #[arg(long, group = "resources")]
    cluster: bool,
    /// How the names of resources are matched; any and match only list
    #[arg(long, value_name = "TYPE", value_enum, ignore_case = true, default_value = "literal")]
    resource_pattern_type: Pattern,
    /// A user to allow, as User:NAME
    #[arg(long, group = "principals", value_name = "PRINCIPAL", value_parser = principal)]
    allow_principal: Vec<String>,
    /// A user to deny, as User:NAME
    #[arg(long, group = "principals", value_name = "PRINCIPAL", value_parser = principal)]
    deny_principal: Vec<String>,
    /// Address from which the users are allowed [default: all]
    #[arg(long, value_name = "ADDRESS")]
    allow_host: Vec<String>,
    /// Address from which the users are denied [default: all]
    #[arg(long, value_name = "ADDRESS")]
    deny_host: Vec<String>,
    /// Operation, such as Read or DescribeConfigs [default: All]
    #[arg(long, value_parser = operation, requires = "principals")]
    operation: Vec<Operation>,
    /// The operations that a producer needs
    #[arg(long, requires_all = ["topic", "allow_principal"], conflicts_with_all = ["operation", "deny_principal"])]
    producer: bool,
    /// With --producer, also IdempotentWrite on the cluster
    #[arg(long)]
    idempotent: bool,
    /// The operations that a consumer needs
    #[arg(long, requires_all = ["topic", "group", "allow_principal"], conflicts_with_all = ["operation", "deny_principal"])]
    consumer: bool,
    /// List only the ACLs of this user
    #[arg(long, value_parser = principal, conflicts_with_all = ["add", "remove"])]
    principal: Vec<String>,
    /// Remove without asking
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Pattern {
    Literal,
    Prefixed,
    Any,
    Match,
}

impl Options {
    /// Refuses options that would be ignored. clap does not require an option that conflicts with another one.
    fn check(&self) -> Result<()> {
        let is_exact = matches!(self.resource_pattern_type, Pattern::Literal | Pattern::Prefixed);
        ensure!(
            is_exact || self.list,
            "--resource-pattern-type any and match are supported only with --list"
        );
        ensure!(
            self.allow_host.is_empty() || !self.allow_principal.is_empty(),
            "--allow-host needs --allow-principal"
        );
        ensure!(
            self.deny_host.is_empty() || !self.deny_principal.is_empty(),
            "--deny-host needs --deny-principal"
        );
        ensure!(!self.idempotent || self.producer, "--idempotent needs --producer");
        Ok(())
    }

    fn resources(&self) -> Rules {
        Rules {
            topic: self.topic.clone(),
            group: self.group.clone(),
            transactional_id: self.transactional_id.clone(),
            cluster: self.cluster,
            prefixed: self.resource_pattern_type == Pattern::Prefixed,
            ..Rules::default()
        }
    }

    /// The filters for the ACLs that these users have on the resources; without users, for those of all.
    fn filters(&self, users: Vec<String>) -> Result<Vec<AclFilter>> {
        let pattern = match self.resource_pattern_type {
            Pattern::Literal | Pattern::Prefixed => PatternFilter::Only(PatternType::Literal),
            Pattern::Any => PatternFilter::Any,
            Pattern::Match => PatternFilter::Match,
        };
        Rules { user: users, ..self.resources() }.filters(pattern, None)
    }

    /// The ACLs that the options name.
    fn acls(&self) -> Result<BTreeSet<Acl>> {
        let operation = if self.operation.is_empty() { vec![Operation::All] } else { self.operation.clone() };
        let common =
            Rules { operation, producer: self.producer, consumer: self.consumer, ..self.resources() };
        let user = self.allow_principal.clone();
        let host = self.allow_host.clone();

        let mut rules = Vec::new();
        if self.idempotent {
            let user = user.clone();
            let host = host.clone();
            let operation = vec![Operation::IdempotentWrite];
            rules.push(Rules { user, host, operation, cluster: true, ..Rules::default() });
        }
        rules.push(Rules { user, host, ..common.clone() });
        rules.push(Rules {
            user: self.deny_principal.clone(),
            host: self.deny_host.clone(),
            deny: true,
            ..common
        });

        let mut acls = BTreeSet::new();
        for rules in rules.iter().filter(|rules| !rules.user.is_empty()) {
            acls.extend(rules.acls()?);
        }
        Ok(acls)
    }
}

pub fn run(line: CommandLine) -> Result<()> {
    let options: Options = line.parse()?;
    options.check()?;
    let acls = options.acls()?;

    let mut out = DeferredErrorWriter::new(escape::stdout());
    runtime()?.block_on(async {
        let client = &mut options.connection.connect().await?;
        if options.add {
            client.create_acls(&acls.iter().cloned().collect::<Vec<_>>()).await?;
            print(&acls, "Adding", &mut out)
        } else if options.remove {
            name_target(client).await?;
            remove(client, &options, acls, &mut out).await
        } else {
            list(client, &options, &mut out).await
        }
    })?;
    Ok(out.finish()?)
}

async fn list(client: &mut Client, options: &Options, out: &mut impl Write) -> Result<()> {
    if options.principal.is_empty() {
        return print(&select(&options.filters(Vec::new())?, client).await?, "Current", out);
    }
    for user in &options.principal {
        writeln!(out, "ACLs for principal `{user}`")?;
        print(&select(&options.filters(vec![user.clone()])?, client).await?, "Current", out)?;
    }
    Ok(())
}

async fn remove(
    client: &mut Client,
    options: &Options,
    named: BTreeSet<Acl>,
    out: &mut impl Write,
) -> Result<()> {
    let acls = if named.is_empty() { select(&options.filters(Vec::new())?, client).await? } else { named };
    if acls.is_empty() {
        return Ok(());
    }

    if !options.force {
        print(&acls, "Removing", out)?;
        writeln!(out, "Are you sure you want to remove {}? (y/n)", count(acls.len(), "ACL"))?;
        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer)?;
        ensure!(
            answer.trim().eq_ignore_ascii_case("y"),
            "nothing was removed; --force removes without asking"
        );
    }

    let only = |acl: Acl| AclFilter {
        resource_type: Some(acl.resource_type),
        name: Some(acl.name),
        pattern: PatternFilter::Only(acl.pattern_type),
        principal: Some(acl.principal),
        host: Some(acl.host),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    };
    client.delete_acls(&acls.into_iter().map(only).collect::<Vec<_>>()).await?;
    Ok(())
}

/// Prints ACLs by their resources.
fn print(acls: &BTreeSet<Acl>, title: &str, out: &mut impl Write) -> Result<()> {
    let resource = |acl: &Acl| {
        let kind = java_name(acl.resource_type);
        let pattern = java_name(acl.pattern_type);
        format!("ResourcePattern(resourceType={kind}, name={}, patternType={pattern})", acl.name)
    };

    let acls: Vec<&Acl> = acls.iter().collect();
    for of_resource in acls.chunk_by(|one, next| resource(one) == resource(next)) {
        writeln!(out, "{title} ACLs for resource `{}`:", resource(of_resource[0]))?;
        for Acl { principal, host, operation, permission, .. } in of_resource {
            let operation = java_name(operation);
            let permission = java_name(permission);
            writeln!(
                out,
                "\t(principal={principal}, host={host}, operation={operation}, permissionType={permission})"
            )?;
        }
        writeln!(out)?;
    }
    Ok(())
}

/// `DescribeConfigs` becomes `DESCRIBE_CONFIGS`.
fn java_name(variant: impl std::fmt::Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}
