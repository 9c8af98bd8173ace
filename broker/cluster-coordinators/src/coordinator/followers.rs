//! Asks a partition's followers whether its leader has been replaced, for when no controller can say.

use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_data::feature_level::LOSSES_LEVEL;
use futures::future::join_all;

const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// Whether all followers that a clean election may have chosen answer, and none knows a later epoch.
pub async fn confirm_epoch(metadata: &MetadataStore, id: TopicIdPartition, epoch: LeaderEpoch) -> bool {
    let image = metadata.image();
    let partition = image.partition(id);
    let Some(partition) = partition.filter(|partition| partition.leader_epoch == epoch) else { return false };

    let peers = metadata.peers().filter(|_| image.feature_level() >= LOSSES_LEVEL);
    let agrees = async |follower: BrokerId| {
        let Some(peers) = peers else { return false };
        let answer = peers.call_within(ANSWER_LIMIT, follower, PeerRequest::LeaderEpoch(id)).await;
        matches!(answer, Ok(PeerResponse::LeaderEpoch(Some(known))) if known <= epoch)
    };

    // A running follower may have joined the ISR after this image.
    let is_running = |id: BrokerId| image.broker(id).is_some_and(|broker| !broker.fenced);
    let may_lead = |id: &BrokerId| partition.is_candidate(*id) || is_running(*id);
    let followers = partition.replicas.iter().copied().filter(|id| *id != partition.leader);
    let answers: Vec<_> = followers.filter(may_lead).map(agrees).collect();
    join_all(answers).await.into_iter().all(|agrees| agrees)
}
