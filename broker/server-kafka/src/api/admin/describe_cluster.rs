//! DescribeCluster (60): returns the brokers and the controller, and to Chronik's tools also this broker's condition and the number of voters.

use chronik_logic_controller::ControllerError;
use chronik_logic_data::fence_report::{FENCES_TAG, FenceReport};
use chronik_logic_data::health::{CONDITION_TAG, ConditionReport, VOTERS_TAG};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{BrokerId, DescribeClusterRequest, DescribeClusterResponse};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api =
    Api { key: ApiKey::DescribeCluster, min: 0, max: 2, serve: crate::api::Serve::Call(serve) };

/// `EndpointType` of KIP-919.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;
/// From this version on, clients can ask for fenced brokers, too (KIP-1073).
const FENCED_FROM: i16 = 2;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeClusterRequest>()?;
    let version = request.head.version;
    let image = request.broker.metadata.image();
    let mut response = DescribeClusterResponse::default().with_error_message(None);
    if version > 0
        && let Err(e) = check_endpoint_type(body.endpoint_type)
    {
        let (code, message) = request.broker.error_fields(API.key, Err(e));
        return request.reply(&response.with_error_code(code).with_error_message(message));
    }

    let with_fenced = version >= FENCED_FROM && body.include_fenced_brokers;
    response.brokers = brokers(&image, &request.conn.listener, with_fenced);

    // A controller is named only if the client finds its address in the response.
    let controller = request.broker.metadata.leader().map_or(-1, |id| id.0);
    let is_listed = response.brokers.iter().any(|broker| broker.broker_id.0 == controller);
    response.controller_id = BrokerId(if is_listed { controller } else { -1 });

    response.cluster_id = text(image.cluster_id());
    if body.include_cluster_authorized_operations {
        response.cluster_authorized_operations = access.operations(Resource::Cluster);
    }

    if body.unknown_tagged_fields.contains_key(&CONDITION_TAG)
        && access.allows(Operation::Describe, Resource::Cluster)
    {
        let broker = &request.broker;
        let report = ConditionReport { broker: broker.config.broker_id.0, condition: broker.condition() };
        response.unknown_tagged_fields.insert(CONDITION_TAG, report.encode().into());
    }
    if body.unknown_tagged_fields.contains_key(&FENCES_TAG)
        && access.allows(Operation::Describe, Resource::Cluster)
    {
        let mut reports = request.broker.logs.fence_reports();
        reports.retain(|report| access.allows(Operation::Describe, Resource::Topic(&report.topic)));
        response.unknown_tagged_fields.insert(FENCES_TAG, FenceReport::encode_all(&reports).into());
    }
    if body.unknown_tagged_fields.contains_key(&VOTERS_TAG)
        && access.allows(Operation::Describe, Resource::Cluster)
    {
        let broker = request.broker.clone();
        return request.later(async move {
            let voters = broker.metadata.quorum().await.size(&broker.metadata.image());
            response.with_unknown_tagged_field(VOTERS_TAG, voters.encode().into())
        });
    }
    request.reply(&response)
}

fn check_endpoint_type(endpoint_type: i8) -> Result<(), ControllerError> {
    match endpoint_type {
        BROKERS => Ok(()),
        CONTROLLERS => Err(ControllerError::new(
            ResponseError::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER",
        )),
        other => Err(ControllerError::new(
            ResponseError::UnsupportedEndpointType,
            format!("Unsupported endpoint type {other}"),
        )),
    }
}

/// The brokers that have this listener, with their addresses on it.
fn brokers(image: &MetadataImage, listener: &str, with_fenced: bool) -> Vec<DescribeClusterBroker> {
    let shown = image.brokers().values().filter(|broker| with_fenced || !broker.fenced);
    let described = shown.filter_map(|broker| {
        let address = broker.listener(listener)?;
        let described = DescribeClusterBroker::default()
            .with_broker_id(BrokerId(broker.broker_id.0))
            .with_host(text(address.host.as_str()))
            .with_port(i32::from(address.port))
            .with_rack(broker.rack.as_deref().map(text))
            .with_is_fenced(broker.fenced);
        Some(described)
    });
    described.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::testing::{CLUSTER_OPERATIONS, Fixture};

    #[tokio::test]
    async fn the_cluster_in_every_version() {
        let fixture = Fixture::new().await;
        for version in 0..=2 {
            let response: DescribeClusterResponse =
                fixture.call(version, &DescribeClusterRequest::default()).await;
            assert_eq!((response.error_code, &*response.cluster_id), (0, "test-cluster"));
            assert_eq!(response.error_message, None);
            assert_eq!((response.controller_id.0, response.brokers.len()), (1, 1));
            assert_eq!((&*response.brokers[0].host, response.brokers[0].port), ("127.0.0.1", 9092));
            assert_eq!(response.cluster_authorized_operations, i32::MIN);
        }
        let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let response: DescribeClusterResponse = fixture.call(0, &request).await;
        assert_eq!(response.cluster_authorized_operations, CLUSTER_OPERATIONS);
    }

    #[tokio::test]
    async fn only_endpoints_of_brokers_are_supported() {
        let fixture = Fixture::new().await;
        for (endpoint, error) in
            [(2, ResponseError::MismatchedEndpointType), (3, ResponseError::UnsupportedEndpointType)]
        {
            let request = DescribeClusterRequest::default().with_endpoint_type(endpoint);
            let response: DescribeClusterResponse = fixture.call(1, &request).await;
            assert_eq!(response.error_code, error.code());
        }
    }

    #[tokio::test]
    async fn fenced_brokers_are_included_on_request() {
        let fixture = Fixture::new().await;
        fixture.register_broker(2, true).await;
        let plain: DescribeClusterResponse = fixture.call(2, &DescribeClusterRequest::default()).await;
        assert_eq!(plain.brokers.len(), 1);
        let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
        let all: DescribeClusterResponse = fixture.call(2, &request).await;
        assert_eq!(all.brokers.iter().map(|b| b.is_fenced).collect::<Vec<_>>(), [false, true]);
    }
}
