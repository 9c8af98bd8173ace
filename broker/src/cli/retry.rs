//! Repeats requests while the leader of a partition changes, as it does in every rolling restart.

use std::time::{Duration, Instant};

use chronik_client::{ClientError, ResponseError};

/// Longer than an election after a broker has died.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// Repeats `request` while it fails with an error that `may_retry` accepts.
pub async fn with_retries<T>(
    may_retry: fn(&ClientError) -> bool,
    mut request: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut first_failure = None;
    loop {
        match request().await {
            Err(error)
                if may_retry(&error)
                    && first_failure.get_or_insert_with(Instant::now).elapsed() < RETRY_TIMEOUT =>
            {
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Whether the request has not reached any leader.
pub fn was_not_sent(error: &ClientError) -> bool {
    matches!(error, ClientError::Connect { .. } | ClientError::NoLeader { .. })
}

/// Whether a change of the leader explains the error. The request may have had its effect.
pub fn is_leader_change(error: &ClientError) -> bool {
    use ResponseError::*;
    match error {
        ClientError::Refused(refusal) => matches!(
            ResponseError::try_from_code(refusal.code),
            Some(NotLeaderOrFollower | LeaderNotAvailable | OffsetNotAvailable)
        ),
        other => was_not_sent(other) || matches!(other, ClientError::Io { .. }),
    }
}
