//! Checks that the cluster has the feature level that an action needs.

use chronik_logic_data::controller_error::ControllerError;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;

/// The level's name among Kafka's features (KIP-584).
pub const FEATURE_NAME: &str = "chronik.version";

/// Checks that the cluster has at least `level`. `action` is the start of the error message.
///
/// # Errors
/// UNSUPPORTED_VERSION, with a message that says how to raise the level.
pub fn require_level(image: &MetadataImage, level: u16, action: &str) -> Result<(), ControllerError> {
    let current = image.feature_level();
    if current >= level {
        return Ok(());
    }
    let why = format!(
        "{action} needs feature level {level}, but the cluster has level {current}. Run `chronik cluster upgrade` \
         when all brokers have the new version."
    );
    Err(ControllerError::new(ResponseError::UnsupportedVersion, why))
}
