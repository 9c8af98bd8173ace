//! Figures for `/metrics` and the status page that take more than reading a counter: they need the disk or other
//! brokers. They are measured only when somebody asks.

pub mod group_details;
pub mod lag;
pub mod progress;
pub mod report;
mod space;

use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_monitoring::metrics::{Lags, Space};
use chronik_cluster_peer::{PeerRequest, PeerResponse};

use crate::broker::Broker;

/// How long to wait for the disks. A scrape omits their figures if they take longer.
const SPACE_LIMIT: Duration = Duration::from_secs(1);
/// How long to wait for the lag of groups: longer than for the answer of a leader.
const LAG_LIMIT: Duration = lag::ANSWER_LIMIT.saturating_add(Duration::from_millis(500));

/// The lag of the groups that this broker coordinates, and the use of its disks, as far as they are known in time.
pub async fn measure(broker: &Arc<Broker>) -> (Option<Arc<Lags>>, Option<Arc<Space>>) {
    if let Some(tier) = &broker.tier {
        tier.observe();
    }
    tokio::join!(
        broker.lags.get(LAG_LIMIT, |last| lag::measure(broker.clone(), last)),
        broker.space.get(SPACE_LIMIT, |_| space::measure(broker.clone())),
    )
}

/// Asks another broker, if it is running.
async fn ask(broker: &Broker, id: BrokerId, request: PeerRequest, limit: Duration) -> Option<PeerResponse> {
    let image = broker.metadata.image();
    image.broker(id).filter(|other| !other.fenced)?;
    broker.metadata.peers()?.call_within(limit, id, request).await.ok()
}
