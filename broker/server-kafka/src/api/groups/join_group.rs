//! JoinGroup (11): adds a member to its group, and waits until all members have joined (KIP-62, KIP-345,
//! KIP-394).
//!
//! A waiting request holds no permit. The coordinator limits the size of its groups.

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api = Api { key: ApiKey::JoinGroup, min: 0, max: 9, serve: crate::api::Serve::Call(serve) };

/// From this version on, the protocol is null instead of empty if there is none.
const NULL_PROTOCOL: i16 = 7;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<JoinGroupRequest>()?;
    let version = request.head.version;
    let caller = crate::api::access::caller_of(&request, &access);
    let group_id = body.group_id.clone();
    let pending = match access.check(Operation::Read, Resource::Group(&group_id)) {
        Ok(()) => request.broker.groups.call(&group_id, Call::JoinGroup(body, version, caller)),
        Err(e) => coordinator::refused(e),
    };

    let broker = request.broker.clone();
    request.later_without_permit(async move {
        let answered = coordinator::answer(pending, |answer| match answer {
            Answer::JoinGroup(response) => Some(response),
            _ => None,
        });
        let mut response = answered.await.unwrap_or_else(|e| {
            JoinGroupResponse::default().with_error_code(e.code()).with_generation_id(-1)
        });
        broker.metrics.error(API.key as i16, response.error_code);

        let protocol = response.protocol_name.take().filter(|name| !name.is_empty());
        response.protocol_name = match version {
            ..NULL_PROTOCOL => Some(protocol.unwrap_or_default()),
            _ => protocol,
        };
        response
    })
}
