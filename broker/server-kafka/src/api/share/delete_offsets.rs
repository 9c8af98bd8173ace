//! DeleteShareGroupOffsets (92): deletes the state that a share group without members has for some topics.

use chronik_base_protocol::ids::TopicId;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::group::ShareChange;
use chronik_logic_coordinators::share::state::{StateRequest, StateResponse};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as Topic;
use kafka_protocol::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};

use super::{check_empty, failed};
use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::DeleteShareGroupOffsets, min: 0, max: 0, serve: Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DeleteShareGroupOffsetsRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let mut response = DeleteShareGroupOffsetsResponse::default();
        let deleted = delete(&broker, &access, body).await.map(|topics| response.responses = topics);
        (response.error_code, response.error_message) = broker.error_fields(API.key, deleted);
        response
    })
}

/// Deletes the state of the topics that exist and that the client may read. Returns a result for each requested topic.
async fn delete(
    broker: &Broker,
    access: &Access,
    body: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<Topic>, ControllerError> {
    access.require(Operation::Delete, Resource::Group(&body.group_id))?;
    check_empty(broker, &body.group_id, ShareChange::DeleteOffsets).await?;

    let image = broker.metadata.image();
    let unknown = ResponseError::UnknownTopicOrPartition;
    let ids = body.topics.iter().map(|topic| {
        access.require(Operation::Read, Resource::Topic(&topic.topic_name))?;
        image.topic(&topic.topic_name).map(|topic| topic.id).ok_or_else(|| failed(unknown))
    });
    let ids: Vec<Result<TopicId, ControllerError>> = ids.collect();

    let request = StateRequest::Delete {
        group: body.group_id.to_string(),
        topics: Some(ids.iter().flatten().copied().collect()),
    };
    let StateResponse::Deleted(deleted) = broker.shares.store.replace(request).await.map_err(failed)? else {
        return Err(failed(ResponseError::UnknownServerError));
    };

    let topics = body.topics.into_iter().zip(ids).map(|(requested, id)| {
        let mut topic = Topic::default().with_topic_name(requested.topic_name);
        let result = match id {
            Ok(id) if deleted.binary_search(&id).is_ok() => {
                topic.topic_id = id.0;
                Ok(())
            }
            Ok(_) => Err(ControllerError::new(unknown, "There is no offset information to delete.")),
            Err(e) => Err(e),
        };
        (topic.error_code, topic.error_message) = broker.error_fields(API.key, result);
        topic
    });
    Ok(topics.collect())
}
