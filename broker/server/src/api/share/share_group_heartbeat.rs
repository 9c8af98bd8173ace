//! ShareGroupHeartbeat (76): the heartbeat of a member of a share group, which also transfers its subscription and assignment.

use std::sync::Arc;
use std::time::Duration;

use chronik_coordination::coordinator;
use chronik_coordination::share::StateStore;
use chronik_coordinators::group::{Answer, Call};
use chronik_coordinators::share::state::StateRequest;
use chronik_protocol::ids::TopicId;
use kafka_protocol::messages::{ApiKey, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::{admit_member, failed};
use crate::api::access::{Operation, Resource};
use crate::api::{Api, Close, Reply, Request, Serve};

pub const API: Api = Api { key: ApiKey::ShareGroupHeartbeat, min: 1, max: 1, serve: Serve::Call(serve) };

/// How long a new assignment waits for the state of its partitions.
const INITIALIZE_LIMIT: Duration = Duration::from_secs(2);

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ShareGroupHeartbeatRequest>()?;
    let (broker, caller) = (request.broker.clone(), crate::api::access::caller_of(&request, &access));
    let pending =
        admit_member(&broker, &access, Some(&body.group_id), Some(&body.member_id)).and_then(|key| {
            let mut topics = body.subscribed_topic_names.iter().flatten();
            topics.try_for_each(|topic| access.require(Operation::Describe, Resource::Topic(topic)))?;
            Ok((broker.groups.call(&key.group, Call::ShareGroupHeartbeat(body, caller)), key.group))
        });
    request.later_without_permit(async move {
        let answered = async {
            let (pending, group) = pending?;
            let answered = coordinator::answer(pending, |answer| match answer {
                Answer::ShareGroupHeartbeat(response, topics) => Some((response, topics)),
                _ => None,
            });
            answered.await.map(|answer| (answer, group)).map_err(failed)
        };
        let ((response, topics), group) = match answered.await {
            Ok(answer) => answer,
            Err(e) => {
                let (code, message) = broker.error_fields(API.key, Err(e));
                return ShareGroupHeartbeatResponse::default()
                    .with_error_code(code)
                    .with_error_message(message);
            }
        };
        broker.metrics.error(API.key as i16, response.error_code);
        if !topics.is_empty() {
            // Each heartbeat repeats the initialization, so the group coordinator and the share coordinator need not
            // agree on whether it has succeeded.
            let initialized = tokio::spawn(tokio::time::timeout(
                INITIALIZE_LIMIT,
                initialize(broker.shares.store.clone(), group, topics),
            ));
            if response.assignment.is_some() {
                let _ = initialized.await;
            }
        }
        response
    })
}

async fn initialize(store: Arc<StateStore>, group: String, topics: Vec<TopicId>) {
    let request = StateRequest::Initialize { group, topics };
    // The leader of a new partition may not know of it yet.
    while store.coordinator.ensure_topic().await.is_ok() && store.call(request.clone()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
