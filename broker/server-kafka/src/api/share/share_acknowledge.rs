//! ShareAcknowledge (79): accepts, releases or rejects records, or renews their locks. It may close the member's session.

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::session::{CLOSE, SessionKey};
use kafka_protocol::messages::share_acknowledge_response::{
    NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};

use super::acknowledgements::{Applied, Batch, Confirmed};
use super::{admit_member, failed, id_of};
use crate::api::by_topic::group_by_topic;
use crate::api::leader_hint::{NO_HINT, current_leader_by_id, endpoints};
use crate::api::{Access, Api, ApiKey, Close, Reply, Request, Serve};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::ShareAcknowledge, min: 1, max: 2, serve: Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ShareAcknowledgeRequest>()?;
    let broker = request.broker.clone();
    let key = match admit(&broker, &access, &body) {
        Ok(key) => key,
        Err(e) => {
            let (code, message) = broker.error_fields(API.key, Err(e));
            let response =
                ShareAcknowledgeResponse::default().with_error_code(code).with_error_message(message);
            return request.reply(&response);
        }
    };

    let config = ShareConfig::of(&broker.metadata.image(), &key.group);
    let applied = Applied::new(&broker, &access, &key, &config, body.is_renew_ack, acknowledgements(&body));
    // Closed after the acknowledgements, because it releases the records that the member still has.
    if body.share_session_epoch == CLOSE {
        broker.shares.close(&key);
    }

    let listener = request.conn.listener.clone();
    // No permit is needed: the number of members and connections limits these requests.
    request.later_without_permit(async move {
        let results = applied.confirmed().await;
        compose(&broker, &listener, results).with_acquisition_lock_timeout_ms(config.lock_ms)
    })
}

/// Checks the member, and advances the epoch of its session.
fn admit(
    broker: &Broker,
    access: &Access,
    body: &ShareAcknowledgeRequest,
) -> Result<SessionKey, ControllerError> {
    let key = admit_member(access, body.group_id.as_ref(), body.member_id.as_ref())?;
    broker.shares.sessions().next(&key, body.share_session_epoch).map_err(failed)?;
    Ok(key)
}

fn acknowledgements(
    body: &ShareAcknowledgeRequest,
) -> impl Iterator<Item = (TopicIdPartition, Vec<Batch<'_>>)> {
    body.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            let batches = partition
                .acknowledgement_batches
                .iter()
                .map(|batch| (batch.first_offset, batch.last_offset, &batch.acknowledge_types[..]));
            (id_of(topic.topic_id, partition.partition_index), batches.collect())
        })
    })
}

/// Builds the response, which names the current leaders of the partitions that have moved.
fn compose(broker: &Broker, listener: &str, results: Confirmed) -> ShareAcknowledgeResponse {
    let image = broker.metadata.image();
    let mut leaders = Vec::new();
    let mut partitions = Vec::with_capacity(results.len());
    for (id, result) in results {
        let mut data = PartitionData::default().with_partition_index(id.partition);
        (data.error_code, data.error_message) = broker.error_fields(API.key, result);
        let leader = current_leader_by_id(&image, id, data.error_code);
        (data.current_leader.leader_id, data.current_leader.leader_epoch) = leader.unwrap_or(NO_HINT);
        leaders.extend(leader);
        partitions.push((id.topic_id.0, id.partition, data));
    }

    let topics = group_by_topic(partitions).into_iter().map(|(id, partitions)| {
        ShareAcknowledgeTopicResponse::default()
            .with_topic_id(id)
            .with_partitions(partitions.into_iter().map(|(_, data)| data).collect())
    });
    let nodes = endpoints(&image, listener, leaders.into_iter()).into_iter().map(|endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.node_id.into())
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    });
    ShareAcknowledgeResponse::default().with_responses(topics.collect()).with_node_endpoints(nodes.collect())
}
