//! Finds out which other brokers this one cannot reach, for its heartbeats.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId};
use chronik_cluster_peer::{PeerRequest, Peers};
use chronik_logic_controller::Probes;
use futures::future::join_all;
use tokio::time::sleep;

use super::Controller;

/// The pause between two rounds, and how long an answer may take.
const PROBE: Duration = Duration::from_secs(1);

/// Runs until the controller is dropped.
pub async fn probe(controller: Weak<Controller>, peers: Arc<Peers>) {
    let mut probes = Probes::default();
    loop {
        sleep(PROBE).await;
        let Some((me, image)) =
            controller.upgrade().map(|controller| (controller.broker_id, controller.metadata.image()))
        else {
            return;
        };

        let others = image.brokers().values().filter(|other| other.is_active() && other.broker_id != me);
        let pings: Vec<_> = others.map(|other| ping(&peers, other.broker_id, other.broker_epoch)).collect();
        let results: BTreeMap<_, _> = join_all(pings).await.into_iter().collect();
        let unreachable = probes.round(&results, steady_ms());

        let Some(controller) = controller.upgrade() else { return };
        let before = controller.unreachable.send_replace(unreachable.clone());
        for id in unreachable.difference(&before) {
            tracing::warn!("broker {id} is not fenced, but this broker cannot reach it");
        }
    }
}

/// Returns the broker's id and epoch, and whether it has answered.
async fn ping(peers: &Arc<Peers>, id: BrokerId, epoch: BrokerEpoch) -> ((BrokerId, BrokerEpoch), bool) {
    let answer = peers.call_within(PROBE, id, PeerRequest::Ping).await;
    ((id, epoch), answer.is_ok())
}
