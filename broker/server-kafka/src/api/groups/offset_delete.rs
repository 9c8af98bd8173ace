//! OffsetDelete (47): deletes committed offsets of a group (KIP-496).

use std::collections::HashMap;

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse, TopicName};

use super::offset_commit::readable;
use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api = Api { key: ApiKey::OffsetDelete, min: 0, max: 0, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (mut body, access) = request.open::<OffsetDeleteRequest>()?;
    if let Err(e) = access.check(Operation::Delete, Resource::Group(&body.group_id)) {
        request.broker.metrics.error(API.key as i16, e.code());
        return request.reply(&OffsetDeleteResponse::default().with_error_code(e.code()));
    }

    let mut topics = take_unknown(&access, &request.broker.metadata.image(), &mut body.topics);
    let group_id = body.group_id.clone();
    let pending = request.broker.groups.call(&group_id, Call::OffsetDelete(body));

    let broker = request.broker.clone();
    request.later(async move {
        let answered = coordinator::answer(pending, |answer| match answer {
            Answer::OffsetDelete(response) => Some(response),
            _ => None,
        });
        let mut response =
            answered.await.unwrap_or_else(|e| OffsetDeleteResponse::default().with_error_code(e.code()));
        broker.metrics.error(API.key as i16, response.error_code);
        if response.error_code != 0 {
            // With a top-level error, the response has no topics.
            response.topics.clear();
            return response;
        }

        // The partitions that were rejected here come first in the response.
        for topic in response.topics {
            topics.add(&topic.name, topic.partitions);
        }
        response.topics = topics.all;
        for partition in response.topics.iter().flat_map(|t| &t.partitions) {
            broker.metrics.error(API.key as i16, partition.error_code);
        }
        response
    })
}

/// Removes partitions that do not exist, or that the client may not read, from the request, and returns their results.
fn take_unknown(
    access: &Access,
    image: &MetadataImage,
    requested: &mut Vec<OffsetDeleteRequestTopic>,
) -> Topics {
    let mut unknown = Topics::default();
    for topic in requested.iter_mut() {
        let (known, error) = readable(access, image, &topic.name);
        let mut missing = Vec::new();
        topic.partitions.retain(|p| {
            let exists = known.is_some_and(|known| known.partition(p.partition_index).is_some());
            if !exists {
                missing.push(failed(p.partition_index, error));
            }
            exists
        });
        if !missing.is_empty() {
            unknown.add(&topic.name, missing);
        }
    }
    requested.retain(|topic| !topic.partitions.is_empty());
    unknown
}

fn failed(index: i32, error: ResponseError) -> OffsetDeleteResponsePartition {
    OffsetDeleteResponsePartition::default().with_partition_index(index).with_error_code(error.code())
}

/// The topics of the response, without duplicates.
#[derive(Default)]
struct Topics {
    all: Vec<OffsetDeleteResponseTopic>,
    places: HashMap<TopicName, usize>,
}

impl Topics {
    fn add(&mut self, name: &TopicName, partitions: Vec<OffsetDeleteResponsePartition>) {
        let place = *self.places.entry(name.clone()).or_insert(self.all.len());
        match self.all.get_mut(place) {
            Some(known) => known.partitions.extend(partitions),
            None => {
                let topic = OffsetDeleteResponseTopic::default().with_name(name.clone());
                self.all.push(topic.with_partitions(partitions));
            }
        }
    }
}
