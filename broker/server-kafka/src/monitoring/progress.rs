//! The sizes of replicas on other brokers, and an estimate of how many bytes must still be replicated to move all replicas off a broker.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_data::metadata::{MetadataImage, PartitionImage};
use futures::future::join_all;

use crate::broker::Broker;

/// The replicas of a broker that takes longer to answer count as empty.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The sizes of this broker's replicas of these partitions.
pub fn local_sizes(broker: &Broker, partitions: &[TopicIdPartition]) -> Vec<u64> {
    partitions.iter().map(|id| broker.logs.partition(*id).map_or(0, |log| log.size_bytes())).collect()
}

async fn sizes(broker: &Broker, of: BrokerId, partitions: &[TopicIdPartition]) -> Vec<u64> {
    let Some(peers) = broker.metadata.peers().filter(|_| of != broker.config.broker_id) else {
        return local_sizes(broker, partitions);
    };
    match peers.call_within(ANSWER_LIMIT, of, PeerRequest::Sizes(partitions.to_vec())).await {
        Ok(PeerResponse::Sizes(sizes)) => sizes,
        _ => Vec::new(),
    }
}

/// The sizes of these replicas, as far as their brokers answer.
pub async fn replica_sizes(
    broker: &Broker,
    replicas: impl IntoIterator<Item = (TopicIdPartition, BrokerId)>,
) -> HashMap<(TopicIdPartition, BrokerId), u64> {
    let mut by_broker: BTreeMap<BrokerId, Vec<TopicIdPartition>> = BTreeMap::new();
    for (id, replica) in replicas {
        by_broker.entry(replica).or_default().push(id);
    }

    let answers = join_all(by_broker.iter().map(|(of, ids)| sizes(broker, *of, ids))).await;
    let mut known = HashMap::new();
    for ((of, ids), sizes) in by_broker.iter().zip(answers) {
        known.extend(ids.iter().map(|id| (*id, *of)).zip(sizes));
    }
    known
}

/// For each partition with a replica on `leaving`: the bytes that its new replicas lack of the leader's. An estimate, since
/// replicas are compacted independently.
pub async fn bytes_left(
    broker: &Broker,
    image: &MetadataImage,
    leaving: BrokerId,
) -> HashMap<TopicIdPartition, u64> {
    let all = image.topics().flat_map(|topic| {
        (0..).map(|partition| TopicIdPartition { topic_id: topic.id, partition }).zip(&topic.partitions)
    });
    let moving: Vec<_> = all.filter(|(_, p)| p.replicas.contains(&leaving)).collect();

    // Each leader and each new replica is asked for its sizes.
    let mut replicas = Vec::new();
    for (id, p) in &moving {
        replicas.extend(p.adding().chain([p.leader]).map(|replica| (*id, replica)));
    }
    let known = replica_sizes(broker, replicas).await;

    let left = |(id, p): (TopicIdPartition, &PartitionImage)| {
        let size = |of: BrokerId| known.get(&(id, of)).copied().unwrap_or(0);
        let catching_up = p.adding().filter(|new| !p.isr.contains(new));

        // A partition that is not being moved off the broker yet has to be copied in full.
        let not_begun = if p.target().contains(&leaving) { size(p.leader) } else { 0 };
        (id, not_begun + catching_up.map(|new| size(p.leader).saturating_sub(size(new))).sum::<u64>())
    };
    moving.into_iter().map(left).collect()
}
