//! What a broker answers to others. The parts of a broker become available one after another while it starts, and the
//! quorum needs to be answered long before the rest is there.

use std::sync::{Arc, OnceLock, Weak};

use chronik_core::controller::BrokerRequest;

use super::{Introduction, PeerRequest, PeerResponse};
use crate::api::{Broker, relay};
use crate::controller::Controller;
use crate::quorum::MetadataStore;
use crate::replication::{Replication, progress};

/// See the module's documentation.
#[derive(Default)]
pub struct Services {
    /// Set once the broker belongs to a cluster.
    pub metadata: OnceLock<Weak<MetadataStore>>,
    /// Set together with `metadata`.
    pub controller: OnceLock<Weak<Controller>>,
    /// Set once the logs have been recovered.
    pub replication: OnceLock<Weak<Replication>>,
    /// Set once everything has been recovered.
    pub broker: OnceLock<Weak<Broker>>,
}

impl Services {
    fn metadata(&self) -> Result<Arc<MetadataStore>, String> {
        let metadata = self.metadata.get().ok_or("the broker is starting")?;
        metadata.upgrade().ok_or_else(|| "the broker is stopping".to_string())
    }

    /// The broker, for requests that need more than the metadata.
    ///
    /// # Errors
    /// When the broker has not been recovered yet.
    pub fn broker(&self) -> Result<Arc<Broker>, String> {
        let broker = self.broker.get().ok_or("the broker is starting")?;
        broker.upgrade().ok_or_else(|| "the broker is stopping".to_string())
    }

    fn replication(&self) -> Result<Arc<Replication>, String> {
        let replication = self.replication.get().and_then(Weak::upgrade);
        replication.ok_or_else(|| "the broker is starting or stopping".to_string())
    }

    /// Checks another broker, in addition to the checks of the handshake.
    ///
    /// # Errors
    /// The reason why no connection with it is possible.
    pub fn admit(&self, other: &Introduction) -> Result<(), String> {
        self.metadata().map_or(Ok(()), |metadata| metadata.admit(other))
    }

    /// Answers a request.
    ///
    /// # Errors
    /// The reason why it cannot be served.
    pub async fn answer(&self, caller: &Introduction, request: PeerRequest) -> Result<PeerResponse, String> {
        match request {
            PeerRequest::Ping => Ok(PeerResponse::Done),
            PeerRequest::Quorum { to, request } => {
                self.metadata()?.answer_member(to, *request).await.map(PeerResponse::Quorum)
            }
            PeerRequest::Controller(request) => {
                Ok(PeerResponse::Controller(self.metadata()?.answer_broker(&request).await))
            }
            PeerRequest::Join(join) => {
                let metadata = self.metadata()?;
                let joined = metadata.request(BrokerRequest::Join(join)).await;
                Ok(PeerResponse::Controller(joined.map(|answer| (answer, metadata.applied_offset()))))
            }
            PeerRequest::Snapshot { index, offset } => {
                self.metadata()?.snapshot_part(index, offset).await.map(PeerResponse::Snapshot)
            }
            PeerRequest::Voters => Ok(PeerResponse::Voters(self.metadata()?.settled_quorum().await)),
            PeerRequest::Heartbeat(heartbeat) => {
                let controller = self.controller.get().and_then(Weak::upgrade);
                let controller = controller.ok_or("the broker is starting or stopping")?;
                Ok(PeerResponse::Heartbeat(controller.heartbeat(heartbeat)))
            }
            PeerRequest::Replicate(question) => {
                self.replication()?.answer(caller.broker_id, question).await.map(PeerResponse::Replicated)
            }
            PeerRequest::CatchUp(request) => {
                let answers = self.replication()?.answer_behind(caller.broker_id, request).await;
                Ok(PeerResponse::Replicated(answers))
            }
            PeerRequest::Repair(request) => {
                self.replication()?.answer_damaged(request).await.map(PeerResponse::Repair)
            }
            PeerRequest::Transactions(batch) => {
                self.broker()?.txn.serve(caller.broker_id, batch).await.map(PeerResponse::Transactions)
            }
            PeerRequest::Sizes(partitions) => {
                Ok(PeerResponse::Sizes(progress::local_sizes(&*self.broker()?, &partitions)))
            }
            PeerRequest::Relay(request) => relay::answer(self.broker()?, caller.broker_id, *request).await,
        }
    }
}
