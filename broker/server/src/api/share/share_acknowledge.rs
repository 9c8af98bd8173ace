//! ShareAcknowledge (79): accepts, releases or rejects records, or renews their locks. It may close the member's session.

use chronik_coordinators::share::config::ShareConfig;
use chronik_coordinators::share::session::CLOSE;
use chronik_protocol::ids::{TopicId, TopicIdPartition};
use kafka_protocol::messages::share_acknowledge_response::{
    NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use kafka_protocol::messages::{ApiKey, ShareAcknowledgeRequest, ShareAcknowledgeResponse};

use super::acknowledgements::Applied;
use super::wire::{Acknowledged, WithModes};
use super::{admit_member, failed};
use crate::api::by_topic::group_by_topic;
use crate::api::leader_hint::{NO_HINT, current_leader_by_id, endpoints};
use crate::api::{Api, Close, Reply, Request, Serve};

pub const API: Api = Api { key: ApiKey::ShareAcknowledge, min: 1, max: 2, serve: Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (WithModes { request: body, renews, .. }, access) =
        request.open::<WithModes<ShareAcknowledgeRequest>>()?;
    let (broker, listener, epoch) =
        (request.broker.clone(), request.conn.listener.clone(), body.share_session_epoch);
    let admitted = admit_member(&broker, &access, body.group_id.as_ref(), body.member_id.as_ref())
        .and_then(|key| broker.shares.sessions().next(&key, epoch).map(|_| key).map_err(failed));
    let key = match admitted {
        Ok(key) => key,
        Err(e) => {
            let (code, message) = broker.error_fields(API.key, Err(e));
            return request.reply(&Acknowledged(
                ShareAcknowledgeResponse::default().with_error_code(code).with_error_message(message),
                0,
            ));
        }
    };
    let config = ShareConfig::of(&broker.metadata.image(), &key.group);
    let partitions = body.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|p| {
            let batches = p
                .acknowledgement_batches
                .iter()
                .map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
            (
                TopicIdPartition { topic_id: TopicId(topic.topic_id), partition: p.partition_index },
                batches.collect(),
            )
        })
    });
    let applied = Applied::new(&broker, &access, (&key, &config), renews, partitions);
    if epoch == CLOSE {
        broker.shares.close(&key);
    }
    // No permit is needed: the number of members and connections limits these requests.
    request.later_without_permit(async move {
        let (results, image, mut leaders) = (applied.confirmed().await, broker.metadata.image(), Vec::new());
        let partitions = results.into_iter().map(|(id, result)| {
            let mut data = PartitionData::default().with_partition_index(id.partition);
            (data.error_code, data.error_message) = broker.error_fields(API.key, result);
            let leader = current_leader_by_id(&image, id, data.error_code);
            (data.current_leader.leader_id, data.current_leader.leader_epoch) = leader.unwrap_or(NO_HINT);
            leaders.extend(leader);
            (id.topic_id.0, id.partition, data)
        });
        let topics = group_by_topic(partitions).into_iter().map(|(id, partitions)| {
            ShareAcknowledgeTopicResponse::default()
                .with_topic_id(id)
                .with_partitions(partitions.into_iter().map(|(_, data)| data).collect())
        });
        let nodes = endpoints(&image, &listener, leaders.into_iter()).into_iter().map(|it| {
            NodeEndpoint::default()
                .with_node_id(it.node_id.into())
                .with_host(it.host)
                .with_port(it.port)
                .with_rack(it.rack)
        });
        let response = ShareAcknowledgeResponse::default().with_responses(topics.collect());
        Acknowledged(response.with_node_endpoints(nodes.collect()), config.lock_ms)
    })
}
