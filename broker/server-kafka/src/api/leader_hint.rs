//! Leader hints (KIP-951): a response names the current leader of a partition that this broker does not lead, which
//! saves the client a Metadata request.

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use crate::api::text;

/// The leader's id and epoch in a share response without a hint. The schema's default is 0, which franz-go takes for a move to
/// broker 0.
pub const NO_HINT: (i32, i32) = (-1, -1);

/// The address of a leader on the client's listener.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub node_id: i32,
    pub host: StrBytes,
    pub port: i32,
    pub rack: Option<StrBytes>,
}

/// The id and the epoch of a partition's leader, if `error` means that the client's metadata is stale.
pub fn current_leader(
    topic: Option<&TopicImage>,
    partition: i32,
    error: ResponseError,
) -> Option<(i32, i32)> {
    let changed = matches!(error, ResponseError::NotLeaderOrFollower | ResponseError::FencedLeaderEpoch);
    let current = topic.filter(|_| changed)?.partition(partition)?;
    Some((current.leader.0, current.leader_epoch.0))
}

/// Like [`current_leader`], for a partition that is identified by its topic id, and for an error code.
pub fn current_leader_by_id(
    image: &MetadataImage,
    id: TopicIdPartition,
    error_code: i16,
) -> Option<(i32, i32)> {
    let topic = image.topic_by_id(id.topic_id).map(|topic| &**topic);
    current_leader(topic, id.partition, ResponseError::try_from_code(error_code)?)
}

/// The addresses of these leaders, each once.
pub fn endpoints(
    image: &MetadataImage,
    listener: &str,
    leaders: impl Iterator<Item = (i32, i32)>,
) -> Vec<Endpoint> {
    let mut leaders: Vec<i32> = leaders.map(|(id, _)| id).collect();
    leaders.sort_unstable();
    leaders.dedup();
    let endpoint = |id: i32| {
        let broker = image.broker(BrokerId(id)).filter(|b| !b.fenced)?;
        let address = broker.listener(listener)?;
        Some(Endpoint {
            node_id: id,
            host: text(address.host.as_str()),
            port: i32::from(address.port),
            rack: broker.rack.as_deref().map(text),
        })
    };
    leaders.into_iter().filter_map(endpoint).collect()
}
