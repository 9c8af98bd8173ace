//! The configuration resource BROKER_LOGGER: the log levels of this broker (KIP-412).

use std::collections::BTreeSet;

use chronik_base_logging::{LOGGERS, LoggerError};
use chronik_base_protocol::config_op::AlterOp;
use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::{ControllerError, Intent};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;

use super::incremental_alter_configs::ops;
use crate::api::text;

/// Kafka's `ConfigSource` for the level of a logger.
const DYNAMIC_BROKER_LOGGER: i8 = 6;

fn invalid_request<T>(why: impl Into<String>) -> Result<T, ControllerError> {
    Err(ControllerError::new(ResponseError::InvalidRequest, why))
}

/// All loggers with their levels. `name` must be this broker's id.
pub fn describe(
    name: &str,
    this_broker: BrokerId,
) -> Result<Vec<DescribeConfigsResourceResult>, ControllerError> {
    match name.parse::<i32>() {
        _ if name.is_empty() => return invalid_request("Broker id must not be empty"),
        Err(_) => return invalid_request(format!("Broker id must be an integer, but it is: {name}")),
        Ok(id) if id != this_broker.0 => {
            return invalid_request(format!(
                "Unexpected broker id, expected {this_broker} but received {name}"
            ));
        }
        Ok(_) => {}
    }

    let configs = LOGGERS.levels().into_iter().map(|(logger, level)| {
        DescribeConfigsResourceResult::default()
            .with_name(text(logger))
            .with_value(Some(text(level)))
            .with_config_source(DYNAMIC_BROKER_LOGGER)
    });
    Ok(configs.collect())
}

/// Alters levels, which take effect at once.
pub fn alter(
    resource: &AlterConfigsResource,
    this_broker: BrokerId,
    intent: Intent,
) -> Result<(), ControllerError> {
    let mut names = BTreeSet::new();
    if !resource.configs.iter().all(|config| names.insert(&config.name)) {
        return invalid_request("Error due to duplicate config keys");
    }

    let ops = ops(resource)?;
    let nulls = ops.iter().filter(|op| op.op != AlterOp::Delete && op.value.is_none());
    let nulls: Vec<&str> = nulls.map(|op| op.name.as_str()).collect();
    if !nulls.is_empty() {
        return invalid_request(format!("Null value not supported for : {}", nulls.join(", ")));
    }

    match resource.resource_name.parse::<i32>() {
        Ok(id) if id == this_broker.0 => {}
        Ok(id) => {
            return invalid_request(format!("Unexpected node id. Expected {this_broker}, but received {id}"));
        }
        Err(_) => {
            let name = &resource.resource_name;
            return invalid_request(format!("Node id must be an integer, but it is: {name}"));
        }
    }

    LOGGERS.alter(&ops, intent == Intent::ValidateOnly).map_err(|e| {
        let code = match e {
            LoggerError::Unknown(_) | LoggerError::Level { .. } => ResponseError::InvalidConfig,
            LoggerError::Root | LoggerError::Operation(_) => ResponseError::InvalidRequest,
        };
        ControllerError::new(code, e.to_string())
    })
}

#[cfg(test)]
mod tests {
    use chronik_logic_controller::resource_type::BROKER_LOGGER;
    use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
    use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig;
    use kafka_protocol::messages::{
        DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
        IncrementalAlterConfigsResponse,
    };

    use super::*;
    use crate::api::testing::Fixture;

    async fn level(fixture: &Fixture, logger: &str) -> (Option<String>, i8) {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER_LOGGER)
            .with_resource_name(text("1"))
            .with_configuration_keys(Some(vec![text(logger)]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response: DescribeConfigsResponse = fixture.call(4, &request).await;
        let result = &response.results[0];
        assert_eq!((result.error_code, result.configs.len()), (0, 1));
        let config = &result.configs[0];
        assert!(!config.read_only && !config.is_sensitive && config.synonyms.is_empty());
        (config.value.as_ref().map(|v| v.to_string()), config.config_source)
    }

    fn set(kind: i8, broker: &str, name: &str, value: Option<&str>) -> AlterConfigsResource {
        let config = AlterableConfig::default().with_name(text(name)).with_value(value.map(text));
        AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(broker))
            .with_configs(vec![config])
    }

    async fn alter(fixture: &Fixture, resources: Vec<AlterConfigsResource>) -> Vec<(i16, String)> {
        let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
        let response: IncrementalAlterConfigsResponse = fixture.call(1, &request).await;
        let results = response.responses.into_iter();
        results.map(|r| (r.error_code, r.error_message.map(|m| m.to_string()).unwrap_or_default())).collect()
    }

    /// Loggers are global to the process. No other test may alter this one.
    #[tokio::test]
    async fn levels_are_altered_beside_settings_that_are_stored() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let logger = "chronik_broker.placement";
        let both = vec![
            set(2, "a", "max.message.bytes", Some("777")),
            set(BROKER_LOGGER, "1", logger, Some("WARN")),
            set(2, "gone", "max.message.bytes", Some("777")),
        ];
        let codes: Vec<i16> = alter(&fixture, both).await.into_iter().map(|(code, _)| code).collect();
        assert_eq!(codes, [0, 0, 3]);
        assert_eq!(level(&fixture, logger).await, (Some("WARN".to_string()), DYNAMIC_BROKER_LOGGER));
        assert_eq!(fixture.broker.metadata.image().topic("a").unwrap().config.max_message_bytes, 777);

        for (resource, code, message) in [
            (set(BROKER_LOGGER, "7", logger, Some("INFO")), 42, "Unexpected node id. Expected 1"),
            (set(BROKER_LOGGER, "", logger, Some("INFO")), 42, "Node id must be an integer"),
            (set(BROKER_LOGGER, "1", "nobody", Some("INFO")), 40, "Logger nobody does not exist!"),
            (set(BROKER_LOGGER, "1", logger, Some("LOUD")), 40, "not a supported log level"),
            (set(BROKER_LOGGER, "1", logger, None), 42, "Null value not supported for : chronik"),
        ] {
            let results = alter(&fixture, vec![resource]).await;
            assert!(results[0].0 == code && results[0].1.contains(message), "{results:?}");
        }
        let twice = vec![set(BROKER_LOGGER, "1", logger, Some("INFO")); 2];
        let results = alter(&fixture, twice).await;
        assert!(results.iter().all(|(code, why)| *code == 42 && why.contains("at most once")), "{results:?}");
    }

    #[tokio::test]
    async fn other_brokers_loggers_are_not_described() {
        for (name, message) in [("", "must not be empty"), ("x", "must be an integer"), ("7", "expected 1")] {
            let e = describe(name, BrokerId(1)).unwrap_err();
            assert!(e.code == ResponseError::InvalidRequest && e.message.contains(message), "{e:?}");
        }
    }
}
