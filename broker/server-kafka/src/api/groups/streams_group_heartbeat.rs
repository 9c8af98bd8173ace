//! StreamsGroupHeartbeat (88): the heartbeat of a thread of a Kafka Streams application, which also transfers its topology and its
//! tasks (KIP-1071).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::wire::streams::{
    HeartbeatRequest, HeartbeatResponse, Status, Subtopology, SubtopologyTopics, status,
};
use chronik_cluster_coordinators::coordinator;
use chronik_logic_controller::{ControllerError, check_topic_name};
use chronik_logic_coordinators::group::{Answer, Call, StreamsAnswer};
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::groups::streams_protocol;
use kafka_protocol::error::ResponseError;

use super::streams_topics::Creation;
use crate::api::access::{Access, Operation, Resource, caller_of};
use crate::api::{Api, ApiKey, Close, Reply, Request, Serve, text};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::StreamsGroupHeartbeat, min: 0, max: 1, serve: Serve::Call(serve) };

/// How long a response waits to learn whether the metadata was current.
const REFRESH_LIMIT: Duration = Duration::from_secs(2);

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<HeartbeatRequest>()?;
    let broker = request.broker.clone();
    if let Err(e) = check_enabled(&broker.metadata.image()).and_then(|()| authorize(&access, &body)) {
        return request.reply(&rejected(&broker, e));
    }

    let group = body.group_id.to_string();
    let call = Call::StreamsGroupHeartbeat(Box::new(body), caller_of(&request, &access));
    let pending = broker.groups.call(&group, call);
    let creation = Creation::of(&request, access, group);
    request.later(async move {
        let answered = coordinator::answer(pending, |answer| match answer {
            Answer::StreamsGroupHeartbeat(answer) => Some(answer),
            _ => None,
        });
        let StreamsAnswer { mut response, topics_to_create, metadata_offset } = match answered.await {
            Ok(answer) => *answer,
            Err(e) => return rejected(&broker, ControllerError::new(e, e.to_string())),
        };

        if !topics_to_create.is_empty() {
            tokio::spawn(creation.run(topics_to_create));
        }
        confirm_fatal_status(&broker, &mut response, metadata_offset).await;
        broker.metrics.error(API.key as i16, response.error_code);
        response
    })
}

pub(super) fn check_enabled(image: &MetadataImage) -> Result<(), ControllerError> {
    if streams_protocol(image) {
        return Ok(());
    }
    Err(ControllerError::new(
        ResponseError::UnsupportedVersion,
        "group.coordinator.rebalance.protocols does not include streams.",
    ))
}

/// A member needs Read on its group, and Describe on all topics that its topology names. These must be topics for applications.
fn authorize(access: &Access, body: &HeartbeatRequest) -> Result<(), ControllerError> {
    access.require(Operation::Read, Resource::Group(&body.group_id))?;
    let subtopologies = body.topology.iter().flat_map(|topology| &topology.subtopologies);
    let topics: BTreeSet<&str> =
        subtopologies.flat_map(Subtopology::topics).map(|name| name.as_str()).collect();

    let invalid = |why: String| ControllerError::new(ResponseError::StreamsInvalidTopology, why);
    if let Some(name) = INTERNAL_TOPICS.iter().find(|name| topics.contains(**name)) {
        return Err(invalid(format!(
            "Use of Kafka internal topics {name} in a Kafka Streams topology is prohibited."
        )));
    }
    for name in &topics {
        check_topic_name(name).map_err(|e| invalid(format!("{:.1000}", e.message)))?;
    }
    topics.into_iter().try_for_each(|name| access.require(Operation::Describe, Resource::Topic(name)))
}

fn rejected(broker: &Broker, e: ControllerError) -> HeartbeatResponse {
    let (error_code, error_message) = broker.error_fields(API.key, Err(e));
    StreamsAnswer::blank().with_error_code(error_code).with_error_message(error_message)
}

/// An application ends when it hears of missing source topics or of wrong partition counts. So it hears of them only if the
/// coordinator has had the newest metadata, and otherwise waits.
async fn confirm_fatal_status(broker: &Arc<Broker>, response: &mut HeartbeatResponse, metadata_offset: u64) {
    const FATAL: [i8; 2] = [status::MISSING_SOURCE_TOPICS, status::INCORRECTLY_PARTITIONED_TOPICS];
    let mut statuses = response.status.iter_mut().flatten();
    let Some(fatal) = statuses.find(|found| FATAL.contains(&found.status_code)) else { return };

    let refreshed = tokio::time::timeout(REFRESH_LIMIT, broker.metadata.refresh()).await;
    if !matches!(refreshed, Ok(Ok(()))) || broker.metadata.image().offset() != metadata_offset {
        let status_detail =
            text(format!("The coordinator's metadata may be outdated. By it: {}", fatal.status_detail));
        *fatal =
            Status::default().with_status_code(status::ASSIGNMENT_DELAYED).with_status_detail(status_detail);
    }
}
