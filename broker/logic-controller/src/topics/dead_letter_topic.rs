//! Which topics may take the dead letters of share groups (KIP-1191).

use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, TopicImage};

use crate::NewTopic;

/// The topic setting that allows dead letters.
const ENABLE: &str = "errors.deadletterqueue.group.enable";

/// Checks the name of a dead-letter topic.
///
/// # Errors
/// Why no dead-letter topic may have this name.
pub fn check_name(image: &MetadataImage, name: &str) -> Result<(), String> {
    let prefix = settings::ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX.get(image);
    if !name.starts_with(prefix) {
        return Err(format!(
            "its name must begin with {prefix:?} (errors.deadletterqueue.topic.name.prefix)"
        ));
    }
    Ok(())
}

/// The dead-letter topic of this name; `None` if it is to be created.
///
/// # Errors
/// Why it cannot be used.
pub fn topic<'a>(image: &'a MetadataImage, name: &str) -> Result<Option<&'a TopicImage>, String> {
    check_name(image, name)?;
    let Some(topic) = image.topic(name) else {
        let may_create = settings::ERRORS_DEADLETTERQUEUE_AUTO_CREATE_TOPICS_ENABLE.get(image);
        return if may_create {
            Ok(None)
        } else {
            Err(format!("it does not exist; create it with {ENABLE}=true"))
        };
    };
    let settings = image.config(&ConfigResource::Topic(name.to_owned()));
    if topic.is_internal || settings.and_then(|own| own.get(ENABLE)).is_none_or(|value| value != "true") {
        return Err(format!("it needs the setting {ENABLE}=true"));
    }
    topic.active_link().map_or(Ok(Some(topic)), |linked| Err(linked.refusal()))
}

/// The definition of a dead-letter topic that is created automatically.
pub fn new_topic(name: &str) -> NewTopic {
    let configs = vec![(ENABLE.to_owned(), Some("true".to_owned()))];
    NewTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        configs,
        ..NewTopic::default()
    }
}
