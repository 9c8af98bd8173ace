//! DescribeConfigs (32): returns all settings of a resource, with their values and sources.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::resource_type::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use chronik_logic_controller::{ControllerError, check_topic_name};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::{
    ConfigEntry, ConfigKind, ConfigSource, ConfigSynonym, describe_broker, describe_broker_default,
    describe_group, describe_subscription, describe_topic,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};

use super::alter_configs::acl_resource;
use super::broker_logger;
use crate::api::access::Operation;
use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;
use crate::build_info::{IS_UNOPTIMISED, UNOPTIMISED_KEY};

pub const API: Api =
    Api { key: ApiKey::DescribeConfigs, min: 1, max: 4, serve: crate::api::Serve::Call(serve) };

/// A response may have the settings of all topics, and this many more. Any name of a group has settings, and each takes memory.
const SETTINGS_PER_TOPIC: usize = 64;
const FURTHER_SETTINGS_MAX: usize = 100_000;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeConfigsRequest>()?;
    let image = request.broker.metadata.image();
    let this_broker = request.broker.config.broker_id;
    let version = request.head.version;

    let mut settings_left = SETTINGS_PER_TOPIC * image.topic_count() + FURTHER_SETTINGS_MAX;
    let results = body.resources.iter().map(|resource| {
        let protected = acl_resource(resource.resource_type, &resource.resource_name);
        let described = access.require(Operation::DescribeConfigs, protected).and_then(|()| {
            if settings_left == 0 {
                return Err(ControllerError::new(
                    ResponseError::PolicyViolation,
                    "The response is too large. Ask for fewer resources at a time.",
                ));
            }
            // Log levels belong to this process, and are not stored in the metadata.
            if resource.resource_type == BROKER_LOGGER {
                return broker_logger::describe(&resource.resource_name, this_broker);
            }
            let entries = describe(&image, this_broker, resource)?;
            Ok(entries.into_iter().map(|entry| setting(entry, &body, version)).collect())
        });
        settings_left = settings_left.saturating_sub(described.as_ref().map_or(0, Vec::len));
        result(&request.broker, resource, described)
    });
    let response = DescribeConfigsResponse::default().with_results(results.collect());
    request.reply(&response)
}

/// A resource's part of the response: the requested settings, or all if the request names none. An error is counted.
fn result(
    broker: &Broker,
    resource: &DescribeConfigsResource,
    described: Result<Vec<DescribeConfigsResourceResult>, ControllerError>,
) -> DescribeConfigsResult {
    let result = DescribeConfigsResult::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone());
    match described {
        Ok(mut configs) => {
            let keys = resource.configuration_keys.as_deref().unwrap_or_default();
            configs.retain(|config| keys.is_empty() || keys.contains(&config.name));
            result.with_configs(configs)
        }
        Err(e) => {
            let (code, message) = broker.error_fields(API.key, Err(e));
            result.with_error_code(code).with_error_message(message)
        }
    }
}

/// All settings of a resource in the metadata.
fn describe(
    image: &MetadataImage,
    this_broker: BrokerId,
    resource: &DescribeConfigsResource,
) -> Result<Vec<ConfigEntry>, ControllerError> {
    let name = resource.resource_name.as_str();
    match resource.resource_type {
        TOPIC => check_topic(image, name).map(|()| describe_topic(image, name)),
        BROKER if name.is_empty() => Ok(describe_broker_default(image)),
        BROKER => {
            check_broker(name, this_broker)?;
            let mut entries = describe_broker(image, this_broker);
            entries.extend(build_entry(resource));
            Ok(entries)
        }
        CLIENT_METRICS if name.is_empty() => {
            Err(invalid_request("Client metrics subscription name must not be empty"))
        }
        CLIENT_METRICS => Ok(describe_subscription(image, name)),
        GROUP if name.is_empty() => Err(invalid_request("Group name must not be empty")),
        GROUP => Ok(describe_group(image, name)),
        other => Err(invalid_request(format!("Unsupported resource type: {other}"))),
    }
}

fn check_topic(image: &MetadataImage, name: &str) -> Result<(), ControllerError> {
    check_topic_name(name)
        .map_err(|e| ControllerError::new(ResponseError::InvalidTopicException, e.message))?;
    if image.topic(name).is_none() {
        let why = "This server does not host this topic-partition.";
        return Err(ControllerError::new(ResponseError::UnknownTopicOrPartition, why));
    }
    Ok(())
}

