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
///
/// The topics are sorted by name, so this tries both characters at each such place, as long as some topic begins like that.
fn collision<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a TopicImage> {
    let mut parts = name.split(['.', '_']);
    let mut beginnings = vec![parts.next()?.to_string()];
    for part in parts {
        let longer = beginnings
            .iter()
            .flat_map(|begun| ['.', '_'].map(|separator| format!("{begun}{separator}{part}")));
        let is_used =
            |begun: &String| image.topics_from(begun).next().is_some_and(|next| next.name.starts_with(begun));
        beginnings = longer.filter(is_used).collect();
    }
    beginnings.iter().find_map(|other| Some(&**image.topic(other)?))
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{apply, brokers, ids, topic};
    use crate::{Intent, create_topics};

    proptest! {
        #[test]
        fn the_search_finds_a_collision_if_there_is_one(
            existing in prop::collection::btree_set("a[ab._]{0,4}", 0..30),
            name in "a[ab._]{0,4}",
        ) {
            let topics: Vec<_> = existing.iter().map(|name| topic(name, 1)).collect();
            let image = apply(&brokers(1), &create_topics(&brokers(1), &topics, Intent::Apply, &mut ids(1)).0);
            let expected = existing.iter().find(|other| other.replace('.', "_") == name.replace('.', "_"));
            prop_assert_eq!(collision(&image, &name).map(|found| &*found.name), expected.map(String::as_str));
        }
    }
}
