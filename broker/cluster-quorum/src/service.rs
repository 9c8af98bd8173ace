//! The requests of other brokers that the metadata store answers.

use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_base_threads::BoxFuture;
use chronik_cluster_peer::{Introduction, PeerRequest, PeerResponse, Reason, Service, ServiceError};
use chronik_logic_controller::BrokerRequest;

use super::MetadataStore;

impl MetadataStore {
    /// After a start, the image may be older than the epochs in which this broker has led.
    fn known_leader_epoch(&self, id: TopicIdPartition) -> Option<LeaderEpoch> {
        let image = self.has_caught_up().then(|| self.image())?;
        Some(image.partition(id)?.leader_epoch)
    }
}

impl Service for MetadataStore {
    fn serve(
        self: Arc<Self>,
        _: BrokerId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, ServiceError>> {
        Box::pin(async move {
            match request {
                PeerRequest::Quorum { to, request } => {
                    self.answer_member(to, *request).await.map(PeerResponse::Quorum)
                }
                PeerRequest::Controller(request) => {
                    Ok(PeerResponse::Controller(self.answer_broker(&request).await))
                }
                PeerRequest::Join(join) => {
                    let joined = self.request(BrokerRequest::Join(join)).await;
                    Ok(PeerResponse::Controller(joined.map(|answer| (answer, self.applied_offset()))))
                }
                PeerRequest::Snapshot { index, offset } => {
                    self.snapshot_part(index, offset).await.map(PeerResponse::Snapshot)
                }
                PeerRequest::Voters => Ok(PeerResponse::Voters(self.settled_quorum().await)),
                PeerRequest::LeaderEpoch(id) => Ok(PeerResponse::LeaderEpoch(self.known_leader_epoch(id))),
                _ => Err(ServiceError::Misrouted),
            }
        })
    }

    fn reason_to_refuse(&self, other: &Introduction) -> Option<(String, Reason)> {
        let restored = || format!("the disk of {other} is from before its last start, as in a backup");
        let excluded = self.why_excluded(other).map(|why| (why, Reason::Excluded));
        excluded.or_else(|| self.is_restored(other).then(|| (restored(), Reason::Restored)))
    }
}
