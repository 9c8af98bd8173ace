//! AlterShareGroupOffsets (91): sets the start offsets of a share group without members, and creates the group if there is none.

use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::group::ShareChange;
use chronik_logic_coordinators::share::state::StateRequest;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic as RequestedTopic;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as Partition, AlterShareGroupOffsetsResponseTopic as Topic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};

use super::{check_empty, failed};
use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::AlterShareGroupOffsets, min: 0, max: 0, serve: Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<AlterShareGroupOffsetsRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let mut response = AlterShareGroupOffsetsResponse::default();
        let altered = alter(&broker, &access, body).await.map(|topics| response.responses = topics);
        (response.error_code, response.error_message) = broker.error_fields(API.key, altered);
        response
    })
}

async fn alter(
    broker: &Broker,
    access: &Access,
    body: AlterShareGroupOffsetsRequest,
) -> Result<Vec<Topic>, ControllerError> {
    access.require(Operation::Read, Resource::Group(&body.group_id))?;
    check_empty(broker, &body.group_id, ShareChange::AlterOffsets).await?;

    let image = broker.metadata.image();
    let mut starts = Vec::new();
    let topics = body
        .topics
        .into_iter()
        .map(|requested| check_topic(broker, access, &image, requested, &mut starts))
        .collect();

    // The partitions that have passed are stored together. If that fails, so does the whole request.
    if !starts.is_empty() {
        let store = &broker.shares.store;
        store.coordinator.ensure_topic().await.map_err(failed)?;
        let request = StateRequest::Alter { group: body.group_id.to_string(), starts };
        store.replace(request).await.map_err(failed)?;
    }
    Ok(topics)
}

/// Returns a topic's part of the response, and adds the new start offsets of its valid partitions to `starts`.
fn check_topic(
    broker: &Broker,
    access: &Access,
    image: &MetadataImage,
    requested: RequestedTopic,
    starts: &mut Vec<(TopicIdPartition, Offset)>,
) -> Topic {
    let name = requested.topic_name;
    let unknown = || failed(ResponseError::UnknownTopicOrPartition);
    let topic = access
        .require(Operation::Read, Resource::Topic(&name))
        .and_then(|()| image.topic(&name).ok_or_else(unknown));

    let mut partitions = Vec::with_capacity(requested.partitions.len());
    for partition in &requested.partitions {
        let index = partition.partition_index;
        let checked = match &topic {
            Ok(topic) if topic.partition(index).is_some() => {
                starts.push((
                    TopicIdPartition { topic_id: topic.id, partition: index },
                    partition.start_offset,
                ));
                Ok(())
            }
            Ok(_) => Err(unknown()),
            Err(e) => Err(e.clone()),
        };
        let (code, message) = broker.error_fields(API.key, checked);
        partitions.push(
            Partition::default()
                .with_partition_index(index)
                .with_error_code(code)
                .with_error_message(message),
        );
    }

    let topic_id = topic.map(|topic| topic.id.0).unwrap_or_default();
    Topic::default().with_topic_id(topic_id).with_topic_name(name).with_partitions(partitions)
}
