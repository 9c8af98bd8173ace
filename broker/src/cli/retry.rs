//! How long the tools wait while brokers restart. The client repeats Kafka's requests, and `cluster::admin` the others.

use std::fmt::Display;
use std::time::{Duration, Instant};

use chronik_client::{Client, ClientError};

use super::note_without_blocking;

/// Longer than an election after a broker has died, and than most restarts.
pub const RETRY_LIMIT: Duration = Duration::from_secs(30);
/// For what a command can do without.
pub const SHORT_RETRY_LIMIT: Duration = Duration::from_secs(5);
/// Enough to ask other bootstrap servers. A cluster that has never answered is more likely misconfigured than restarting.
const FIRST_ANSWER_LIMIT: Duration = Duration::from_millis(300);
/// What an [`Optional`] request gets even after the limit has passed.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// The usual pause between two attempts.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After this time, the user learns what a tool waits for.
pub const LONG_WAIT: Duration = Duration::from_secs(3);

/// Makes a new client survive restarts.
pub async fn enable(client: &mut Client) -> Result<(), ClientError> {
    client.set_retry_limit(FIRST_ANSWER_LIMIT);
    // From now on, it also knows the brokers that are not bootstrap servers.
    client.cluster(Some(&[])).await?;
    client.set_retry_limit(RETRY_LIMIT);
    client.on_long_wait(|error| note_wait(error));
    Ok(())
}

/// Tells the user why nothing happens.
pub fn note_wait(why: &dyn Display) {
    note_without_blocking(format_args!("Still trying: {why}"));
}

/// Awaits `work`, and tells the user why if that takes long.
pub async fn explained<T>(why: impl Display, work: impl Future<Output = T>) -> T {
    explained_after(LONG_WAIT, why, work).await
}

/// Like [`explained`], for work that usually takes a few seconds.
pub async fn explained_after<T>(delay: Duration, why: impl Display, work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    if let Ok(result) = tokio::time::timeout(delay, &mut work).await {
        return result;
    }
    note_wait(&why);
    work.await
}

/// Pauses between the attempts of one operation, until its time limit has passed.
pub struct RetryTimer {
    began: Instant,
    limit: Duration,
    pause: Duration,
    is_noted: bool,
}

impl RetryTimer {
    pub fn start(limit: Duration, pause: Duration) -> RetryTimer {
        RetryTimer { began: Instant::now(), limit, pause, is_noted: false }
    }

    /// Waits for the next attempt, or returns the error when the time is over. A long wait is explained to the user, once.
    pub async fn pause_after<E: Display>(&mut self, error: E) -> Result<(), E> {
        let waited = self.began.elapsed();
        if waited >= self.limit {
            return Err(error);
        }

        if waited >= LONG_WAIT && !self.is_noted {
            self.is_noted = true;
            note_wait(&error);
        }
        tokio::time::sleep(self.pause).await;
        Ok(())
    }
}

/// Requests whose results a command can do without. They share one limit, or each offline partition would add to the wait.
pub struct Optional {
    left: Duration,
}

impl Optional {
    pub fn within(limit: Duration) -> Optional {
        Optional { left: limit }
    }

    pub async fn get<T>(
        &mut self,
        client: &mut Client,
        request: impl AsyncFnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Option<T> {
        let usual = client.set_retry_limit(self.left);
        let began = Instant::now();
        // Without this, a broker that hangs would cost the timeout of a request.
        let result = tokio::time::timeout(self.left.max(ANSWER_LIMIT), request(&mut *client)).await;
        client.set_retry_limit(usual);

        let found = result.ok().and_then(Result::ok);
        if found.is_none() {
            self.left = self.left.saturating_sub(began.elapsed());
        }
        found
    }
}
