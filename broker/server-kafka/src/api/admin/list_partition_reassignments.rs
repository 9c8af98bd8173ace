//! ListPartitionReassignments (46): lists partitions that are being moved to other brokers (KIP-455).
//!
//! The active controller answers, because tools assume that the reassignment of a partition that is not listed is complete.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::TopicImage;
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    BrokerId as WireId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api = Api {
    key: ApiKey::ListPartitionReassignments,
    min: 0,
    max: 0,
    serve: crate::api::Serve::Controller(serve),
};

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ListPartitionReassignmentsRequest>()?;
    if let Err(e) = access.require(Operation::Describe, Resource::Cluster) {
        let (code, message) = request.broker.error_fields(API.key, Err(e));
        let topics = body.topics.into_iter().flatten().map(|topic| {
            let partition = |index| OngoingPartitionReassignment::default().with_partition_index(index);
            let partitions = topic.partition_indexes.into_iter().map(partition).collect();
            OngoingTopicReassignment::default().with_name(topic.name).with_partitions(partitions)
        });
        let response = ListPartitionReassignmentsResponse::default().with_topics(topics.collect());
        return request.reply(&response.with_error_code(code).with_error_message(message));
    }

    let image = request.broker.metadata.image();
    let topics = match body.topics {
        None => {
            image.topics().filter_map(|topic| ongoing(topic, (0..).take(topic.partitions.len()))).collect()
        }
        Some(topics) => topics
            .into_iter()
            .filter_map(|topic| ongoing(image.topic(&topic.name)?, topic.partition_indexes))
            .collect(),
    };
    request.reply(&ListPartitionReassignmentsResponse::default().with_error_message(None).with_topics(topics))
}

fn ongoing(topic: &TopicImage, numbers: impl IntoIterator<Item = i32>) -> Option<OngoingTopicReassignment> {
    let wire = |id: BrokerId| WireId(id.0);
    let partitions = numbers.into_iter().filter_map(|number| {
        let p = topic.partition(number).filter(|p| p.reassignment.is_some())?;
        let listed = OngoingPartitionReassignment::default()
            .with_partition_index(number)
            .with_replicas(p.replicas.iter().copied().map(wire).collect())
            .with_adding_replicas(p.adding().map(wire).collect())
            .with_removing_replicas(p.removing().map(wire).collect());
        Some(listed)
    });
    let listed = OngoingTopicReassignment::default().with_partitions(partitions.collect());
    (!listed.partitions.is_empty()).then(|| listed.with_name(TopicName(text(&*topic.name))))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;

    use super::*;
    use crate::api::testing::Fixture;

    #[tokio::test]
    async fn partitions_that_stay_are_not_listed() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let topic = ListPartitionReassignmentsTopics::default()
            .with_name(TopicName(text("a")))
            .with_partition_indexes(vec![0]);
        for topics in [None, Some(vec![topic])] {
            let request = ListPartitionReassignmentsRequest::default().with_topics(topics);
            let response: ListPartitionReassignmentsResponse = fixture.call(0, &request).await;
            assert_eq!((response.error_code, response.error_message, response.topics.len()), (0, None, 0));
        }
    }
}
