//! UpdateFeatures (57): changes the levels of the cluster's features (KIP-584).
//!
//! Only `chronik.version` can be raised. Requests for Kafka's features are validated as in Kafka, and succeed only if they do
//! not change a level.

use std::cmp::Ordering;

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_quorum::controller::Controller;
use chronik_logic_controller::{ControllerError, FEATURE_NAME, raise_level};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse};

use super::alter_configs::CHANGE_MS;
use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, api_versions, text};

pub const API: Api =
    Api { key: ApiKey::UpdateFeatures, min: 0, max: 2, serve: crate::api::Serve::Controller(serve) };

/// Kafka's `FeatureUpdate.UpgradeType`: upgrade, safe downgrade, unsafe downgrade.
const UPGRADE: i8 = 1;
const UPGRADE_TYPES: std::ops::RangeInclusive<i8> = 1..=3;
/// From this version on, the response has no results for single features.
const WITHOUT_RESULTS_FROM: i16 = 2;

/// Applies all updates of the request, or none if one of them is rejected.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<UpdateFeaturesRequest>()?;
    if let Err(e) = access.require(Operation::Alter, Resource::Cluster) {
        let (code, message) = request.broker.error_fields(API.key, Err(e));
        return request
            .reply(&UpdateFeaturesResponse::default().with_error_code(code).with_error_message(message));
    }

    let version = request.head.version;
    // Version 0 has a field that allows downgrades, but Kafka ignores it.
    let mut updates = body.feature_updates;
    if version == 0 {
        for update in &mut updates {
            update.upgrade_type = UPGRADE;
        }
    }

    let broker = request.broker.clone();
    request.later(async move {
        let wanted = updates.clone();
        let controller = broker.controller.clone();
        // The closure returns the metadata records to commit, and the result for the client. A request that fails or only
        // validates commits no records.
        let decided =
            broker.change(CHANGE_MS, move |image| match decide(image, &wanted, controller.as_deref()) {
                Ok(records) if !body.validate_only => (records, Ok(())),
                checked => (Vec::new(), checked.map(drop)),
            });

        let mut response = UpdateFeaturesResponse::default();
        if let Err(e) = decided.await.flatten() {
            (response.error_code, response.error_message) = broker.error_fields(API.key, Err(e));
        } else if version < WITHOUT_RESULTS_FROM {
            let result = |update: FeatureUpdateKey| {
                UpdatableFeatureResult::default()
                    .with_feature(update.feature)
                    .with_error_message(Some(text("NONE")))
            };
            response.results = updates.into_iter().map(result).collect();
        }
        response
    })
}

fn decide(
    image: &MetadataImage,
    updates: &[FeatureUpdateKey],
    controller: Option<&Controller>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let mut records = Vec::new();
    for update in updates {
        let level = update.max_version_level;
        let feature = update.feature.as_str();
        let rejected = |why: String| {
            let why = format!(
                "The update failed for all features since the following feature had an error: \
                 Invalid update version {level} for feature {feature}. {why}"
            );
            ControllerError::new(ResponseError::InvalidUpdateVersion, why)
        };
        check(image, update).map_err(|e| rejected(e.to_string()))?;
        if feature == FEATURE_NAME {
            let raised = raise_level(image, level.unsigned_abs(), |id| controller?.feature_level(image, id));
            records = raised.map_err(|e| rejected(e.message))?;
        }
    }
    Ok(records)
}

/// Why the level of a feature cannot be changed. The texts are Kafka's, except that of `FixedLevel`.
#[derive(Debug, thiserror::Error)]
enum InvalidUpdate {
    #[error("The controller does not support the given upgrade type.")]
    UnknownUpgradeType,
    #[error("A feature version cannot be less than 0.")]
    NegativeLevel,
    #[error("Feature {0} not found.")]
    NotFound(String),
    #[error("Local controller {0} does not support this feature.")]
    UnsupportedFeature(BrokerId),
    #[error("Local controller {broker_id} only supports versions {min}-{max}")]
    UnsupportedLevel { broker_id: BrokerId, min: i16, max: i16 },
    #[error(
        "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade."
    )]
    DowngradeAsUpgrade,
    #[error("Can't downgrade to a newer version.")]
    UpgradeAsDowngrade,
    #[error("This version of Chronik runs at level {0} only.")]
    FixedLevel(i16),
}

