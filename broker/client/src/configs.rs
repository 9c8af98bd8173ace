//! Reads the settings of topics and brokers.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{ApiKey, DescribeConfigsRequest};
use kafka_protocol::protocol::StrBytes;

use super::admin::{ConfigEntry, ConfigSource, Configurable, Resource, first};
use super::cluster::{Client, Target};
use super::error::{ClientError, check};
use super::retry::first_error;

/// The first version of DescribeConfigs that returns documentation.
const DOCUMENTED_FROM: i16 = 3;
/// Limits the time that one request takes a broker.
const TOPICS_PER_REQUEST: usize = 500;

/// A setting with its type, documentation and fallback values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigDetails {
    /// The setting itself.
    pub entry: ConfigEntry,
    /// Whether its value is never returned.
    pub sensitive: bool,
    /// The type of its value, as Kafka's name in lower case; empty if unknown.
    pub kind: &'static str,
    /// The value in effect first, followed by the fallbacks in order.
    pub synonyms: Vec<ConfigSynonym>,
    /// Empty if the server does not return it.
    pub documentation: String,
}

/// A value of a setting, in effect or as a fallback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The name of the setting, which differs between a topic's setting and the broker's that it falls back to.
    pub name: String,
    /// `None` for sensitive settings.
    pub value: Option<String>,
    /// Where it comes from.
    pub source: ConfigSource,
}

fn kind(config_type: i8) -> &'static str {
    let names = ["", "boolean", "string", "int", "short", "long", "double", "list", "class", "password"];
    usize::try_from(config_type).ok().and_then(|at| names.get(at).copied()).unwrap_or_default()
}

fn synonym(synonym: DescribeConfigsSynonym) -> ConfigSynonym {
    ConfigSynonym {
        name: synonym.name.to_string(),
        value: synonym.value.map(|value| value.to_string()),
        source: ConfigSource::from_wire(synonym.source),
    }
}

fn entry(config: &DescribeConfigsResourceResult) -> ConfigEntry {
    ConfigEntry {
        name: config.name.to_string(),
        value: config.value.as_ref().map(|value| value.to_string()),
        source: ConfigSource::from_wire(config.config_source),
        read_only: config.read_only,
    }
}

fn details(config: DescribeConfigsResourceResult) -> ConfigDetails {
    ConfigDetails {
        entry: entry(&config),
        sensitive: config.is_sensitive,
        kind: kind(config.config_type),
        synonyms: config.synonyms.into_iter().map(synonym).collect(),
        documentation: config.documentation.map(|text| text.to_string()).unwrap_or_default(),
    }
}

/// How much to ask about each setting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    Values,
    /// Also its synonyms, and its documentation if the server has that.
    Full,
}

impl Client {
    /// All settings of a resource.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn describe_configs(
        &mut self,
        resource: &dyn Configurable,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        Ok(self.describe(resource, &[], Detail::Values).await?.iter().map(entry).collect())
    }

    /// The settings of a resource with these names, or all settings if there are none.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn config_details(
        &mut self,
        resource: &dyn Configurable,
        names: &[String],
    ) -> Result<Vec<ConfigDetails>, ClientError> {
        Ok(self.describe(resource, names, Detail::Full).await?.into_iter().map(details).collect())
    }

    /// The value of a setting on one broker; `None` if it has no such setting.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn broker_setting(&mut self, id: i32, name: &str) -> Result<Option<String>, ClientError> {
        let found = self.describe(&Resource::Broker(id), &[name.to_owned()], Detail::Values).await?;
        Ok(found.first().and_then(|found| entry(found).value))
    }

    /// The settings with these names, for each of the topics that still exists and may be described.
    pub(super) async fn topic_settings(
        &mut self,
        topics: &[String],
        names: &[&'static str],
    ) -> Result<Vec<(String, Vec<ConfigEntry>)>, ClientError> {
        let keys: Vec<_> = names.iter().copied().map(StrBytes::from_static_str).collect();
        let mut found = Vec::new();
        for some in topics.chunks(TOPICS_PER_REQUEST) {
            let mut request = DescribeConfigsRequest::default();
            for topic in some {
                let (kind, name) = Resource::Topic(topic.clone()).wire();
                let resource = DescribeConfigsResource::default()
                    .with_resource_type(kind)
                    .with_resource_name(name)
                    .with_configuration_keys(Some(keys.clone()));
                request.resources.push(resource);
            }

            let response = self.call(Target::Any, &request, |_| 0).await?;
            for result in response.results.iter().filter(|result| result.error_code == 0) {
                found.push((result.resource_name.to_string(), result.configs.iter().map(entry).collect()));
            }
        }
        Ok(found)
    }

    /// Whether a broker is worth waiting for.
    async fn is_registered(&mut self, id: i32) -> Result<bool, ClientError> {
        Ok(self.members().await?.brokers.iter().any(|(broker, _)| broker.id == id))
    }

    async fn describe(
        &mut self,
        resource: &dyn Configurable,
        names: &[String],
        detail: Detail,
    ) -> Result<Vec<DescribeConfigsResourceResult>, ClientError> {
        let (kind, name) = resource.wire();
        let keys = names.iter().map(|name| StrBytes::from_string(name.clone())).collect();
        let requested = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configuration_keys((!names.is_empty()).then_some(keys));

        let with_details = detail == Detail::Full;
        let offered = self.offered(ApiKey::DescribeConfigs).await?;
        let documented = offered.is_some_and(|versions| versions.max >= DOCUMENTED_FROM);
        let request = DescribeConfigsRequest::default()
            .with_resources(vec![requested])
            .with_include_synonyms(with_details)
            .with_include_documentation(with_details && documented);

        // A client that survives restarts waits for a registered broker, since another one would refuse the request.
        let target = match resource.broker() {
            Some(id) if self.has_retries() && self.is_registered(id).await? => Target::Broker(id),
            Some(id) => Target::BrokerOrAny(id),
            None => Target::Any,
        };
        let response = self
            .call(target, &request, |r| first_error(r.results.iter().map(|result| result.error_code)))
            .await?;

        let what = || format!("describe the settings of {resource}");
        let result = first(response.results, what)?;
        check(result.error_code, result.error_message.as_deref(), what)?;
        Ok(result.configs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_have_kafkas_names() {
        assert_eq!([kind(1), kind(5), kind(9)], ["boolean", "long", "password"]);
        assert_eq!([kind(0), kind(10), kind(-1)], [""; 3]);
    }
}
