//! Sends the changes of all partitions to the active controller together, one request at a time.

use std::sync::Arc;
use std::time::Duration;

use chronik_logic_controller::{BrokerAnswer, BrokerRequest, ControllerError, TierChange};
use kafka_protocol::error::ResponseError;
use tokio::sync::{mpsc, oneshot};

use super::Tier;

/// The maximum number of changes in one request, which become one entry of the metadata log.
pub(super) const CHANGES_MAX: usize = 100;
/// The pause between requests that are not full, since each is a flush on all brokers.
const PAUSE: Duration = Duration::from_millis(25);

/// A change, and who waits for it.
pub(super) type Commit = (TierChange, oneshot::Sender<Result<(), ControllerError>>);

impl Tier {
    /// Returns when this broker's metadata has the change. After an error, the change may still have been applied.
    pub(super) async fn commit(&self, change: TierChange) -> Result<(), ControllerError> {
        let (waiter, result) = oneshot::channel();
        // Both fail when the broker stops.
        let _ = self.commits.send((change, waiter));
        result.await.unwrap_or_else(|_| {
            Err(ControllerError::new(ResponseError::NotController, "The active controller did not answer"))
        })
    }
}

/// Runs until it is aborted.
pub(super) async fn send(tier: Arc<Tier>, mut waiting: mpsc::UnboundedReceiver<Commit>) {
    let mut commits = Vec::new();
    while waiting.recv_many(&mut commits, CHANGES_MAX).await > 0 {
        let is_full = commits.len() == CHANGES_MAX;
        let (changes, waiters): (Vec<_>, Vec<_>) =
            commits.drain(..).filter(|(_, waiter)| !waiter.is_closed()).unzip();

        let request = BrokerRequest::ChangeTiers { broker_id: tier.broker_id, changes };
        let results = match tier.metadata.request(request).await {
            Ok(BrokerAnswer::Isrs(results)) => results,
            Ok(_) => Vec::new(),
            Err(e) => vec![Err(e); waiters.len()],
        };
        for (waiter, result) in waiters.into_iter().zip(results) {
            _ = waiter.send(result);
        }

        if !is_full {
            tokio::time::sleep(PAUSE).await;
        }
    }
}
