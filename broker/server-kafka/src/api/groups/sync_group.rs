//! SyncGroup (14): receives the assignment from the group's leader, and returns each member's part.

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api = Api { key: ApiKey::SyncGroup, min: 0, max: 5, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<SyncGroupRequest>()?;
    let version = request.head.version;
    let group_id = body.group_id.clone();
    let pending = match access.check(Operation::Read, Resource::Group(&group_id)) {
        Ok(()) => request.broker.groups.call(&group_id, Call::SyncGroup(body, version)),
        Err(e) => coordinator::refused(e),
    };

    let broker = request.broker.clone();
    request.later_without_permit(async move {
        let answered = coordinator::answer(pending, |answer| match answer {
            Answer::SyncGroup(response) => Some(response),
            _ => None,
        });
        let response = answered.await;
        let response = response.unwrap_or_else(|e| SyncGroupResponse::default().with_error_code(e.code()));
        broker.metrics.error(API.key as i16, response.error_code);
        response
    })
}
