//! A leader loads a share-partition when a member fetches from it. Dead letters must not wait for a fetch, so the share
//! coordinator reminds the leaders to load the share-partitions that have unwritten ones.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_peer::PeerRequest;
use chronik_cluster_peer::message::share::ShareRequest;
use chronik_logic_coordinators::share::ShareKey;
use chronik_logic_coordinators::share::state::Shard;
use tokio::time::sleep;

use super::Shares;

const INTERVAL: Duration = Duration::from_secs(3);
/// The maximum number of share-partitions in one message.
const KEYS_MAX: usize = 500;

/// Runs as long as the broker does.
pub(super) async fn run(shares: Weak<Shares>) {
    loop {
        sleep(INTERVAL).await;
        let Some(shares) = shares.upgrade() else { return };

        let image = shares.metadata.image();
        let mut by_leader: BTreeMap<BrokerId, Vec<ShareKey>> = BTreeMap::new();
        for key in shares.store.coordinator.inspect(Shard::with_dead_letters).await.concat() {
            if let Some(p) = image
                .topic_by_id(key.partition.topic_id)
                .and_then(|topic| topic.partition(key.partition.partition))
            {
                by_leader.entry(p.leader).or_default().push(key);
            }
        }

        shares.open_led(&by_leader.remove(&shares.broker_id).unwrap_or_default());
        let Some(peers) = shares.metadata.peers() else {
            continue;
        };
        for (leader, keys) in by_leader.iter().filter(|(leader, _)| image.broker(**leader).is_some()) {
            for keys in keys.chunks(KEYS_MAX) {
                // The next round repeats what fails.
                let _ = peers
                    .call_within(INTERVAL, *leader, PeerRequest::Share(ShareRequest::Open(keys.to_vec())))
                    .await;
            }
        }
    }
}
