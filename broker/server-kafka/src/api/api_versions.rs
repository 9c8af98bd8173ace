//! ApiVersions (18): returns the served APIs from the table, and the finalized features (KIP-584). Also
//! receives the client's name and version (KIP-511).

use chronik_logic_controller::FEATURE_NAME;
use chronik_logic_data::feature_level::{FEATURE_LEVEL, FLOOR_LEVEL};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;

use super::{Api, ApiKey, Close, Reply, Request, TABLE, text};

pub const API: Api = Api { key: ApiKey::ApiVersions, min: 0, max: 5, serve: super::Serve::Call(serve) };

/// The levels of Kafka's features are fixed for each version of Chronik.
struct Feature {
    name: &'static str,
    /// The lowest level that Kafka supports.
    min_level: i16,
    level: i16,
}

/// Tools read this as the version of the cluster: Kafka 4.4 (`4.4-IV2`). In Kafka, it is also the format of the
/// metadata, for which Chronik has its own feature level.
const METADATA_VERSION: Feature = Feature { name: "metadata.version", min_level: 7, level: 33 };
/// Level 1 enables the consumer protocol (KIP-848). As in Kafka, `group.coordinator.rebalance.protocols` does
/// not change it.
const GROUP_VERSION: Feature = Feature { name: "group.version", min_level: 0, level: 1 };
/// Level 2 gives each transaction its own epoch, if the client supports it (KIP-890). Clients that do not
/// know features use the older protocol.
const TRANSACTION_VERSION: Feature = Feature { name: "transaction.version", min_level: 0, level: 2 };
/// Level 1 keeps replicas eligible to lead after they have left the ISR (KIP-966).
const ELR_VERSION: Feature = Feature { name: "eligible.leader.replicas.version", min_level: 0, level: 1 };
/// Level 1 enables share groups (KIP-932), level 2 their dead-letter topics (KIP-1191).
const SHARE_VERSION: Feature = Feature { name: "share.version", min_level: 0, level: 2 };
/// Level 1 enables streams groups (KIP-1071).
const STREAMS_VERSION: Feature = Feature { name: "streams.version", min_level: 0, level: 1 };
/// Clients below this version cannot decode a minimum level of 0. Their responses contain these features only
/// as finalized ones.
pub(super) const LEVEL_0_FROM: i16 = 4;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let query: ApiVersionsRequest = request.decode()?;
    let response = match check(&request, query) {
        Ok(()) => {
            let level = request.broker.metadata.image().feature_level();
            let response = ApiVersionsResponse::default().with_api_keys(TABLE.iter().map(row).collect());
            with_features(response, request.head.version, level)
        }
        Err(e) => {
            request.broker.metrics.error(ApiKey::ApiVersions as i16, e.code());
            ApiVersionsResponse::default().with_error_code(e.code())
        }
    };
    request.reply(&response)
}

/// Checks that the client has reached the broker that it expects, and stores the client's name and version.
fn check(request: &Request, query: ApiVersionsRequest) -> Result<(), ResponseError> {
    if request.head.version < 3 {
        return Ok(());
    }

    let name = query.client_software_name;
    let version = query.client_software_version;
    // From version 5 on, the request may name the broker that the client means to reach (KIP-1242).
    let node_id = Some(query.node_id).filter(|id| *id != -1);
    if !is_software(&name) || !is_software(&version) || query.cluster_id.is_some() != node_id.is_some() {
        return Err(ResponseError::InvalidRequest);
    }

    let broker = &request.broker;
    // On Kubernetes, a broker's address may soon be reused by another broker.
    let is_another = |(cluster, node): (StrBytes, i32)| {
        *cluster != *broker.metadata.image().cluster_id() || node != broker.config.broker_id.0
    };
    if query.cluster_id.zip(node_id).is_some_and(is_another) {
        return Err(ResponseError::RebootstrapRequired);
    }

    // Only the first name and version of a connection are kept.
    let _ = request.conn.software.set((name, version));
    Ok(())
}

/// The response to an unsupported version of ApiVersions: version 0, with the supported versions, so that the
/// client can retry.
pub(super) fn unsupported(request: &Request) -> Result<Reply, Close> {
    let response = ApiVersionsResponse::default()
        .with_error_code(ResponseError::UnsupportedVersion.code())
        .with_api_keys(vec![row(&API)]);
    request.head.frame_of_version(&response, 0).map(Reply::Now).map_err(|e| Close(e.to_string()))
}

