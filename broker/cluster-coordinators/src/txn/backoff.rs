//! Retries requests of a producer whose last transaction is not complete yet.
//!
//! A producer may begin its next transaction before all markers of the last one are written. The error for this is
//! CONCURRENT_TRANSACTIONS, but some clients take long to retry: franz-go first looks for another leader, and requests
//! metadata at most every five seconds. Since writing the markers takes only about as long as a flush, the broker itself
//! retries for a moment, like Apache Kafka (`add.partitions.to.txn.retry.backoff.max.ms`).

use std::time::Duration;

use kafka_protocol::error::ResponseError;
use tokio::time::Instant;

/// How long to retry, as in Apache Kafka. Further requests on the same connection have to wait meanwhile.
pub const RETRY_TIMEOUT: Duration = Duration::from_millis(100);
/// About the duration of a flush on a fast disk. Doubled after each attempt.
const FIRST_BACKOFF: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(20);

/// Calls `attempt` until the last transaction is complete, or until `timeout` has passed. Each attempt must read the
/// state of the partition again, since the pending marker changes it.
///
/// # Errors
/// The error of the last attempt.
pub async fn until_complete<T, F>(timeout: Duration, attempt: impl Fn() -> F) -> Result<T, ResponseError>
where
    F: Future<Output = Result<T, ResponseError>>,
{
    let deadline = Instant::now() + timeout;
    let mut backoff = FIRST_BACKOFF;
    loop {
        let result = attempt().await;
        let left = deadline.saturating_duration_since(Instant::now());
        if !matches!(result, Err(ResponseError::ConcurrentTransactions)) || left.is_zero() {
            return result;
        }
        tokio::time::sleep(backoff.min(left)).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// The result and the number of attempts, if the transaction is complete at the attempt with the number `complete_at`.
    async fn attempts(timeout: Duration, complete_at: u32) -> (Result<u32, ResponseError>, u32) {
        let times = Cell::new(0);
        let answer = until_complete(timeout, || {
            times.set(times.get() + 1);
            let complete = times.get() >= complete_at;
            async move { if complete { Ok(7) } else { Err(ResponseError::ConcurrentTransactions) } }
        });
        (answer.await, times.get())
    }

    #[tokio::test]
    async fn attempts_are_repeated_until_the_transaction_is_complete() {
        let ample = Duration::from_secs(20);
        assert_eq!(attempts(ample, 1).await, (Ok(7), 1));
        assert_eq!(attempts(ample, 5).await, (Ok(7), 5));
        let (answer, times) = attempts(RETRY_TIMEOUT, u32::MAX).await;
        assert_eq!(answer, Err(ResponseError::ConcurrentTransactions));
        assert!((2..100).contains(&times), "{times}");
    }

    #[tokio::test]
    async fn other_errors_are_returned_immediately() {
        let times = Cell::new(0);
        let answer = until_complete(Duration::from_secs(20), || {
            times.set(times.get() + 1);
            async { Err::<(), _>(ResponseError::ProducerFenced) }
        });
        assert_eq!((answer.await, times.get()), (Err(ResponseError::ProducerFenced), 1));
    }
}
