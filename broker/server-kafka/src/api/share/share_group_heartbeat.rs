//! ShareGroupHeartbeat (76): the heartbeat of a member of a share group, which also transfers its subscription and assignment.

use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::TopicId;
use chronik_cluster_coordinators::coordinator::{self, Answered};
use chronik_cluster_coordinators::share::StateStore;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::group::{Answer, Call};
use chronik_logic_coordinators::share::state::StateRequest;
use kafka_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use tokio::sync::oneshot;

use super::{admit_member, failed};
use crate::api::access::{Access, Operation, Resource, caller_of};
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::ShareGroupHeartbeat, min: 1, max: 1, serve: Serve::Call(serve) };

/// How long a new assignment waits for the state of its partitions.
const INITIALIZE_LIMIT: Duration = Duration::from_secs(2);

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ShareGroupHeartbeatRequest>()?;
    let broker = request.broker.clone();
    let caller = caller_of(&request, &access);
    let called = authorize(&access, &body).map(|group| {
        let pending = broker.groups.call(&group, Call::ShareGroupHeartbeat(body, caller));
        (group, pending)
    });

    request.later_without_permit(async move {
        let answered = match called {
            Ok((group, pending)) => finish(&broker, group, pending).await,
            Err(e) => Err(e),
        };
        answered.unwrap_or_else(|e| {
            let (code, message) = broker.error_fields(API.key, Err(e));
            ShareGroupHeartbeatResponse::default().with_error_code(code).with_error_message(message)
        })
    })
}

/// Checks the member, and its right to describe the topics that it subscribes to. Returns the id of its group.
fn authorize(access: &Access, body: &ShareGroupHeartbeatRequest) -> Result<String, ControllerError> {
    let key = admit_member(access, Some(&body.group_id), Some(&body.member_id))?;
    for topic in body.subscribed_topic_names.iter().flatten() {
        access.require(Operation::Describe, Resource::Topic(topic))?;
    }
    Ok(key.group)
}

/// Waits for the group coordinator, and has the share coordinator create the state for the topics that it names.
async fn finish(
    broker: &Broker,
    group: String,
    pending: oneshot::Receiver<Answered<Answer>>,
) -> Result<ShareGroupHeartbeatResponse, ControllerError> {
    let answered = coordinator::answer(pending, |answer| match answer {
        Answer::ShareGroupHeartbeat(response, topics) => Some((response, topics)),
        _ => None,
    });
    let (response, topics) = answered.await.map_err(failed)?;
    broker.metrics.error(API.key as i16, response.error_code);

    if !topics.is_empty() {
        // Each heartbeat repeats the initialization, so the group coordinator and the share coordinator need not
        // agree on whether it has succeeded.
        let initialization = initialize(broker.shares.store.clone(), group, topics);
        let initialized = tokio::spawn(tokio::time::timeout(INITIALIZE_LIMIT, initialization));
        if response.assignment.is_some() {
            let _ = initialized.await;
        }
    }
    Ok(response)
}

async fn initialize(store: Arc<StateStore>, group: String, topics: Vec<TopicId>) {
    let request = StateRequest::Initialize { group, topics };
    // The leader of a new partition may not know of it yet.
    while store.coordinator.ensure_topic().await.is_ok() && store.call(request.clone()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
