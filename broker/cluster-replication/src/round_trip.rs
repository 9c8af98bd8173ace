//! The round trip to each leader, measured only while much is replicated from it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_peer::{PeerRequest, Peers};
use tokio::time::Instant;

use super::lock;

const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// The pings of one measurement. The fastest counts: the others have waited for a processor, or opened the connection.
const PINGS: usize = 3;

#[derive(Default)]
struct Measurement {
    /// When the newest measurement began.
    begun: Option<Instant>,
    /// The last result.
    round_trip: Duration,
}

#[derive(Default)]
pub struct RoundTrips(Arc<Mutex<BTreeMap<BrokerId, Measurement>>>);

impl RoundTrips {
    /// The last result, or zero. If that is old, another measurement begins.
    pub fn to(&self, leader: BrokerId, peers: &Arc<Peers>) -> Duration {
        let mut all = lock(&self.0);
        let Measurement { begun, round_trip } = all.entry(leader).or_default();
        if begun.is_none_or(|at| at.elapsed() >= MEASURE_EVERY) {
            *begun = Some(Instant::now());
            let all = self.0.clone();
            let peers = peers.clone();
            peers.clone().control().spawn(async move {
                if let Some(measured) = measure(leader, &peers).await {
                    lock(&all).entry(leader).or_default().round_trip = measured;
                }
            });
        }
        *round_trip
    }
}

async fn measure(leader: BrokerId, peers: &Arc<Peers>) -> Option<Duration> {
    let mut fastest = Duration::MAX;
    for _ in 0..PINGS {
        let sent = Instant::now();
        peers.call(leader, PeerRequest::Ping).await.ok()?;
        fastest = fastest.min(sent.elapsed());
    }
    Some(fastest)
}