/// Adds the features. Older versions of the response omit them.
pub(super) fn with_features(
    response: ApiVersionsResponse,
    version: i16,
    feature_level: u16,
) -> ApiVersionsResponse {
    let supported =
        features(FEATURE_LEVEL).filter(|feature| feature.min_level > 0 || version >= LEVEL_0_FROM);
    let supported = supported.map(|Feature { name, min_level, level }| {
        SupportedFeatureKey::default()
            .with_name(text(name))
            .with_min_version(min_level)
            .with_max_version(level)
    });
    let finalized = features(feature_level).map(|Feature { name, level, .. }| {
        FinalizedFeatureKey::default()
            .with_name(text(name))
            .with_min_version_level(level)
            .with_max_version_level(level)
    });

    response
        .with_supported_features(supported.collect())
        .with_finalized_features_epoch(feature_level.into())
        .with_finalized_features(finalized.collect())
}

/// The features of a cluster at this feature level of Chronik.
fn features(feature_level: u16) -> impl Iterator<Item = Feature> {
    let own = Feature {
        name: FEATURE_NAME,
        min_level: FLOOR_LEVEL.cast_signed(),
        level: feature_level.cast_signed(),
    };
    [METADATA_VERSION, GROUP_VERSION, TRANSACTION_VERSION, ELR_VERSION, own, SHARE_VERSION, STREAMS_VERSION]
        .into_iter()
}

fn row(api: &Api) -> ApiVersion {
    ApiVersion::default().with_api_key(api.key as i16).with_min_version(api.min).with_max_version(api.max)
}

/// Kafka's rule for a client's name and version: `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?`.
fn is_software(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    edge(text.chars().next()) && edge(text.chars().last()) && text.chars().all(inner)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiVersionsRequest;

    use super::*;
    use crate::api::testing::Fixture;

    fn client(name: &'static str, version: &'static str) -> ApiVersionsRequest {
        ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str(name))
            .with_client_software_version(StrBytes::from_static_str(version))
    }

    #[tokio::test]
    async fn the_table_is_advertised_in_every_version() {
        let fixture = Fixture::new().await;
        for version in 0..=4 {
            let request = if version >= 3 { client("apache-kafka-java", "4.3.1") } else { client("", "") };
            let response: ApiVersionsResponse = fixture.call(version, &request).await;
            assert_eq!((response.error_code, response.api_keys.len()), (0, TABLE.len()));
            for (entry, api) in response.api_keys.iter().zip(TABLE) {
                assert_eq!(
                    (entry.api_key, entry.min_version, entry.max_version),
                    (api.key as i16, api.min, api.max)
                );
            }
        }
        assert_eq!(&*fixture.conn.software.get().unwrap().0, "apache-kafka-java");
    }

    #[tokio::test]
    async fn features_have_their_levels() {
        let fixture = Fixture::new().await;
        for version in [3, 4] {
            let response: ApiVersionsResponse = fixture.call(version, &client("java", "4.3.1")).await;
            let supported = response.supported_features.iter();
            let supported: Vec<_> =
                supported.map(|f| (f.name.as_str(), f.min_version, f.max_version)).collect();
            let all = [
                ("metadata.version", 7, 33),
                ("group.version", 0, 1),
                ("transaction.version", 0, 2),
                ("eligible.leader.replicas.version", 0, 1),
                ("chronik.version", 14, 15),
                ("share.version", 0, 2),
                ("streams.version", 0, 1),
            ];
            assert_eq!(supported, if version >= LEVEL_0_FROM { all.to_vec() } else { vec![all[0], all[4]] });
            let finalized = response.finalized_features.iter();
            let finalized: Vec<_> =
                finalized.map(|f| (f.name.as_str(), f.min_version_level, f.max_version_level)).collect();
            let levels = [
                ("metadata.version", 33, 33),
                ("group.version", 1, 1),
                ("transaction.version", 2, 2),
                ("eligible.leader.replicas.version", 1, 1),
                ("chronik.version", 15, 15),
                ("share.version", 2, 2),
                ("streams.version", 1, 1),
            ];
            assert_eq!(finalized, levels);
            assert_eq!(response.finalized_features_epoch, 15);
        }
    }

    #[tokio::test]
    async fn an_unsupported_version_gets_version_0_and_error_35() {
        let fixture = Fixture::new().await;
        let frame =
            fixture.call_raw(ApiKey::ApiVersions as i16, 99, bytes::Bytes::from_static(b"\xff\xff")).await;
        // Size, correlation id, error, one key: 18 from 0 to 5.
        let expected = [0, 0, 0, 16, 0, 0, 0, 7, 0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5];
        assert_eq!(frame.unwrap(), expected);
    }

    #[tokio::test]
    async fn invalid_client_names_are_rejected() {
        let fixture = Fixture::new().await;
        for (name, version) in [("", "1"), ("a b", "1"), ("-a", "1"), ("a", "1."), ("a", "")] {
            let response: ApiVersionsResponse = fixture.call(3, &client(name, version)).await;
            assert_eq!((response.error_code, response.api_keys.len()), (42, 0), "{name:?} {version:?}");
        }
        assert!(fixture.conn.software.get().is_none());
    }
}
