//! What a broker answers to others. The parts of a broker become available one after another while it starts, and the
//! quorum needs to be answered long before the rest is there.

use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwapOption;
use chronik_core::controller::BrokerRequest;

use super::{Introduction, PeerRequest, PeerResponse, Reason};
use crate::api::{Broker, relay};
use crate::controller::Controller;
use crate::monitoring::{lag, report};
use crate::quorum::MetadataStore;
use crate::replication::{Replication, progress};

/// See the module's documentation.
#[derive(Default)]
pub struct Services {
    /// Set once the broker belongs to a cluster, and again if its disk becomes a new member.
    pub metadata: ArcSwapOption<Weak<MetadataStore>>,
    /// Set together with `metadata`.
    pub controller: OnceLock<Weak<Controller>>,
    /// Set once the logs have been recovered.
    pub replication: OnceLock<Weak<Replication>>,
    /// Set once everything has been recovered.
    pub broker: OnceLock<Weak<Broker>>,
}

impl Services {
    fn metadata(&self) -> Result<Arc<MetadataStore>, String> {
        let metadata = self.metadata.load_full().ok_or("the broker is starting")?;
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
    pub fn admit(&self, other: &Introduction) -> Result<(), (String, Reason)> {
        let Ok(metadata) = self.metadata() else { return Ok(()) };
        metadata.admit(other).map_err(|why| (why, Reason::Excluded))?;
        match metadata.is_restored(other) {
            true => Err((
                format!("the disk of {other} is from before its last start, as in a backup"),
                Reason::Restored,
            )),
            false => Ok(()),
        }
    }

    /// Whether [`Services::admit`] can check anything yet.
    pub fn has_metadata(&self) -> bool {
        self.metadata().is_ok()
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
            PeerRequest::Unread(questions) => {
                let broker = self.broker()?;
                Ok(PeerResponse::Unread(lag::answer(&broker, &questions).await))
            }
            PeerRequest::Report => Ok(PeerResponse::Report(Box::new(report::own(&self.broker()?).await))),
            PeerRequest::Relay(request) => relay::answer(self.broker()?, caller.broker_id, *request).await,
        }
    }
}