/// A broker describes only its own settings.
fn check_broker(name: &str, this_broker: BrokerId) -> Result<(), ControllerError> {
    match name.parse::<i32>() {
        Ok(id) if id == this_broker.0 => Ok(()),
        Ok(_) => Err(invalid_request(format!(
            "Unexpected broker id, expected {this_broker} or empty string, but received {name}"
        ))),
        Err(_) => Err(invalid_request(format!("Broker id must be an integer, but it is: {name}"))),
    }
}

fn invalid_request(why: impl Into<String>) -> ControllerError {
    ControllerError::new(ResponseError::InvalidRequest, why)
}

/// Tells `chronik bench` whether this broker is optimised. Tools that list or copy all settings do not get it.
fn build_entry(resource: &DescribeConfigsResource) -> Option<ConfigEntry> {
    let is_requested =
        resource.configuration_keys.iter().flatten().any(|key| key.as_str() == UNOPTIMISED_KEY);
    is_requested.then(|| ConfigEntry {
        name: UNOPTIMISED_KEY.to_owned(),
        value: Some(IS_UNOPTIMISED.to_string()),
        source: ConfigSource::Default,
        kind: ConfigKind::Boolean,
        read_only: true,
        sensitive: false,
        synonyms: Vec::new(),
        doc: "Whether this broker was compiled without optimisation.",
    })
}

