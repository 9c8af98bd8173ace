//! The transport for requests about transactions to other brokers.

use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::BoxFuture;
use chronik_cluster_peer::message::transactions::{TransactionAnswers, TransactionBatch};
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse, Peers};
use kafka_protocol::error::ResponseError;

/// A broker answers each batch soon, whatever becomes of its requests. After this time, it has probably lost its power.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Why a request to another broker has no answer. It may have had its effect, now or later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("there is no connection to other brokers yet")]
    NotConnected,
    #[error("earlier requests are not known here")]
    UnknownSession,
    #[error("the broker is stopping")]
    Stopping,
}

/// The other brokers of the cluster.
pub trait OtherBrokers: Send + Sync {
    /// Sends a batch, which the other broker answers with [`super::Transactions::serve`].
    ///
    /// # Errors
    /// The reason why there are no answers. The requests may have had their effect, now or later.
    fn ask(
        &self,
        to: BrokerId,
        batch: TransactionBatch,
    ) -> BoxFuture<'_, Result<TransactionAnswers, Unanswered>>;
}

impl OtherBrokers for Arc<Peers> {
    fn ask(
        &self,
        to: BrokerId,
        batch: TransactionBatch,
    ) -> BoxFuture<'_, Result<TransactionAnswers, Unanswered>> {
        Box::pin(async move {
            match self.call_within(ANSWER_LIMIT, to, PeerRequest::Transactions(batch)).await {
                Ok(PeerResponse::Transactions(answers)) => Ok(answers),
                Ok(_) => Err(PeerError::UnexpectedAnswer.into()),
                Err(e) => Err(e.into()),
            }
        })
    }
}

/// The error with this code.
pub(super) fn error_of(code: i16) -> ResponseError {
    ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError)
}
