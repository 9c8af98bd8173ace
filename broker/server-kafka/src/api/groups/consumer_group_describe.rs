//! ConsumerGroupDescribe (69): describes groups of the consumer protocol, with each member's current and
//! target assignment (KIP-848).

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::metadata::config::groups::consumer_protocol;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, GroupId};

use crate::api::access::{Access, Operation, Resource};
use crate::api::repeats::limit_repeats;
use crate::api::{Api, ApiKey, Close, NOT_REQUESTED, Reply, Request, text};

pub const API: Api =
    Api { key: ApiKey::ConsumerGroupDescribe, min: 0, max: 1, serve: crate::api::Serve::Call(serve) };

/// Asks the group coordinator for each group, and responds with a description or an error for each, in the order of the
/// request.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ConsumerGroupDescribeRequest>()?;
    let version = request.head.version;
    let broker = request.broker.clone();
    let response = ConsumerGroupDescribeResponse::default();
    // If the cluster has the consumer protocol turned off, every group gets the same error.
    if !consumer_protocol(&broker.metadata.image()) {
        let e = ResponseError::UnsupportedVersion;
        let reject = |id| {
            broker.metrics.error(API.key as i16, e.code());
            rejected(id, e)
        };
        return request.reply(&response.with_groups(body.group_ids.into_iter().map(reject).collect()));
    }

    // All calls are made before the first answer is waited for.
    let mut calls = Vec::with_capacity(body.group_ids.len());
    for id in limit_repeats(body.group_ids) {
        let pending = match access.check(Operation::Describe, Resource::Group(&id)) {
            Ok(()) => broker.groups.call(&id, Call::ConsumerGroupDescribe(id.clone(), version)),
            Err(e) => coordinator::refused(e),
        };
        calls.push((id, pending));
    }

    let with_operations = body.include_authorized_operations;
    request.later(async move {
        let mut groups = Vec::with_capacity(calls.len());
        for (id, pending) in calls {
            let answered = coordinator::answer(pending, |answer| match answer {
                Answer::ConsumerGroupDescribe(group) => Some(group),
                _ => None,
            });
            let group = answered
                .await
                .unwrap_or_else(|e| rejected(id, e).with_error_message(Some(text(e.to_string()))));
            let mut group = check_topics(&access, group);

            broker.metrics.error(API.key as i16, group.error_code);
            let include = with_operations && group.error_code == 0;
            group.authorized_operations =
                if include { access.operations(Resource::Group(&group.group_id)) } else { NOT_REQUESTED };
            groups.push(group);
        }
        response.with_groups(groups)
    })
}

/// Replaces a description by an error if its assignments name a topic that the client may not describe.
fn check_topics(access: &Access, group: DescribedGroup) -> DescribedGroup {
    let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let allowed = assignments
        .flat_map(|assignment| &assignment.topic_partitions)
        .try_for_each(|topic| access.require(Operation::Describe, Resource::Topic(&topic.topic_name)));
    match allowed {
        Ok(()) => group,
        Err(e) => rejected(group.group_id, e.code).with_error_message(Some(text(e.message))),
    }
}

fn rejected(id: GroupId, e: ResponseError) -> DescribedGroup {
    DescribedGroup::default().with_group_id(id).with_error_code(e.code())
}
