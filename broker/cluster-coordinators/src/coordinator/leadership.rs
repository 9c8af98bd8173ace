//! Confirms that a partition's leader has not been replaced. A write would show that, but a read does not.

use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_data::feature_level::LOSSES_LEVEL;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

/// If the controller has not answered by then, the followers are asked, too.
const ASK_FOLLOWERS_AFTER: Duration = Duration::from_millis(500);
const FOLLOWER_LIMIT: Duration = Duration::from_secs(2);

/// Whether this was still the partition's leader epoch at some time after the call. The controller has `limit` to answer.
pub async fn confirm_epoch(
    metadata: &MetadataStore,
    id: TopicIdPartition,
    epoch: LeaderEpoch,
    limit: Duration,
) -> bool {
    let by_followers = async {
        sleep(ASK_FOLLOWERS_AFTER).await;
        followers_know_no_later_epoch(metadata, id, epoch).await
    };
    let is_confirmed = tokio::select! {
        biased;
        Ok(Ok(())) = timeout(limit, metadata.refresh()) => true,
        true = by_followers => true,
        else => false,
    };
    is_confirmed && metadata.image().partition(id).is_some_and(|partition| partition.leader_epoch == epoch)
}

/// All followers that a clean election may have chosen must answer.
async fn followers_know_no_later_epoch(
    metadata: &MetadataStore,
    id: TopicIdPartition,
    epoch: LeaderEpoch,
) -> bool {
    let image = metadata.image();
    let Some(partition) = image.partition(id) else { return false };

    let peers = metadata.peers().filter(|_| image.feature_level() >= LOSSES_LEVEL);
    let agrees = async |follower: BrokerId| {
        let Some(peers) = peers else { return false };
        let answer = peers.call_within(FOLLOWER_LIMIT, follower, PeerRequest::LeaderEpoch(id)).await;
        matches!(answer, Ok(PeerResponse::LeaderEpoch(Some(known))) if known <= epoch)
    };

    // A running follower may have joined the ISR after this image.
    let is_running = |id: BrokerId| image.broker(id).is_some_and(|broker| !broker.fenced);
    let may_lead = |id: &BrokerId| partition.is_candidate(*id) || is_running(*id);
    let is_other_follower = |id: &BrokerId| ![partition.leader, image.local().broker_id].contains(id);
    let followers = partition.replicas.iter().copied().filter(is_other_follower);
    let answers: Vec<_> = followers.filter(may_lead).map(agrees).collect();
    join_all(answers).await.into_iter().all(|agrees| agrees)
}
