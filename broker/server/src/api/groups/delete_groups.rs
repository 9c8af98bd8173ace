//! DeleteGroups (42): deletes groups without members, and their committed offsets (KIP-229).

use std::collections::BTreeSet;

use chronik_core::group::{Answer, Call};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{ApiKey, DeleteGroupsRequest, DeleteGroupsResponse};

use crate::api::access::{Operation, Resource};
use crate::api::newest::{DeletedGroups, Unchanged};
use crate::api::{Api, Close, Reply, Request};
use crate::coordinator;

pub const API: Api = Api { key: ApiKey::DeleteGroups, min: 0, max: 3, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (Unchanged(body), access) = request.open::<Unchanged<DeleteGroupsRequest>>()?;
    let coordinator = &request.broker.groups;
    let mut seen = BTreeSet::new();
    let pending: Vec<_> = body
        .groups_names
        .into_iter()
        .filter(|id| seen.insert(id.clone()))
        .map(|id| {
            (
                id.clone(),
                access
                    .check(Operation::Delete, Resource::Group(&id))
                    .map_or_else(coordinator::refused, |()| {
                        coordinator.call(&id.clone(), Call::DeleteGroup(id))
                    }),
            )
        })
        .collect();
    let broker = request.broker.clone();
    request.later(async move {
        let mut results = Vec::with_capacity(pending.len());
        for (id, pending) in pending {
            let answered = coordinator::answer(pending, |answer| match answer {
                Answer::DeleteGroup(result) => Some(result),
                _ => None,
            });
            let result = answered.await.unwrap_or_else(|e| {
                DeletableGroupResult::default().with_group_id(id).with_error_code(e.code())
            });
            broker.metrics.error(API.key as i16, result.error_code);
            results.push(result);
        }
        DeletedGroups(DeleteGroupsResponse::default().with_results(results))
    })
}
