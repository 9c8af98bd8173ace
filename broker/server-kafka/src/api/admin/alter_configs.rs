//! AlterConfigs (33): replaces all settings of a resource. Settings that are not in the request return to
//! their defaults.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::resource_type::{GROUP, TOPIC};
use chronik_logic_controller::{ControllerError, Intent, alter_configs, check_topic_name, config_resource};
use chronik_logic_data::metadata::ConfigResource;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::listener_tls;
use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::AlterConfigs, min: 0, max: 2, serve: crate::api::Serve::Controller(serve) };

/// The timeout of a metadata change whose request has no timeout field.
pub(crate) const CHANGE_MS: i32 = 30_000;

/// Checks the resources of a request that alters settings. It counts how often each is listed.
pub(crate) struct ResourceChecks<'a> {
    times: BTreeMap<(i8, &'a str), usize>,
    /// The result of [`listener_tls::check`].
    tls: Result<(), ControllerError>,
}

impl<'a> ResourceChecks<'a> {
    pub fn of(
        resources: impl Iterator<Item = (i8, &'a str)>,
        tls: Result<(), ControllerError>,
    ) -> ResourceChecks<'a> {
        let mut times = BTreeMap::new();
        for resource in resources {
            *times.entry(resource).or_default() += 1;
        }
        ResourceChecks { times, tls }
    }

    /// Rejects a resource that is listed more than once.
    pub fn check_unique(&self, resource_type: i8, name: &str) -> Result<(), ControllerError> {
        if self.times.get(&(resource_type, name)).is_some_and(|times| *times > 1) {
            let why = "Each resource must appear at most once.";
            return Err(ControllerError::new(ResponseError::InvalidRequest, why));
        }
        Ok(())
    }

    /// Checks a resource before the change goes to the controller.
    pub fn check(
        &self,
        access: &Access,
        resource_type: i8,
        name: &str,
        this_broker: BrokerId,
    ) -> Result<ConfigResource, ControllerError> {
        let invalid_request = |why: String| Err(ControllerError::new(ResponseError::InvalidRequest, why));
        self.check_unique(resource_type, name)?;
        let resource = config_resource(resource_type, name)?;
        access.require(Operation::AlterConfigs, acl_resource(resource_type, name))?;

        match &resource {
            ConfigResource::Topic(name) if name.is_empty() => {
                return invalid_request("Default topic resources are not allowed.".to_string());
            }
            ConfigResource::Topic(name) => check_topic_name(name)?,
            ConfigResource::Broker(id) if *id != this_broker => {
                return invalid_request(format!(
                    "Unexpected broker id, expected {this_broker}, but received {id}"
                ));
            }
            ConfigResource::Broker(_) => self.tls.clone()?,
            _ => {}
        }
        Ok(resource)
    }
}

/// The resource whose ACLs apply to these settings.
pub(crate) fn acl_resource(resource_type: i8, name: &str) -> Resource<'_> {
    match resource_type {
        TOPIC => Resource::Topic(name),
        GROUP => Resource::Group(name),
        _ => Resource::Cluster,
    }
}

/// The controller's results, one per resource.
type Altered = Vec<(ConfigResource, Result<(), ControllerError>)>;

/// Merges the controller's results with the errors of the resources that were rejected before: an error code and
/// a message for each element of `parsed`, in order. Errors are counted for the API.
pub(crate) fn outcomes<T>(
    broker: &Broker,
    api: ApiKey,
    parsed: Vec<Result<T, ControllerError>>,
    altered: Result<Altered, ControllerError>,
) -> Vec<(i16, Option<StrBytes>)> {
    let missing = || {
        ControllerError::new(
            ResponseError::UnknownServerError,
            "The controller returned no result for this resource",
        )
    };

    let mut altered = altered.map(|list| list.into_iter().map(|(_, result)| result));
    let mut next = || match &mut altered {
        Ok(list) => list.next().unwrap_or_else(|| Err(missing())),
        Err(e) => Err(e.clone()),
    };
    parsed.into_iter().map(|resource| broker.error_fields(api, resource.and_then(|_| next()))).collect()
}

