//! A broker that stops has all brokers upload what is left, since the whole cluster may be about to go.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::survey::Flush;
use super::{Tier, lock};

/// When the brokers are asked to upload, in seconds after the start. Each round costs an object for each active partition. Group
/// offsets need a second round, since they wait for the records that have arrived during their upload.
const ROUNDS: [u64; 3] = [0, 2, 5];
/// For a while after each round, the brokers look for work as often as with this upload interval.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const SHORT_INTERVAL_LASTS: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(100);

impl Tier {
    /// The upload interval, or less during a flush. The pauses of the tier's tasks are fractions of it.
    pub(super) fn current_interval(&self) -> Duration {
        let is_flushing = lock(&self.flush_requested).is_some_and(|at| at.elapsed() < SHORT_INTERVAL_LASTS);
        self.upload_interval().min(if is_flushing { SHORT_INTERVAL } else { Duration::MAX })
    }

    /// Whether a flush was requested after a record of this age had arrived.
    pub(super) fn is_flush_requested_for(&self, age: Duration) -> bool {
        lock(&self.flush_requested).is_some_and(|at| at.elapsed() <= age)
    }

    /// Waits until a backup has all that was acknowledged so far, at most for `limit`.
    pub async fn flush(&self, limit: Duration) {
        let since = Instant::now();
        let mut rounds = ROUNDS.into_iter().peekable();
        let flushed = async {
            loop {
                let is_round_due = rounds.next_if(|at| *at <= since.elapsed().as_secs()).is_some();
                let flush = if is_round_due { Flush::Now } else { Flush::WhenDue };
                // Without an active controller, nothing can be committed.
                let Ok(survey) = self.survey(flush).await else { return false };

                let mut ages_ms = survey.settings.values().filter_map(|lags| lags.recovery_point_age_ms);
                if ages_ms.any(|ms| u128::from(ms) < (survey.started - since).as_millis()) {
                    return true;
                }
                sleep(POLL).await;
            }
        };

        if self.may_write() && timeout(limit, flushed).await != Ok(true) {
            tracing::warn!(
                "tier: stopping although the newest records may not be backed up. They are still on the \
                 brokers' disks"
            );
        }
    }
}
