//! Heartbeat (12): keeps a member's session alive, and reports a rebalance of its group.

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api = Api { key: ApiKey::Heartbeat, min: 0, max: 4, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<HeartbeatRequest>()?;
    let group_id = body.group_id.clone();
    let pending = match access.check(Operation::Read, Resource::Group(&group_id)) {
        Ok(()) => request.broker.groups.call(&group_id, Call::Heartbeat(body, request.head.version)),
        Err(e) => coordinator::refused(e),
    };

    let broker = request.broker.clone();
    request.later_without_permit(async move {
        let answered = coordinator::answer(pending, |answer| match answer {
            Answer::Heartbeat(response) => Some(response),
            _ => None,
        });
        let response = match answered.await {
            Ok(response) => response,
            // As in Kafka, heartbeats succeed while the group is being loaded. The member's session restarts
            // afterwards.
            Err(ResponseError::CoordinatorLoadInProgress) => HeartbeatResponse::default(),
            Err(e) => HeartbeatResponse::default().with_error_code(e.code()),
        };
        broker.metrics.error(API.key as i16, response.error_code);
        response
    })
}
