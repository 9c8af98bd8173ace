//! The cluster's feature level, which decides what may be written to the metadata log and sent between brokers.
//!
//! A new version keeps the level that it finds, so that each broker can go back to the version before. An administrator raises
//! it, and it is never lowered.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::feature_level::{FEATURE_LEVEL, SAFE_DEFAULTS_LEVEL, SEVERAL_BROKERS_LEVEL};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;

use crate::ControllerError;
use crate::topics::growth::wanted_at_upgrade;

/// The level of brokers that do not say which one they support.
pub(crate) fn unreported_level() -> u16 {
    SEVERAL_BROKERS_LEVEL
}

/// Raises the level. `supported` returns the newest level of another broker, if that is running.
///
/// # Errors
/// If the level is lower than the current one, or if a registered broker is not known to support it.
pub fn raise_level(
    image: &MetadataImage,
    level: u16,
    supported: impl Fn(BrokerId) -> Option<u16>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let refuse = |why: String| Err(ControllerError::new(ResponseError::InvalidUpdateVersion, why));
    let current = image.feature_level();
    if level == current {
        return Ok(Vec::new());
    }
    if level < current {
        return refuse(format!("The cluster has feature level {current}, and a level cannot be lowered."));
    }

    for id in image.brokers().keys().copied() {
        let newest = if id == image.local().broker_id { Some(FEATURE_LEVEL) } else { supported(id) };
        match newest {
            Some(newest) if newest >= level => {}
            Some(newest) => {
                return refuse(format!("Broker {id} supports only up to level {newest}. Upgrade it first."));
            }
            None => {
                return refuse(format!(
                    "Broker {id} sends no heartbeats, so its version is unknown. Start it, or unregister it."
                ));
            }
        }
    }
    Ok(level_records(image, level))
}

/// The records that raise the level.
pub(crate) fn level_records(image: &MetadataImage, level: u16) -> Vec<MetadataRecord> {
    let mut records = vec![MetadataRecord::FeatureLevel { level }];
    if image.feature_level() < SAFE_DEFAULTS_LEVEL && level >= SAFE_DEFAULTS_LEVEL {
        records.extend(wanted_at_upgrade(image));
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{apply, founded_at};
    use crate::{Heartbeat, require_level};

    #[test]
    fn a_level_needs_all_brokers_and_is_never_lowered() {
        let image = founded_at(2, &[(1, None), (2, None)]);
        for (level, supported, words) in [
            (3, Some(2), "Broker 2 supports only up to level 2"),
            (3, None, "Broker 2 sends no heartbeats"),
            (FEATURE_LEVEL + 1, Some(99), "Broker 1 supports only"),
            (1, Some(3), "cannot be lowered"),
        ] {
            let e = raise_level(&image, level, |_| supported).unwrap_err();
            assert!(e.message.contains(words), "{e}");
        }
        assert_eq!(raise_level(&image, 2, |_| None), Ok(Vec::new()));
        assert!(require_level(&image, 3, "It").unwrap_err().message.contains("chronik cluster upgrade"));
        let raised = apply(&image, &raise_level(&image, 3, |_| Some(3)).unwrap());
        assert_eq!(require_level(&raised, 3, "It"), Ok(()));
    }

    #[test]
    fn heartbeats_of_level_2_are_understood() {
        let json = r#"{"broker_id":2,"broker_epoch":7,"metadata_offset":9,"phase":"Serving"}"#;
        assert_eq!(serde_json::from_str::<Heartbeat>(json).unwrap().feature_level, 2);
    }
}
