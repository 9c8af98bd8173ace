//! The pause between the rounds of a promotion. While producers still write, it only watches the ends of their topics, which costs the
//! source much less than a round.

use std::time::Duration;

use anyhow::Result;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::source::{Position, SourceClient};

/// Clients wait for a promotion. Within these bounds, a pause is this many times as long as the round before it.
const PAUSE_MIN: Duration = Duration::from_millis(100);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);
const PAUSE_PER_ROUND_TIME: u32 = 10;
/// Producers that have written nothing for this long may have stopped.
const IDLE_AFTER: Duration = Duration::from_millis(400);
/// So many topics are enough to see that they have not.
const WATCHED_MAX: usize = 20;

pub(super) struct Pause {
    time: Duration,
    watched: Vec<String>,
}

impl Pause {
    /// `written` are the topics whose ends the round has found changed.
    pub fn after_round(round_time: Duration, longest: Duration, mut written: Vec<String>) -> Pause {
        written.truncate(WATCHED_MAX);
        Pause { time: (round_time * PAUSE_PER_ROUND_TIME).min(longest).max(PAUSE_MIN), watched: written }
    }

    /// Ends early if the link has `changed`, or if the producers seem to have stopped.
    ///
    /// # Errors
    /// If the source cannot be read.
    pub async fn wait(self, source: &mut SourceClient, changed: &mut watch::Receiver<()>) -> Result<()> {
        if self.watched.is_empty() || self.time <= IDLE_AFTER {
            // An error means that the pause is over.
            let _ = timeout(self.time, changed.changed()).await;
            return Ok(());
        }

        let topics: Vec<&str> = self.watched.iter().map(String::as_str).collect();
        let topology = source.topology(Some(topics.clone())).await?;
        let began = Instant::now();
        let (mut seen, mut seen_since) = (Vec::new(), began);
        while began.elapsed() < self.time && seen_since.elapsed() < IDLE_AFTER {
            let ends = source.offsets(&topology, &topics, Position::End).await?;
            let ends: Vec<_> = ends.into_values().map(Result::ok).collect();
            if ends != seen {
                (seen, seen_since) = (ends, Instant::now());
            }
            if timeout(PAUSE_MIN, changed.changed()).await.is_ok() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_spares_a_large_source_but_ends_with_the_quiet_period() {
        let ms = Duration::from_millis;
        let pause_ms =
            |round_ms, longest| Pause::after_round(ms(round_ms), longest, Vec::new()).time.as_millis();
        assert_eq!([5, 150, 3_000].map(|round_ms| pause_ms(round_ms, PAUSE_MAX)), [100, 1_500, 2_000]);
        assert_eq!([0, 700].map(|quiet_in_ms| pause_ms(150, ms(quiet_in_ms))), [100, 700]);
    }
}