fn setting(entry: ConfigEntry, body: &DescribeConfigsRequest, version: i16) -> DescribeConfigsResourceResult {
    let mut result = DescribeConfigsResourceResult::default()
        .with_name(text(entry.name))
        .with_value(entry.value.map(text))
        .with_read_only(entry.read_only)
        .with_config_source(entry.source as i8)
        .with_is_sensitive(entry.sensitive);

    if body.include_synonyms {
        let synonym = |s: ConfigSynonym| {
            let value = s.value.map(text);
            DescribeConfigsSynonym::default()
                .with_name(text(s.name))
                .with_value(value)
                .with_source(s.source as i8)
        };
        result.synonyms = entry.synonyms.into_iter().map(synonym).collect();
    }
    if version >= 3 {
        result.config_type = entry.kind as i8;
        result.documentation = body.include_documentation.then(|| text(entry.doc));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::testing::Fixture;

    fn ask(resource_type: i8, name: &str, keys: Option<Vec<&str>>) -> DescribeConfigsRequest {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(name))
            .with_configuration_keys(keys.map(|keys| keys.into_iter().map(text).collect()));
        DescribeConfigsRequest::default().with_resources(vec![resource])
    }

    #[tokio::test]
    async fn a_topics_settings_in_every_version() {
        let fixture = Fixture::with(&[("message.max.bytes", "5000")]).await;
        fixture.create_topic("a", 1).await;
        for version in 1..=4 {
            let request = ask(TOPIC, "a", Some(vec!["max.message.bytes"])).with_include_synonyms(true);
            let request = if version >= 3 { request.with_include_documentation(true) } else { request };
            let response: DescribeConfigsResponse = fixture.call(version, &request).await;
            let result = &response.results[0];
            assert_eq!((result.error_code, result.configs.len()), (0, 1));
            let setting = &result.configs[0];
            // The value comes from the broker's static configuration.
            assert_eq!((setting.value.as_deref(), setting.config_source), (Some("5000"), 4));
            assert!(setting.synonyms.iter().any(|s| &*s.name == "message.max.bytes"));
            if version >= 3 {
                assert!(
                    setting.documentation.as_ref().is_some_and(|d| !d.is_empty()) && setting.config_type == 3
                );
            }
        }
    }

    #[tokio::test]
    async fn without_keys_all_settings_are_returned() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        for (resource_type, name, at_least) in [(TOPIC, "a", 15), (BROKER, "1", 60), (CLIENT_METRICS, "m", 3)]
        {
            let all: DescribeConfigsResponse = fixture.call(4, &ask(resource_type, name, None)).await;
            assert!(all.results[0].configs.len() >= at_least, "{name}");
            assert!(
                all.results[0].configs.iter().all(|c| c.synonyms.is_empty() && c.documentation.is_none())
            );
            let empty: DescribeConfigsResponse =
                fixture.call(4, &ask(resource_type, name, Some(vec![]))).await;
            assert_eq!(empty, all);
        }
    }

    #[tokio::test]
    async fn groups_have_settings_even_if_they_do_not_exist() {
        let fixture = Fixture::new().await;
        let name = "consumer.heartbeat.interval.ms";
        let request = ask(GROUP, "g", Some(vec![name])).with_include_synonyms(true);
        for (set, value, source, synonyms) in [(None, "5000", 5, 1), (Some("6000"), "6000", 8, 2)] {
            fixture.alter_config(GROUP, "g", name, set).await;
            let response: DescribeConfigsResponse = fixture.call(4, &request).await;
            let [setting] = &response.results[0].configs[..] else { panic!("{response:?}") };
            assert_eq!((setting.value.as_deref(), setting.config_source), (Some(value), source));
            assert_eq!((setting.synonyms.len(), setting.read_only), (synonyms, false));
        }
    }

    #[tokio::test]
    async fn subscriptions_have_settings_even_if_they_do_not_exist() {
        let fixture = Fixture::new().await;
        let request = ask(CLIENT_METRICS, "m", Some(vec!["interval.ms"])).with_include_synonyms(true);
        for (set, value, source, synonyms) in [(None, "300000", 5, 0), (Some("6000"), "6000", 7, 1)] {
            fixture.alter_config(CLIENT_METRICS, "m", "interval.ms", set).await;
            let response: DescribeConfigsResponse = fixture.call(4, &request).await;
            let [setting] = &response.results[0].configs[..] else { panic!("{response:?}") };
            assert_eq!((setting.value.as_deref(), setting.config_source), (Some(value), source));
            assert_eq!((setting.synonyms.len(), setting.read_only), (synonyms, false));
        }
    }

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = Fixture::new().await;
        for (resource_type, name, code) in [
            (TOPIC, "gone", 3),
            (TOPIC, "a b", 17),
            (BROKER, "7", 42),
            (BROKER, "x", 42),
            (99, "", 42),
            (CLIENT_METRICS, "", 42),
            (GROUP, "", 42),
        ] {
            let response: DescribeConfigsResponse = fixture.call(4, &ask(resource_type, name, None)).await;
            assert_eq!(response.results[0].error_code, code, "{resource_type} {name}");
            assert!(response.results[0].error_message.is_some());
        }
    }

    #[tokio::test]
    async fn every_key_of_the_broker_has_a_type_and_documentation() {
        let fixture = Fixture::with(&[
            ("chronik.requests.max", "7"),
            ("max.connections", "8"),
            // These are listed only where they are set.
            ("leader.replication.throttled.rate", "9"),
            ("follower.replication.throttled.rate", "9"),
            ("replica.alter.log.dirs.io.max.bytes.per.second", "9"),
        ])
        .await;
        let request = ask(BROKER, "1", None).with_include_synonyms(true).with_include_documentation(true);
        let response: DescribeConfigsResponse = fixture.call(4, &request).await;
        let configs = &response.results[0].configs;
        for key in chronik_node_config::KEYS.iter() {
            let setting = configs.iter().filter(|c| *c.name == *key.name).collect::<Vec<_>>();
            let [setting] = &setting[..] else { panic!("{}: listed {} times", key.name, setting.len()) };
            let documented = setting.documentation.as_ref().is_some_and(|text| !text.is_empty());
            assert!(documented && setting.config_type > 0, "{}", key.name);
            // As in Kafka, a setting that is not set has no value.
            assert_eq!(setting.value.is_none(), setting.synonyms.is_empty(), "{}", key.name);
        }
        let find = |name: &str| configs.iter().find(|c| *c.name == *name).unwrap();
        let shown = |name: &str| {
            let setting = find(name);
            (setting.value.as_deref(), setting.config_source, setting.read_only)
        };
        assert_eq!(shown("chronik.requests.max"), (Some("7"), 4, true));
        assert_eq!(shown("max.connections"), (Some("8"), 4, false));
        assert_eq!(shown("broker.rack"), (None, 5, true));
        assert_eq!(find("max.connections").synonyms.len(), 2);
    }
}
