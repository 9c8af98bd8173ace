//! Who answers the requests of other brokers. The parts of a broker become available one after another while it starts, and
//! the quorum needs to be answered long before the rest is there.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::BoxFuture;
use thiserror::Error;

use super::{Introduction, PeerRequest, PeerResponse, Reason};

/// The parts of a broker that answer requests, in the order in which they start.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    Metadata,
    Controller,
    Replication,
    Broker,
}

/// Why a request is not served. The other broker gets the message.
#[derive(Debug, Error)]
pub enum ServiceError {
    #[error("the broker is starting")]
    Starting,
    #[error("the broker is stopping")]
    Stopping,
    #[error("the request is for another part of the broker")]
    Misrouted,
    #[error(transparent)]
    Refused(Box<dyn std::error::Error + Send + Sync>),
}

impl ServiceError {
    pub fn refused(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ServiceError {
        ServiceError::Refused(why.into())
    }
}

/// Answers the requests for one [`Part`].
pub trait Service: Send + Sync {
    fn serve(
        self: Arc<Self>,
        caller: BrokerId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, ServiceError>>;

    /// Why no connection with another broker is possible, in addition to the checks of the handshake. Only
    /// [`Part::Metadata`] is asked.
    fn reason_to_refuse(&self, _other: &Introduction) -> Option<(String, Reason)> {
        None
    }
}

/// The parts that have started.
#[derive(Default)]
pub struct Services([ArcSwapOption<Weak<dyn Service>>; 4]);

impl Services {
    /// Passes requests to `service` for as long as it exists. It replaces an earlier one.
    pub fn register(&self, part: Part, service: &Arc<impl Service + 'static>) {
        let service: Weak<dyn Service> = Arc::downgrade(service) as _;
        self.0[part as usize].store(Some(Arc::new(service)));
    }

    fn get(&self, part: Part) -> Result<Arc<dyn Service>, ServiceError> {
        let service = self.0[part as usize].load();
        service.as_ref().ok_or(ServiceError::Starting)?.upgrade().ok_or(ServiceError::Stopping)
    }

    /// See [`Service::reason_to_refuse`].
    pub(super) fn reason_to_refuse(&self, other: &Introduction) -> Option<(String, Reason)> {
        self.get(Part::Metadata).ok()?.reason_to_refuse(other)
    }

    /// Whether other brokers are checked against the metadata yet.
    pub fn has_metadata(&self) -> bool {
        self.get(Part::Metadata).is_ok()
    }

    pub(super) async fn answer(
        &self,
        caller: BrokerId,
        request: PeerRequest,
    ) -> Result<PeerResponse, ServiceError> {
        match request.part() {
            Some(part) => self.get(part)?.serve(caller, request).await,
            None => Ok(PeerResponse::Done),
        }
    }
}
