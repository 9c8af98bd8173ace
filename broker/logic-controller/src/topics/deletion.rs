//! Deletes topics (DeleteTopics), unless they are protected.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::config::{DELETION_PROTECTION, TopicValues};
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord, TopicImage};
use kafka_protocol::error::ResponseError;

use super::{Admit, duplicate, reject, repeated};
use crate::ControllerError;

/// A topic to be deleted, by name or by id (KIP-516).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicRef {
    Name(String),
    Id(TopicId),
}

/// The result for one [`TopicRef`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedTopic {
    pub name: Option<String>,
    pub id: Option<TopicId>,
    pub result: Result<(), ControllerError>,
}

/// Deletes topics. Duplicates in the request are rejected with a single result; so is a name whose id is also in the
/// request.
pub fn delete_topics(image: &MetadataImage, topics: &[TopicRef]) -> (Vec<MetadataRecord>, Vec<DeletedTopic>) {
    delete_topics_within(image, topics, &|_| Ok(()))
}

/// Like [`delete_topics`], within the client's quota: `admit` gets the number of partitions of each topic that could be
/// deleted, and its error keeps that topic. Returns the records, and one answer for each distinct name or id.
pub fn delete_topics_within(
    image: &MetadataImage,
    topics: &[TopicRef],
    admit: Admit<'_>,
) -> (Vec<MetadataRecord>, Vec<DeletedTopic>) {
    let repeated = repeated(topics.iter());
    let requested = BTreeSet::from_iter(topics);
    let mut answered = BTreeSet::new();
    let mut records = Vec::new();

    let mut answers = Vec::new();
    for topic in topics.iter().filter(|topic| answered.insert(*topic)) {
        // The answer has the name or the id from the request, and both once the topic is identified.
        let (found, mut name, mut id) = match topic {
            TopicRef::Name(name) => (image.topic(name), Some(name.clone()), None),
            TopicRef::Id(id) => (image.topic_by_id(*id), None, Some(*id)),
        };

        let invalid = |why: &str| reject(ResponseError::InvalidRequest, why);
        let result = match (found, topic) {
            (_, TopicRef::Name(_)) if repeated.contains(topic) => duplicate(),
            (_, TopicRef::Id(_)) if repeated.contains(topic) => invalid("Duplicate topic id."),
            (Some(found), TopicRef::Name(_)) if requested.contains(&TopicRef::Id(found.id)) => {
                id = Some(found.id);
                invalid("The provided topic name maps to an ID that was already supplied.")
            }
            (Some(found), _) => {
                name = Some(found.name.to_string());
                id = Some(found.id);
                let allowed = check_unprotected(image, found).and_then(|()| admit(found.partitions.len()));
                if allowed.is_ok() {
                    records.push(MetadataRecord::RemoveTopic { topic_id: found.id });
                }
                allowed
            }
            (None, TopicRef::Name(_)) => reject(
                ResponseError::UnknownTopicOrPartition,
                "This server does not host this topic-partition.",
            ),
            (None, TopicRef::Id(_)) => {
                reject(ResponseError::UnknownTopicId, "This server does not host this topic ID.")
            }
        };
        answers.push(DeletedTopic { name, id, result });
    }
    (records, answers)
}

fn check_unprotected(image: &MetadataImage, topic: &TopicImage) -> Result<(), ControllerError> {
    let own = image.config(&ConfigResource::Topic(topic.name.to_string()));
    // Internal topics are protected unless their own setting says otherwise.
    if let Some(contents) = super::internal::contents_of(&topic.name)
        && own.is_none_or(|own| !own.contains_key(DELETION_PROTECTION))
    {
        let why = format!(
            "Deleting this topic would delete {contents}. To do that, first set {DELETION_PROTECTION}=false on it."
        );
        return Err(ControllerError::new(ResponseError::PolicyViolation, why));
    }

    let is_protected: bool = TopicValues { image, own }.get(DELETION_PROTECTION);
    if !is_protected {
        return Ok(());
    }
    let why = format!(
        "The topic is protected against deletion. To delete it, first set {DELETION_PROTECTION}=false on it."
    );
    Err(ControllerError::new(ResponseError::PolicyViolation, why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{apply, cluster, topic, with_topics};
    use crate::{Intent, NewTopic};

    #[test]
    fn topics_are_deleted_by_name_and_by_id() {
        let image = with_topics(&cluster(&[(1, None)]), &[topic("t", 1), topic("u", 1)]);
        let id = image.topic("u").unwrap().id;
        let unknown = TopicId(chronik_base_protocol::ids::Uuid::from_u128(5));
        let name = |n: &str| TopicRef::Name(n.to_string());
        let request = [name("t"), name("none"), TopicRef::Id(id), TopicRef::Id(unknown), name("u")];
        let (records, answers) = delete_topics(&image, &request);
        let codes: Vec<_> = answers.iter().map(|a| a.result.as_ref().err().map(|e| e.code)).collect();
        use ResponseError::*;
        let expected =
            [None, Some(UnknownTopicOrPartition), None, Some(UnknownTopicId), Some(InvalidRequest)];
        assert_eq!(codes, expected);
        assert_eq!(answers[2].name.as_deref(), Some("u"));
        assert_eq!(apply(&image, &records).topic_count(), 0);

        let twice = [name("t"), TopicRef::Id(id), name("none"), name("t"), TopicRef::Id(id), name("none")];
        let (records, answers) = delete_topics(&image, &twice);
        let refused = |a: &DeletedTopic| a.result.as_ref().is_err_and(|e| e.code == InvalidRequest);
        assert!(records.is_empty() && answers.len() == 3 && answers.iter().all(refused), "{answers:?}");
    }

    #[test]
    fn a_protected_topic_is_deleted_only_after_its_protection_has_ended() {
        use crate::alter_configs;
        let setting = |value: &str| vec![(DELETION_PROTECTION.to_string(), Some(value.to_string()))];
        let replaced = |image: &MetadataImage, configs| {
            alter_configs(image, &[(ConfigResource::Topic("t".into()), configs)], Intent::Apply)
        };
        let protected = [NewTopic { configs: setting("True"), ..topic("t", 1) }];
        let image = with_topics(&cluster(&[(1, None)]), &protected);
        // AlterConfigs resets all other settings that it does not name.
        let image = apply(&image, &replaced(&image, Vec::new()).0);
        let id = TopicRef::Id(image.topic("t").unwrap().id);
        for request in [TopicRef::Name("t".into()), id.clone()] {
            let (records, mut answers) = delete_topics(&image, &[request]);
            let why = answers.remove(0).result.unwrap_err();
            assert!(records.is_empty() && why.message.contains("chronik.deletion.protection=false"));
            assert_eq!(why.code, ResponseError::PolicyViolation);
        }
        let image = apply(&image, &replaced(&image, setting("false")).0);
        assert_eq!(apply(&image, &delete_topics(&image, &[id]).0).topic_count(), 0);
    }
}
