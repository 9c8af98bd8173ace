//! Confirms that a partition's leader has not been replaced. A write would show that, but a read does not.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_base_threads::lock;
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_cluster_quorum::MetadataStore;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

/// If the controller has not answered by then, the followers are asked, too.
const HEAD_START: Duration = Duration::from_millis(500);
/// After that, they are asked at once for this long. Otherwise a client that reads group after group would wait for each.
const NO_HEAD_START_FOR: Duration = Duration::from_secs(5);
const FOLLOWER_LIMIT: Duration = Duration::from_secs(2);
const WARN_EVERY: Duration = Duration::from_secs(60);

pub struct LeaderCheck {
    metadata: Arc<MetadataStore>,
    controller_limit: Duration,
    controller_was_late: LastTime,
    warned: LastTime,
}

impl LeaderCheck {
    pub fn new(metadata: Arc<MetadataStore>, controller_limit: Duration) -> LeaderCheck {
        LeaderCheck {
            metadata,
            controller_limit,
            controller_was_late: LastTime::default(),
            warned: LastTime::default(),
        }
    }

    /// Whether this was still the partition's leader epoch at some time after the call.
    pub async fn confirm_epoch(&self, id: TopicIdPartition, epoch: LeaderEpoch) -> bool {
        let mut unconfirmed = Vec::new();
        let by_followers = async {
            give_head_start(&self.controller_was_late).await;
            unconfirmed = self.unconfirming_followers(id, epoch).await;
            unconfirmed.is_empty()
        };
        let is_confirmed = tokio::select! {
            biased;
            true = self.refresh_metadata() => true,
            true = by_followers => true,
            else => false,
        };

        if !is_confirmed {
            self.warn(id, &unconfirmed);
        }
        let image = self.metadata.image();
        is_confirmed && image.partition(id).is_some_and(|partition| partition.leader_epoch == epoch)
    }

    /// Whether the controller has brought this broker's metadata up to date in time.
    pub async fn refresh_metadata(&self) -> bool {
        matches!(timeout(self.controller_limit, self.metadata.refresh()).await, Ok(Ok(())))
    }

    /// The followers that a clean election may have chosen, and that do not answer or know a later epoch.
    async fn unconfirming_followers(&self, id: TopicIdPartition, epoch: LeaderEpoch) -> Vec<BrokerId> {
        let image = self.metadata.image();
        let Some(partition) = image.partition(id) else { return Vec::new() };

        let peers = self.metadata.peers();
        let unless_confirming = async |follower: BrokerId| {
            let Some(peers) = peers else { return Some(follower) };
            match peers.call_within(FOLLOWER_LIMIT, follower, PeerRequest::LeaderEpoch(id)).await {
                Ok(PeerResponse::LeaderEpoch(Some(known))) if known <= epoch => None,
                _ => Some(follower),
            }
        };

        // A running follower may have joined the ISR after this image.
        let is_running = |id: BrokerId| image.broker(id).is_some_and(|broker| !broker.fenced);
        let may_lead = |id: &BrokerId| partition.is_candidate(*id) || is_running(*id);
        let is_other_follower = |id: &BrokerId| ![partition.leader, image.local().broker_id].contains(id);
        let followers = partition.replicas.iter().copied().filter(is_other_follower);
        let answers: Vec<_> = followers.filter(may_lead).map(unless_confirming).collect();
        join_all(answers).await.into_iter().flatten().collect()
    }

    fn warn(&self, id: TopicIdPartition, followers: &[BrokerId]) {
        let image = self.metadata.image();
        let Some(topic) = image.topic_by_id(id.topic_id) else { return };
        if self.warned.is_within(WARN_EVERY) {
            return;
        }

        self.warned.set();
        let followers: Vec<String> = followers.iter().map(|id| format!("broker {id}")).collect();
        tracing::warn!(
            "requests to the coordinator of {}-{} are refused, since it may have been replaced: no controller answers, and there is no \
             confirmation from {}",
            topic.name,
            id.partition,
            followers.join(" and ")
        );
    }
}

/// When something has last happened.
#[derive(Default)]
struct LastTime(Mutex<Option<Instant>>);

impl LastTime {
    fn set(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    fn is_within(&self, time: Duration) -> bool {
        lock(&self.0).is_some_and(|at| at.elapsed() < time)
    }
}

/// Is cancelled if the controller answers in time.
async fn give_head_start(controller_was_late: &LastTime) {
    if !controller_was_late.is_within(NO_HEAD_START_FOR) {
        sleep(HEAD_START).await;
        controller_was_late.set();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_series_of_requests_waits_only_once_for_a_missing_controller() {
        let was_late = LastTime::default();
        let series = async || {
            let began = Instant::now();
            for _ in 0..1_000 {
                give_head_start(&was_late).await;
            }
            began.elapsed()
        };

        assert_eq!(series().await, HEAD_START);
        sleep(NO_HEAD_START_FOR).await;
        assert_eq!(series().await, HEAD_START);
    }
}
