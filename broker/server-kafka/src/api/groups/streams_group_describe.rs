//! StreamsGroupDescribe (89): describes streams groups, with their topology, and each member's current and target tasks (KIP-1071).

use chronik_base_protocol::wire::streams::{
    DescribeRequest, DescribeResponse, DescribedGroup, DescribedSubtopology, SubtopologyTopics,
    subtopologies_of,
};
use chronik_cluster_coordinators::coordinator;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::group::{Answer, Call};
use kafka_protocol::protocol::StrBytes;

use super::streams_group_heartbeat::check_enabled;
use crate::api::access::{Access, Operation, Resource};
use crate::api::repeats::limit_repeats;
use crate::api::{Api, ApiKey, Close, NOT_REQUESTED, Reply, Request, Serve, text};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::StreamsGroupDescribe, min: 0, max: 1, serve: Serve::Call(serve) };

/// The status of a description of the topology, which Kafka stores only with a plugin.
const NOT_STORED: i8 = 1;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let mut groups = Vec::with_capacity(body.group_ids.len());
        for id in &limit_repeats(body.group_ids) {
            let mut group = describe(&broker, &access, id).await.unwrap_or_else(|e| {
                DescribedGroup::default()
                    .with_group_id(id.clone())
                    .with_error_code(e.code.code())
                    .with_error_message(Some(text(e.message)))
            });
            broker.metrics.error(API.key as i16, group.error_code);

            let is_found = group.error_code == 0;
            let has_operations = is_found && body.include_authorized_operations;
            group.authorized_operations =
                if has_operations { access.operations(Resource::Group(id)) } else { NOT_REQUESTED };
            if is_found && body.include_topology_description {
                group.topology_description_status = NOT_STORED;
            }
            groups.push(group);
        }
        DescribeResponse::default().with_groups(groups)
    })
}

/// The client needs Describe on the group, and on all topics of its topology.
async fn describe(
    broker: &Broker,
    access: &Access,
    id: &StrBytes,
) -> Result<DescribedGroup, ControllerError> {
    check_enabled(&broker.metadata.image())?;
    access.require(Operation::Describe, Resource::Group(id))?;

    let pending = broker.groups.call(id, Call::StreamsGroupDescribe(id.clone()));
    let answered = coordinator::answer(pending, |answer| match answer {
        Answer::StreamsGroupDescribe(group) => Some(*group),
        _ => None,
    });
    let group = answered.await.map_err(|e| ControllerError::new(e, e.to_string()))?;

    for topic in subtopologies_of(&group).flat_map(DescribedSubtopology::topics) {
        access.require(Operation::Describe, Resource::Topic(topic))?;
    }
    Ok(group)
}
