//! DeleteTopics (20): deletes topics by name or id (KIP-516).

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{TopicId, Uuid};
use chronik_logic_controller::{ControllerError, DeletedTopic, TopicRef, delete_topics_within};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};

use crate::api::access::{Access, Operation, Resource};
use crate::api::quota::Mutations;
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api =
    Api { key: ApiKey::DeleteTopics, min: 1, max: 6, serve: crate::api::Serve::Controller(serve) };

/// From this version on, clients know THROTTLING_QUOTA_EXCEEDED.
const STRICT_FROM: i16 = 5;
/// From this version on, results have an error message.
const MESSAGES_FROM: i16 = 5;
/// From this version on, topics can be deleted by id.
const TOPIC_IDS_FROM: i16 = 6;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DeleteTopicsRequest>()?;
    let broker = request.broker.clone();
    let version = request.head.version;
    let mutations = Mutations::of(&request, STRICT_FROM);
    let quota = mutations.clone();

    request.later(async move {
        let timeout_ms = body.timeout_ms;
        let (mut wanted, mut results) = parse(body, version);
        // The right on the cluster covers all topics.
        if !access.allows(Operation::Delete, Resource::Cluster) {
            let refused = take_refused(&access, &broker.metadata.image(), &mut wanted);
            results.extend(refused.into_iter().map(|topic| result(topic, version)));
        }

        let decided = broker.change_each(timeout_ms, wanted.clone(), move |image, topics| {
            delete_topics_within(image, topics, &|partitions| quota.admit(partitions))
        });
        match decided.await {
            Ok(deleted) => results.extend(deleted.into_iter().map(|topic| result(topic, version))),
            Err(e) => results.extend(wanted.into_iter().map(|topic| failed(topic, &e))),
        }

        for result in &mut results {
            broker.metrics.error(API.key as i16, result.error_code);
            if version < MESSAGES_FROM {
                result.error_message = None;
            }
        }
        DeleteTopicsResponse::default()
            .with_throttle_time_ms(mutations.throttle_time_ms())
            .with_responses(results)
    })
}

/// Returns the requested topics, and the results for the entries that have both a name and an id, or neither.
fn parse(body: DeleteTopicsRequest, version: i16) -> (Vec<TopicRef>, Vec<DeletableTopicResult>) {
    if version < TOPIC_IDS_FROM {
        let wanted = body.topic_names.iter().map(|name| TopicRef::Name(name.to_string())).collect();
        return (wanted, Vec::new());
    }

    let mut wanted = Vec::new();
    let mut invalid = Vec::new();
    for topic in body.topics {
        match (topic.name, topic.topic_id) {
            (Some(name), id) if id.is_nil() => wanted.push(TopicRef::Name(name.to_string())),
            (None, id) if !id.is_nil() => wanted.push(TopicRef::Id(TopicId(id))),
            (name, id) => {
                let why = match name {
                    Some(_) => "You may not specify both topic name and topic id.",
                    None => "Neither topic name nor id were specified.",
                };
                invalid.push(rejected(name, id, ResponseError::InvalidRequest.code(), why));
            }
        }
    }
    (wanted, invalid)
}

/// Removes the topics that the client may not delete, and returns one result for each, even if it is listed twice.
fn take_refused(access: &Access, image: &MetadataImage, wanted: &mut Vec<TopicRef>) -> Vec<DeletedTopic> {
    let mut answered = BTreeSet::new();
    let mut results = Vec::new();
    wanted.retain(|topic| {
        let Some(refused) = refusal(access, image, topic) else { return true };
        if answered.insert(topic.clone()) {
            results.push(refused);
        }
        false
    });
    results
}

/// The result for a topic that the client may not delete. Only a client that may describe the topic learns its name, or
/// that it does not exist.
fn refusal(access: &Access, image: &MetadataImage, topic: &TopicRef) -> Option<DeletedTopic> {
    let checked = match topic {
        TopicRef::Name(name) => DeletedTopic {
            name: Some(name.clone()),
            id: None,
            result: authorize_by_name(access, image, name),
        },
        TopicRef::Id(id) => match image.topic_by_id(*id) {
            // Rejected here, because the controller's metadata may be newer and contain the topic.
            None => DeletedTopic {
                name: None,
                id: Some(*id),
                result: Err(unknown(ResponseError::UnknownTopicId)),
            },
            Some(found) => {
                let resource = Resource::Topic(&found.name);
                let name = access.allows(Operation::Describe, resource).then(|| found.name.to_string());
                DeletedTopic { name, id: Some(*id), result: access.require(Operation::Delete, resource) }
            }
        },
    };
    checked.result.is_err().then_some(checked)
}

