//! DescribeGroups (15): describes groups and their members.

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::last_rebalance::LAST_REBALANCE_TAG;
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse};

use crate::api::access::{Operation, Resource};
use crate::api::repeats::limit_repeats;
use crate::api::{Api, ApiKey, Close, NOT_REQUESTED, Reply, Request};

pub const API: Api =
    Api { key: ApiKey::DescribeGroups, min: 0, max: 6, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeGroupsRequest>()?;
    let version = request.head.version;
    let with_rebalances = body.unknown_tagged_fields.contains_key(&LAST_REBALANCE_TAG);

    // All calls are made before the first answer is waited for.
    let mut calls = Vec::with_capacity(body.groups.len());
    for id in limit_repeats(body.groups) {
        let call = |call| match access.check(Operation::Describe, Resource::Group(&id)) {
            Ok(()) => request.broker.groups.call(&id, call),
            Err(e) => coordinator::refused(e),
        };
        let pending = call(Call::DescribeGroup(id.clone(), version));
        let last_rebalance = with_rebalances.then(|| call(Call::LastRebalance(id.clone())));
        calls.push((id, pending, last_rebalance));
    }

    let broker = request.broker.clone();
    let with_operations = body.include_authorized_operations;
    request.later(async move {
        let mut groups = Vec::with_capacity(calls.len());
        for (id, pending, last_rebalance) in calls {
            let answered = coordinator::answer(pending, |answer| match answer {
                Answer::DescribeGroup(group) => Some(group),
                _ => None,
            });
            let mut group = answered.await.unwrap_or_else(|e| {
                DescribedGroup::default().with_group_id(id).with_error_code(e.code()).with_error_message(None)
            });
            if let Some(pending) = last_rebalance
                && let Ok(Ok(Answer::LastRebalance(Some(last)))) = pending.await
            {
                group.unknown_tagged_fields.insert(LAST_REBALANCE_TAG, last.encode());
            }

            broker.metrics.error(API.key as i16, group.error_code);
            let include = with_operations && group.error_code == 0;
            group.authorized_operations =
                if include { access.operations(Resource::Group(&group.group_id)) } else { NOT_REQUESTED };
            groups.push(group);
        }
        DescribeGroupsResponse::default().with_groups(groups)
    })
}
