//! Which names a new topic may have.

use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use kafka_protocol::error::ResponseError;

use super::reject;
use crate::ControllerError;

/// The maximum length of a topic name, in characters.
const NAME_LENGTH_MAX: usize = 249;

/// Checks a topic's name by Kafka's rules.
pub fn check_topic_name(name: &str) -> Result<(), ControllerError> {
    let why = if name.is_empty() {
        "the empty string is not allowed".to_string()
    } else if name == "." || name == ".." {
        format!("'{name}' is not allowed")
    } else if name.len() > NAME_LENGTH_MAX {
        format!("the length of '{name}' is longer than the max allowed length {NAME_LENGTH_MAX}")
    } else if !name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-')) {
        format!("'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'")
    } else {
        return Ok(());
    };
    Err(ControllerError::new(ResponseError::InvalidTopicException, format!("Topic name is invalid: {why}")))
}

/// Finds a topic whose name differs from this one only in '.' and '_', since both would have the same metric names.
fn collision<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a TopicImage> {
    let plain = |name: &str| name.replace('.', "_");
    let ambiguous = |name: &str| name.contains(['.', '_']);
    if !ambiguous(name) {
        return None;
    }
    let wanted = plain(name);
    let same = |t: &&std::sync::Arc<TopicImage>| t.name.len() == name.len() && plain(&t.name) == wanted;
    image.topics().find(same).map(|t| &**t)
}

/// The name may collide only with topics that existed `before` the request, not with others in the same request, as
/// in Kafka.
pub(crate) fn check_new_name(
    before: &MetadataImage,
    image: &MetadataImage,
    name: &str,
) -> Result<(), ControllerError> {
    check_topic_name(name)?;
    if image.topic(name).is_some() {
        return reject(ResponseError::TopicAlreadyExists, format!("Topic '{name}' already exists."));
    }
    if let Some(other) = collision(before, name) {
        let message = format!("Topic '{name}' collides with existing topic: {}", other.name);
        return reject(ResponseError::InvalidTopicException, message);
    }
    Ok(())
}