fn authorize_by_name(access: &Access, image: &MetadataImage, name: &str) -> Result<(), ControllerError> {
    let resource = Resource::Topic(name);
    access.require(Operation::Describe, resource)?;
    if image.topic(name).is_none() && !access.allows(Operation::Delete, resource) {
        return Err(unknown(ResponseError::UnknownTopicOrPartition));
    }
    access.require(Operation::Delete, resource)
}

fn unknown(code: ResponseError) -> ControllerError {
    ControllerError::new(code, "The topic does not exist.")
}

/// The result for a topic if the metadata change has failed as a whole.
fn failed(topic: TopicRef, error: &ControllerError) -> DeletableTopicResult {
    let (name, id) = match topic {
        TopicRef::Name(name) => (Some(TopicName(text(name))), Uuid::nil()),
        TopicRef::Id(id) => (None, id.0),
    };
    rejected(name, id, error.code.code(), &error.message)
}

fn rejected(name: Option<TopicName>, id: Uuid, code: i16, why: &str) -> DeletableTopicResult {
    DeletableTopicResult::default()
        .with_name(name)
        .with_topic_id(id)
        .with_error_code(code)
        .with_error_message(Some(text(why)))
}

fn result(deleted: DeletedTopic, version: i16) -> DeletableTopicResult {
    let id = deleted.id.filter(|_| version >= TOPIC_IDS_FROM).map_or(Uuid::nil(), |id| id.0);
    let name = deleted.name.map(|name| TopicName(text(name)));
    match deleted.result {
        Ok(()) => DeletableTopicResult::default().with_name(name).with_topic_id(id).with_error_message(None),
        Err(e) => rejected(name, id, e.code.code(), &e.message),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::delete_topics_request::DeleteTopicState;

    use super::*;
    use crate::api::testing::Fixture;

    fn names(names: &[&str]) -> DeleteTopicsRequest {
        let names = names.iter().map(|n| TopicName(text(*n))).collect();
        DeleteTopicsRequest::default().with_topic_names(names).with_timeout_ms(10_000)
    }

    fn states(states: Vec<(Option<&str>, Uuid)>) -> DeleteTopicsRequest {
        let state = |(name, id): (Option<&str>, Uuid)| {
            DeleteTopicState::default().with_name(name.map(|n| TopicName(text(n)))).with_topic_id(id)
        };
        let states = states.into_iter().map(state).collect();
        DeleteTopicsRequest::default().with_topics(states).with_timeout_ms(10_000)
    }

    #[tokio::test]
    async fn topics_are_deleted_by_name_in_every_version() {
        let fixture = Fixture::new().await;
        for version in 1..=6 {
            fixture.create_topic("a", 1).await;
            let request = if version >= 6 { states(vec![(Some("a"), Uuid::nil())]) } else { names(&["a"]) };
            let response: DeleteTopicsResponse = fixture.call(version, &request).await;
            assert_eq!(response.responses[0].error_code, 0, "version {version}");
            assert!(fixture.broker.metadata.image().topic("a").is_none());
        }
    }

    #[tokio::test]
    async fn topics_are_deleted_by_id() {
        let fixture = Fixture::new().await;
        let id = fixture.create_topic("a", 1).await.0;
        let response: DeleteTopicsResponse = fixture.call(6, &states(vec![(None, id)])).await;
        let result = &response.responses[0];
        assert_eq!(
            (result.error_code, result.topic_id, result.name.as_deref().map(|n| &**n)),
            (0, id, Some("a"))
        );
        assert!(fixture.broker.metadata.image().topic("a").is_none());
    }

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = Fixture::new().await;
        let id = fixture.create_topic("a", 1).await.0;
        for (state, code) in [
            ((Some("gone"), Uuid::nil()), 3),
            ((None, Uuid::from_u128(9)), 100),
            ((Some("a"), id), 42),
            ((None, Uuid::nil()), 42),
        ] {
            let response: DeleteTopicsResponse = fixture.call(6, &states(vec![state])).await;
            assert_eq!(response.responses[0].error_code, code, "{state:?}");
            assert!(response.responses[0].error_message.is_some());
        }
        let response: DeleteTopicsResponse = fixture.call(4, &names(&["gone"])).await;
        assert_eq!(response.responses[0].error_code, 3);
        assert!(fixture.broker.metadata.image().topic("a").is_some());
    }
}