/// Validates one change against the features that ApiVersions advertises.
fn check(image: &MetadataImage, update: &FeatureUpdateKey) -> Result<(), InvalidUpdate> {
    let known = api_versions::with_features(
        ApiVersionsResponse::default(),
        api_versions::LEVEL_0_FROM,
        image.feature_level(),
    );
    let broker_id = image.local().broker_id;
    let level = update.max_version_level;

    if !UPGRADE_TYPES.contains(&update.upgrade_type) {
        return Err(InvalidUpdate::UnknownUpgradeType);
    }
    if level < 0 {
        return Err(InvalidUpdate::NegativeLevel);
    }

    let Some(supported) = known.supported_features.iter().find(|f| f.name == update.feature) else {
        return Err(match level {
            0 => InvalidUpdate::NotFound(update.feature.to_string()),
            _ => InvalidUpdate::UnsupportedFeature(broker_id),
        });
    };
    let min = supported.min_version;
    let max = supported.max_version;
    if !(min..=max).contains(&level) {
        return Err(InvalidUpdate::UnsupportedLevel { broker_id, min, max });
    }

    let finalized = known.finalized_features.iter().find(|f| f.name == update.feature);
    let current = finalized.map_or(0, |f| f.max_version_level);
    match (level.cmp(&current), update.upgrade_type) {
        (Ordering::Equal, _) => Ok(()),
        (Ordering::Less, UPGRADE) => Err(InvalidUpdate::DowngradeAsUpgrade),
        (Ordering::Greater, kind) if kind != UPGRADE => Err(InvalidUpdate::UpgradeAsDowngrade),
        // `raise_level` decides on this one.
        _ if update.feature.as_str() == FEATURE_NAME => Ok(()),
        _ => Err(InvalidUpdate::FixedLevel(current)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::testing::Fixture;

    fn ask(feature: &str, level: i16, upgrade_type: i8) -> UpdateFeaturesRequest {
        let update = FeatureUpdateKey::default()
            .with_feature(text(feature))
            .with_max_version_level(level)
            .with_upgrade_type(upgrade_type);
        UpdateFeaturesRequest::default().with_feature_updates(vec![update])
    }

    #[tokio::test]
    async fn the_current_level_is_accepted_in_every_version() {
        let fixture = Fixture::new().await;
        let response = fixture.call(2, &ask("eligible.leader.replicas.version", 1, 1)).await;
        assert_eq!(response.error_code, 0);
        for version in 0..=2 {
            let response: UpdateFeaturesResponse =
                fixture.call(version, &ask("transaction.version", 2, 1)).await;
            let results: Vec<i16> = response.results.iter().map(|r| r.error_code).collect();
            assert_eq!((response.error_code, results), (0, if version < 2 { vec![0] } else { vec![] }));
        }
    }

    #[tokio::test]
    async fn errors_are_those_of_kafka() {
        let fixture = Fixture::new().await;
        for (feature, level, upgrade_type, message) in [
            ("transaction.version", 2, 0, "does not support the given upgrade type"),
            ("transaction.version", -1, 1, "cannot be less than 0"),
            ("transaction.version", 3, 1, "Local controller 1 only supports versions 0-2"),
            ("transaction.version", 1, 1, "Can't downgrade the version of this feature without"),
            ("transaction.version", 1, 2, "runs at level 2 only"),
            ("metadata.version", 34, 1, "Local controller 1 only supports versions 7-33"),
            ("metadata.version", 29, 2, "runs at level 33 only"),
            ("streams.version", 2, 1, "Local controller 1 only supports versions 0-1"),
            ("foo", 1, 1, "Local controller 1 does not support this feature."),
            ("chronik.version", 14, 2, "a level cannot be lowered"),
            ("chronik.version", 99, 1, "only supports versions 14-"),
            ("foo", 0, 3, "not found"),
        ] {
            let response: UpdateFeaturesResponse = fixture.call(2, &ask(feature, level, upgrade_type)).await;
            let why = response.error_message.unwrap_or_default();
            assert_eq!(response.error_code, 95, "{feature} {level}: {why}");
            let prefix = format!("had an error: Invalid update version {level} for feature {feature}. ");
            assert!(why.contains(&prefix) && why.contains(message), "{why}");
        }
    }
}
