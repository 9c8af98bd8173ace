//! AlterShareGroupOffsets (91): sets the start offsets of a share group without members, and creates the group if there is none.

use chronik_controller::ControllerError;
use chronik_coordinators::group::ShareChange;
use chronik_coordinators::share::state::StateRequest;
use chronik_protocol::ids::TopicIdPartition;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as Partition, AlterShareGroupOffsetsResponseTopic as Topic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, ApiKey};

use super::{admit, check_empty, failed};
use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, Close, Reply, Request, Serve};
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
    admit(broker, access, Operation::Read, &body.group_id)?;
    check_empty(broker, &body.group_id, ShareChange::AlterOffsets).await?;
    let (image, mut starts) = (broker.metadata.image(), Vec::new());
    let unknown = || failed(ResponseError::UnknownTopicOrPartition);
    let topics = Vec::from_iter(body.topics.into_iter().map(|requested| {
        let name = requested.topic_name;
        let topic = access
            .require(Operation::Read, Resource::Topic(&name))
            .and_then(|()| image.topic(&name).ok_or_else(unknown));
        let partitions = requested.partitions.iter().map(|p| {
            let added = topic.clone().and_then(|topic| {
                topic.partition(p.partition_index).ok_or_else(unknown)?;
                starts.push((
                    TopicIdPartition { topic_id: topic.id, partition: p.partition_index },
                    p.start_offset,
                ));
                Ok(())
            });
            let (code, message) = broker.error_fields(API.key, added);
            Partition::default()
                .with_partition_index(p.partition_index)
                .with_error_code(code)
                .with_error_message(message)
        });
        let partitions = partitions.collect();
        Topic::default()
            .with_topic_id(topic.map(|topic| topic.id.0).unwrap_or_default())
            .with_topic_name(name)
            .with_partitions(partitions)
    }));
    if !starts.is_empty() {
        let store = &broker.shares.store;
        store.coordinator.ensure_topic().await.map_err(failed)?;
        store
            .replace(StateRequest::Alter { group: body.group_id.to_string(), starts })
            .await
            .map_err(failed)?;
    }
    Ok(topics)
}
