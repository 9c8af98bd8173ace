//! DeleteGroups (42): deletes groups without members, and their committed offsets (KIP-229).

use std::collections::BTreeSet;

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::DeleteGroups, min: 0, max: 3, serve: crate::api::Serve::Call(serve) };

/// A deletion under way takes more memory than a request is charged for it.
const CONCURRENT_MAX: usize = 1_000;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DeleteGroupsRequest>()?;
    let broker = request.broker.clone();
    let mut seen = BTreeSet::new();
    let ids: Vec<_> = body.groups_names.into_iter().filter(|id| seen.insert(id.clone())).collect();

    request.later(async move {
        let mut deleted = Vec::with_capacity(ids.len());
        for some in ids.chunks(CONCURRENT_MAX) {
            let deletions: Vec<_> = some.iter().map(|id| delete(&broker, &access, id)).collect();
            deleted.extend(join_all(deletions).await);
        }

        let mut results = Vec::with_capacity(ids.len());
        for (id, result) in ids.into_iter().zip(deleted) {
            let result = result.unwrap_or_else(|e| {
                DeletableGroupResult::default().with_group_id(id).with_error_code(e.code())
            });
            broker.metrics.error(API.key as i16, result.error_code);
            results.push(result);
        }
        DeleteGroupsResponse::default().with_results(results)
    })
}

async fn delete(
    broker: &Broker,
    access: &Access,
    id: &GroupId,
) -> Result<DeletableGroupResult, ResponseError> {
    access.check(Operation::Delete, Resource::Group(id))?;
    crate::api::share::delete_state(broker, id).await?;
    let answered =
        coordinator::answer(broker.groups.call(id, Call::DeleteGroup(id.clone())), |answer| match answer {
            Answer::DeleteGroup(result) => Some(result),
            _ => None,
        });
    answered.await
}
