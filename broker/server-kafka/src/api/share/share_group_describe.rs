//! ShareGroupDescribe (77): describes share groups, with each member's assignment.

use chronik_cluster_coordinators::coordinator;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::group::{Answer, Call};
use kafka_protocol::messages::share_group_describe_response::DescribedGroup;
use kafka_protocol::messages::{GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse};

use super::failed;
use crate::api::access::{Access, Operation, Resource};
use crate::api::repeats::limit_repeats;
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::ShareGroupDescribe, min: 1, max: 1, serve: Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ShareGroupDescribeRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        let mut groups = Vec::with_capacity(body.group_ids.len());
        for id in limit_repeats(body.group_ids) {
            let mut group = describe(&broker, &access, &id).await.unwrap_or_else(|e| {
                let message = Some(crate::api::text(e.message));
                DescribedGroup::default()
                    .with_group_id(id)
                    .with_error_code(e.code.code())
                    .with_error_message(message)
            });
            broker.metrics.error(API.key as i16, group.error_code);
            if body.include_authorized_operations && group.error_code == 0 {
                group.authorized_operations = access.operations(Resource::Group(&group.group_id));
            }
            groups.push(group);
        }
        ShareGroupDescribeResponse::default().with_groups(groups)
    })
}

async fn describe(broker: &Broker, access: &Access, id: &GroupId) -> Result<DescribedGroup, ControllerError> {
    access.require(Operation::Describe, Resource::Group(id))?;
    let answered =
        coordinator::answer(broker.groups.call(id, Call::ShareGroupDescribe(id.clone())), |answer| {
            match answer {
                Answer::ShareGroupDescribe(group) => Some(group),
                _ => None,
            }
        });
    let group = answered.await.map_err(failed)?;
    let mut topics = group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
    topics.try_for_each(|topic| access.require(Operation::Describe, Resource::Topic(&topic.topic_name)))?;
    Ok(group)
}
