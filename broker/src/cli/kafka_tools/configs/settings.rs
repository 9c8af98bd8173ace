//! `kafka-configs` for topics, brokers and groups.

use std::io::Write;

use anyhow::{Context, Result, bail};
use chronik_client::{
    Client, ConfigDetails, ConfigSource, ConfigSynonym, Configurable, GroupResource, QuotaName, Resource,
};

use super::{Change, Entity, EntityType};
use crate::cli::unless_deleted;

/// The codes of two sources that [`ConfigSource`] has no names for.
const LOGGER: ConfigSource = ConfigSource::Other(6);
const GROUP: ConfigSource = ConfigSource::Other(8);

/// What has settings.
struct Target {
    resource: Box<dyn Configurable>,
    /// As in `topic orders`; `None` for the default of all brokers.
    title: Option<String>,
    /// The source of the values that are set on it.
    source: ConfigSource,
}

impl Target {
    fn new(kind: EntityType, name: &QuotaName) -> Result<Target> {
        let Some(name) = name.text().map(str::to_owned) else {
            if kind != EntityType::Brokers {
                bail!("only brokers, users, clients and ips have a default");
            }
            let resource = Box::new(Resource::ClusterDefault);
            return Ok(Target { resource, title: None, source: ConfigSource::ClusterDefault });
        };

        let id = || name.parse::<i32>().with_context(|| format!("{name:?} is not the id of a broker"));
        let (noun, resource, source): (&str, Box<dyn Configurable>, ConfigSource) = match kind {
            EntityType::Brokers => ("broker", Box::new(Resource::Broker(id()?)), ConfigSource::Broker),
            EntityType::BrokerLoggers => ("broker-logger", Box::new(Resource::Loggers(id()?)), LOGGER),
            EntityType::Groups => ("group", Box::new(GroupResource(name.clone())), GROUP),
            _ => ("topic", Box::new(Resource::Topic(name.clone())), ConfigSource::Topic),
        };
        Ok(Target { resource, title: Some(format!("{noun} {name}")), source })
    }
}

pub async fn alter(client: &mut Client, (kind, name): &Entity, changes: &[Change]) -> Result<()> {
    let target = Target::new(*kind, name.as_ref().context("--alter needs --entity-name")?)?;
    Ok(client.alter_configs(&target.resource, changes).await?)
}

pub async fn describe(
    client: &mut Client,
    (kind, name): &Entity,
    all: bool,
    out: &mut impl Write,
) -> Result<()> {
    let is_named = name.is_some();
    let names = match name {
        Some(name) => vec![name.clone()],
        None => all_names(client, *kind).await?,
    };

    for name in names {
        let target = Target::new(*kind, &name)?;
        let found = client.config_details(&target.resource, &[]).await;
        let found = if is_named { Some(found?) } else { unless_deleted(found)? };
        let Some(mut settings) = found else { continue };
        settings.retain(|setting| all || setting.entry.source == target.source);
        settings.sort_by(|one, other| one.entry.name.cmp(&other.entry.name));

        match &target.title {
            Some(title) => writeln!(out, "{} configs for {title} are:", if all { "All" } else { "Dynamic" })?,
            None => writeln!(out, "Default configs for brokers in the cluster are:")?,
        }
        for setting in &settings {
            writeln!(out, "  {}", line(setting))?;
        }
    }
    Ok(())
}

async fn all_names(client: &mut Client, kind: EntityType) -> Result<Vec<QuotaName>> {
    let mut names: Vec<QuotaName> = match kind {
        EntityType::Groups => {
            client.groups().await?.into_iter().map(|group| QuotaName::Named(group.id)).collect()
        }
        EntityType::Topics => {
            client.cluster(None).await?.topics.into_iter().map(|topic| QuotaName::Named(topic.name)).collect()
        }
        _ => client
            .cluster(Some(&[]))
            .await?
            .brokers
            .keys()
            .map(|id| QuotaName::Named(id.to_string()))
            .collect(),
    };
    names.sort();
    if kind == EntityType::Brokers {
        names.push(QuotaName::Default);
    }
    Ok(names)
}

fn line(setting: &ConfigDetails) -> String {
    let pair = |name: &str, value: &Option<String>| format!("{name}={}", value.as_deref().unwrap_or("null"));
    let synonym = |synonym: &ConfigSynonym| {
        format!("{}:{}", source_name(synonym.source), pair(&synonym.name, &synonym.value))
    };
    let synonyms: Vec<String> = setting.synonyms.iter().map(synonym).collect();
    let own = pair(&setting.entry.name, &setting.entry.value);
    format!("{own} sensitive={} synonyms={{{}}}", setting.sensitive, synonyms.join(", "))
}

fn source_name(source: ConfigSource) -> &'static str {
    match source {
        ConfigSource::Topic => "DYNAMIC_TOPIC_CONFIG",
        ConfigSource::Broker => "DYNAMIC_BROKER_CONFIG",
        ConfigSource::ClusterDefault => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        ConfigSource::Static => "STATIC_BROKER_CONFIG",
        ConfigSource::Default => "DEFAULT_CONFIG",
        LOGGER => "DYNAMIC_BROKER_LOGGER_CONFIG",
        GROUP => "DYNAMIC_GROUP_CONFIG",
        ConfigSource::Other(_) => "UNKNOWN",
    }
}
