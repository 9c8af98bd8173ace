//! ConsumerGroupHeartbeat (68): the heartbeat of a member in the consumer protocol, which also transfers
//! changes of its subscription and its assignment (KIP-848).
//!
//! The request keeps its permit until its changes are durable.

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_data::metadata::config::groups::consumer_protocol;
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api =
    Api { key: ApiKey::ConsumerGroupHeartbeat, min: 0, max: 1, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (mut body, access) = request.open::<ConsumerGroupHeartbeatRequest>()?;
    let version = request.head.version;
    let rejected = |e: ResponseError| ConsumerGroupHeartbeatResponse::default().with_error_code(e.code());
    if !consumer_protocol(&request.broker.metadata.image()) {
        let e = ResponseError::UnsupportedVersion;
        request.broker.metrics.error(API.key as i16, e.code());
        return request.reply(&rejected(e));
    }

    let admitted = authorize(&access, &body);
    let caller = crate::api::access::caller_of(&request, &access);
    let group_id = body.group_id.clone();
    simulated_bug!(RevocationAssumed => body.topic_partitions = Some(Vec::new()));
    let pending = match admitted {
        Ok(()) => request.broker.groups.call(&group_id, Call::ConsumerGroupHeartbeat(body, version, caller)),
        Err(e) => coordinator::refused(e),
    };

    let broker = request.broker.clone();
    request.later(async move {
        let answered = coordinator::answer(pending, |answer| match answer {
            Answer::ConsumerGroupHeartbeat(response) => Some(response),
            _ => None,
        });
        let response =
            answered.await.unwrap_or_else(|e| rejected(e).with_error_message(Some(text(e.to_string()))));
        broker.metrics.error(API.key as i16, response.error_code);
        response
    })
}

/// A member needs Read on its group, and Describe on the topics that it subscribes to.
fn authorize(access: &Access, body: &ConsumerGroupHeartbeatRequest) -> Result<(), ResponseError> {
    access.check(Operation::Read, Resource::Group(&body.group_id))?;
    for topic in body.subscribed_topic_names.iter().flatten() {
        access.check(Operation::Describe, Resource::Topic(topic))?;
    }
    Ok(())
}
