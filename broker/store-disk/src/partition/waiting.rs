//! How a request waits for its records. The partition ends the wait when the records are durable or committed, whichever the
//! request asked for, or with the reason why this broker cannot confirm that.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use kafka_protocol::error::ResponseError;
use thiserror::Error;
use tokio::sync::oneshot;

/// Why a wait has ended early. The records may be in the log or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Unconfirmed {
    #[error("this broker no longer leads the partition")]
    NotLeader,
    #[error("the other replicas have not stored the records in time")]
    TimedOut,
    #[error("the write-ahead log has failed")]
    Failed,
}

impl Unconfirmed {
    pub fn response_error(self) -> ResponseError {
        match self {
            Unconfirmed::NotLeader => ResponseError::NotLeaderOrFollower,
            Unconfirmed::TimedOut => ResponseError::RequestTimedOut,
            Unconfirmed::Failed => ResponseError::KafkaStorageError,
        }
    }
}

/// The partition's end of a wait. If it is dropped, the log has failed.
pub type Waiter = oneshot::Sender<Result<(), Unconfirmed>>;

/// The request's end of a wait.
#[derive(Debug)]
pub struct Confirmation {
    ended: oneshot::Receiver<Result<(), Unconfirmed>>,
    for_others: bool,
}

impl Confirmation {
    /// `for_others` is true if the wait depends on other brokers, which may never answer.
    pub fn begin(for_others: bool) -> (Waiter, Confirmation) {
        let (waiter, ended) = oneshot::channel();
        (waiter, Confirmation { ended, for_others })
    }

    pub fn waits_for_others(&self) -> bool {
        self.for_others
    }

    /// Waits no longer than `until` for other brokers. This broker's own log is always waited for.
    ///
    /// # Errors
    /// See [`Unconfirmed`].
    pub async fn until(&mut self, until: Instant) -> Result<(), Unconfirmed> {
        if self.for_others {
            tokio::time::timeout_at(until.into(), self).await.unwrap_or(Err(Unconfirmed::TimedOut))
        } else {
            self.await
        }
    }
}

impl Future for Confirmation {
    type Output = Result<(), Unconfirmed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.ended).poll(context).map(|ended| ended.unwrap_or(Err(Unconfirmed::Failed)))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;
    use crate::partition::Acknowledge;
    use crate::testing::TestStorage;

    /// As if there were other replicas.
    #[test]
    fn a_wait_ends_with_what_became_of_the_records() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let partition = storage.partition(id).unwrap();
        storage.set_commit_limit(id, 0);
        let batch = Bytes::from(BatchBuilder::new().record(0, None, None).build());
        let append = |storage: &TestStorage| match storage.append(&partition, &batch).unwrap().1.acknowledge {
            Acknowledge::When(committed) => committed,
            Acknowledge::Now => panic!("acknowledged before it was committed"),
        };
        let (mut first, second) = (append(&storage), append(&storage));
        storage.settle();
        let ended = storage.runtime.block_on(first.until(Instant::now()));
        assert_eq!((ended, partition.high_watermark()), (Err(Unconfirmed::TimedOut), 0));
        storage.set_commit_limit(id, 2);
        assert_eq!((storage.runtime.block_on(second), partition.high_watermark()), (Ok(()), 2));
        let third = append(&storage);
        partition.replication().resign();
        assert_eq!(storage.runtime.block_on(third), Err(Unconfirmed::NotLeader));
    }
}
