//! Tells operators when the disk is the limit: counts the time in which records wait for it, and logs when that begins and ends.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use chronik_base_threads::lock;

use crate::metrics::SaturationMetrics;

/// The disk is judged by periods of this length.
const PERIOD: Duration = Duration::from_secs(10);
/// It is at its limit from a period in which records have waited for half of the time, until one with less than a tenth.
const SATURATED_SHARE: f64 = 0.5;
const RELIEVED_SHARE: f64 = 0.1;

/// What records wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// The device of the write-ahead log, whose queue is full.
    Wal,
    /// The brake keeps the log to the rate of the segment writer.
    Segments,
}

/// Adds up the time in which anybody waits, however many do.
struct WaitingTime {
    counted_until: Instant,
}

impl WaitingTime {
    /// Returns the part of a wait that has not been counted yet.
    fn add(&mut self, began: Instant, ended: Instant) -> Duration {
        let new = ended.saturating_duration_since(began.max(self.counted_until));
        self.counted_until = self.counted_until.max(ended);
        new
    }
}

struct State {
    for_wal: WaitingTime,
    for_segments: WaitingTime,
    for_either: WaitingTime,
    period_began: Instant,
    waited_in_period: Duration,
}

pub struct Saturation {
    state: Mutex<State>,
    metrics: SaturationMetrics,
}

/// A wait for the disk, which is counted when this is dropped.
pub(crate) struct Wait<'a> {
    saturation: &'a Saturation,
    bottleneck: Bottleneck,
    began: Instant,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.saturation.count(self.bottleneck, self.began, Instant::now());
    }
}

impl Saturation {
    pub fn new(metrics: SaturationMetrics) -> Saturation {
        let now = Instant::now();
        let [for_wal, for_segments, for_either] = [(); 3].map(|()| WaitingTime { counted_until: now });
        let state =
            State { for_wal, for_segments, for_either, period_began: now, waited_in_period: Duration::ZERO };
        Saturation { state: Mutex::new(state), metrics }
    }

    pub(crate) fn begin_wait(&self, bottleneck: Bottleneck) -> Wait<'_> {
        Wait { saturation: self, bottleneck, began: Instant::now() }
    }

    fn count(&self, bottleneck: Bottleneck, began: Instant, ended: Instant) {
        let state = &mut *lock(&self.state);
        let (time, seconds) = match bottleneck {
            Bottleneck::Wal => (&mut state.for_wal, &self.metrics.waited_for_wal),
            Bottleneck::Segments => (&mut state.for_segments, &self.metrics.waited_for_segments),
        };
        seconds.inc_by(time.add(began, ended).as_secs_f64());
        state.waited_in_period += state.for_either.add(began, ended);
    }

    /// Ends the period if it is over; to be called often.
    pub(crate) fn judge(&self, now: Instant) {
        let mut state = lock(&self.state);
        let period = now.saturating_duration_since(state.period_began);
        if period < PERIOD {
            return;
        }
        let share = std::mem::take(&mut state.waited_in_period).div_duration_f64(period).min(1.0);
        state.period_began = now;

        if !self.is_saturated() && share >= SATURATED_SHARE {
            self.metrics.saturated.set(1);
            tracing::warn!(
                "the disk is at its limit: producers or followers have waited for it during {:.0}% of the last {} s, and are \
                 slowed down to its rate",
                100.0 * share,
                period.as_secs()
            );
        } else if self.is_saturated() && share < RELIEVED_SHARE {
            self.metrics.saturated.set(0);
            tracing::info!("the disk keeps up with the load again");
        }
    }

    /// Whether the disk is at its limit.
    pub fn is_saturated(&self) -> bool {
        self.metrics.saturated.get() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_at_its_limit_while_anybody_waits_for_much_of_the_time() {
        let metrics = SaturationMetrics::default();
        let saturation = Saturation::new(metrics.clone());
        let mut now = lock(&saturation.state).period_began;
        let mut period = |waiting_seconds| {
            for bottleneck in [Bottleneck::Wal, Bottleneck::Segments, Bottleneck::Wal] {
                saturation.count(bottleneck, now, now + Duration::from_secs(waiting_seconds));
            }
            now += PERIOD;
            saturation.judge(now);
            (saturation.is_saturated(), metrics.saturated.get())
        };
        assert_eq!(
            [4, 6, 2, 0, 4].map(&mut period),
            [(false, 0), (true, 1), (true, 1), (false, 0), (false, 0)]
        );
        assert_eq!((metrics.waited_for_wal.get(), metrics.waited_for_segments.get()), (16.0, 16.0));
    }
}