fn serve(mut request: Request) -> Result<Reply, Close> {
    let tls = listener_tls::check(&request);
    let (body, access) = request.open::<AlterConfigsRequest>()?;
    let broker = request.broker.clone();
    let this_broker = request.addressee();

    request.later(async move {
        let tls = tls.await;
        let checks =
            ResourceChecks::of(body.resources.iter().map(|r| (r.resource_type, &*r.resource_name)), tls);
        let parsed: Vec<_> = body.resources.iter().map(|r| parse(&access, r, &checks, this_broker)).collect();

        let changes: Vec<NewSettings> = parsed.iter().flatten().cloned().collect();
        let intent = Intent::from_validate_only(body.validate_only);
        let decided = broker
            .change_each(CHANGE_MS, changes, move |image, changes| alter_configs(image, changes, intent))
            .await;

        let results = body.resources.into_iter().zip(outcomes(&broker, API.key, parsed, decided));
        let responses = results.map(|(resource, (code, message))| {
            AlterConfigsResourceResponse::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name)
                .with_error_code(code)
                .with_error_message(message)
        });
        AlterConfigsResponse::default().with_responses(responses.collect())
    })
}

/// A resource and all its new settings.
type NewSettings = (ConfigResource, Vec<(String, Option<String>)>);

fn parse(
    access: &Access,
    resource: &AlterConfigsResource,
    checks: &ResourceChecks<'_>,
    this_broker: BrokerId,
) -> Result<NewSettings, ControllerError> {
    let known = checks.check(access, resource.resource_type, &resource.resource_name, this_broker)?;
    let settings =
        resource.configs.iter().map(|c| (c.name.to_string(), c.value.as_ref().map(|v| v.to_string())));
    Ok((known, settings.collect()))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::alter_configs_request::AlterableConfig;

    use super::*;
    use crate::api::testing::Fixture;
    use crate::api::text;

    fn ask(name: &str, settings: &[(&str, &str)]) -> AlterConfigsRequest {
        let setting = |(name, value): &(&str, &str)| {
            AlterableConfig::default().with_name(text(*name)).with_value(Some(text(*value)))
        };
        let resource = AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(name))
            .with_configs(settings.iter().map(setting).collect());
        AlterConfigsRequest::default().with_resources(vec![resource])
    }

    #[tokio::test]
    async fn omitted_settings_return_to_defaults_in_every_version() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let config = || fixture.broker.metadata.image().topic("a").unwrap().config.clone();
        let before = config();
        for version in 0..=2 {
            let both = ask("a", &[("max.message.bytes", "777"), ("segment.bytes", "2000000")]);
            let response: AlterConfigsResponse = fixture.call(version, &both).await;
            assert_eq!((response.responses[0].error_code, config().max_message_bytes), (0, 777));
            let one: AlterConfigsResponse =
                fixture.call(version, &ask("a", &[("segment.bytes", "3000000")])).await;
            assert_eq!((one.responses[0].error_code, config().segment_bytes), (0, 3_000_000));
            assert_eq!(config().max_message_bytes, before.max_message_bytes);
        }
    }

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        for (name, setting, code) in [("a", ("no.such", "1"), 40), ("gone", ("segment.bytes", "2000000"), 3)]
        {
            let response: AlterConfigsResponse = fixture.call(2, &ask(name, &[setting])).await;
            assert_eq!(response.responses[0].error_code, code);
            assert!(response.responses[0].error_message.is_some());
        }
        let mut twice = ask("a", &[("segment.bytes", "2000000")]);
        twice.resources.push(twice.resources[0].clone());
        let response: AlterConfigsResponse = fixture.call(2, &twice).await;
        assert_eq!(response.responses.iter().map(|r| r.error_code).collect::<Vec<_>>(), [42, 42]);
    }
}
