//! Computes the age of stored times, although the system clock may step.
//!
//! Stored times are those of the system clock. It may be set back or ahead by any amount, while the broker runs or
//! while it is stopped, so the difference between two of its times means little. One rule holds for everything that
//! would be lost too early or block others for too long:
//!
//! **A stored time is as old as the broker has run since the clock showed it.**
//!
//! So neither a step nor the time in which the broker was stopped or its machine suspended makes anything older: nobody
//! could use the broker meanwhile. Whatever the clock shows, a period ends once the broker has run for that long, over
//! any number of restarts. For this, the broker stores its [`Span`]s. In case of doubt, a time counts as younger.
//!
//! This holds for the times of this machine only. Coordinators replace the times that other brokers have stored: see
//! [`crate::terms::Terms`].
//!
//! Deadlines within one run of the process need no stored time: see [`Now::steady_ms`]. The timestamps of records come
//! from their producers, and are compared with the clock itself: see [`Now::confirmed_ms`].

pub mod testing;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::simulated_bug;

/// The longest time between two moments at which the broker stores its spans, as long as the clock does not step.
pub const STORE_EVERY_MS: u64 = 60_000;
/// How long a killed broker may have kept running after the end of its last stored span.
const UNSTORED_MS: i64 = 2 * STORE_EVERY_MS as i64;
/// Smaller deviations are not steps: the two clocks are not read at the same moment.
const STEP_MIN_MS: i64 = 1_000;
/// How far a clock may be ahead of the other brokers' before retention follows theirs. Less may be due to the network.
const TOLERATED_LEAD_MS: i64 = 60_000;
/// How long the broker must have run after a step ahead until [`Now::confirmed_ms`] follows it.
const CONFIRMED_AFTER_MS: i64 = 3_600_000;
/// The most spans that are stored. Above this limit, the two with the smallest step between them are merged.
const SPANS_MAX: usize = 100;

/// A period in which the broker ran and the clock did not step, in ms since 1970 by that clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub from_ms: i64,
    pub to_ms: i64,
    /// It is the last one that its process has stored, so the broker may have run on after it. Release 0.3.0 does not store this.
    #[serde(default)]
    pub ends_run: bool,
}

impl Span {
    fn len_ms(&self) -> i64 {
        self.to_ms.saturating_sub(self.from_ms)
    }

    /// Merges two spans into one with their combined length. No time within them becomes older by this.
    fn joined(self, next: Span) -> Span {
        let len_ms = self.len_ms().saturating_add(next.len_ms());
        let to_ms = self.from_ms.saturating_add(len_ms).min(next.to_ms);
        Span { from_ms: to_ms.saturating_sub(len_ms), to_ms, ends_run: next.ends_run }
    }
}

/// Follows the system clock, and notices its steps.
#[derive(Clone, Debug)]
pub struct Clock {
    earlier: Arc<[Span]>,
    /// When the current span began, by both clocks.
    from_ms: i64,
    from_steady_ms: i64,
    /// The steady clock at the last call of [`Clock::now`].
    seen_steady_ms: i64,
}

impl Clock {
    /// Starts with the spans of earlier runs, oldest first. `clock_ms` is the system clock; `steady_ms` is a clock that
    /// never steps, and stands still while the machine is suspended.
    pub fn start(earlier: Vec<Span>, clock_ms: i64, steady_ms: i64) -> Clock {
        let mut clock = Clock {
            earlier: Arc::default(),
            from_ms: clock_ms,
            from_steady_ms: steady_ms,
            seen_steady_ms: steady_ms,
        };
        clock.store(earlier);
        clock
    }

    fn store(&mut self, mut spans: Vec<Span>) {
        while spans.len() > SPANS_MAX {
            let step_ms = |n: &usize| spans[n + 1].from_ms.abs_diff(spans[*n].to_ms);
            let Some(n) = (0..spans.len() - 1).min_by_key(step_ms) else { break };
            let next = spans.remove(n + 1);
            spans[n] = spans[n].joined(next);
        }
        self.earlier = spans.into();
    }

    /// The current time. If the clock has stepped since the last call, the second value is the size of the step.
    pub fn now(&mut self, clock_ms: i64, steady_ms: i64) -> (Now, Option<i64>) {
        let expected_ms = self.from_ms.saturating_add(steady_ms - self.from_steady_ms);
        let step_ms = clock_ms.saturating_sub(expected_ms);
        let stepped = step_ms.saturating_abs() >= STEP_MIN_MS;
        if stepped {
            // It may have stepped right after the last call, and times were stored since.
            let unseen_ms = steady_ms - self.seen_steady_ms;
            let mut spans = self.earlier.to_vec();
            spans.push(Span {
                from_ms: self.from_ms,
                to_ms: expected_ms.saturating_sub(unseen_ms),
                ends_run: false,
            });
            self.store(spans);
            self.from_ms = clock_ms.saturating_sub(unseen_ms);
            self.from_steady_ms = self.seen_steady_ms;
        }
        self.seen_steady_ms = steady_ms;
        let now = Now { clock_ms, steady_ms, from_ms: self.from_ms, earlier: self.earlier.clone() };
        (now, stepped.then_some(step_ms))
    }
}

/// The current time, with the history of the clock's steps.
#[derive(Clone, Debug)]
pub struct Now {
    /// The system clock, in ms since 1970: for times that are stored or returned to clients.
    pub clock_ms: i64,
    /// A monotonic clock, for deadlines within this process. It has no meaning in another process.
    pub steady_ms: i64,
    /// When the current span began, by the system clock.
    from_ms: i64,
    earlier: Arc<[Span]>,
}

/// For tests: a clock that has never stepped.
impl From<i64> for Now {
    fn from(ms: i64) -> Now {
        let always = Span { from_ms: i64::MIN / 2, to_ms: ms, ends_run: false };
        Now { clock_ms: ms, steady_ms: ms, from_ms: ms, earlier: Arc::new([always]) }
    }
}

impl Now {
    /// All spans, oldest first: to be stored, and passed to [`Clock::start`] at the next start.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans = self.earlier.to_vec();
        spans.push(self.span());
        spans
    }

    /// The current span, up to now.
    pub fn span(&self) -> Span {
        // The clock may be behind by less than a step.
        Span { from_ms: self.from_ms.min(self.clock_ms), to_ms: self.clock_ms, ends_run: true }
    }

    fn newest_first(&self) -> impl Iterator<Item = Span> {
        std::iter::once(self.span()).chain(self.earlier.iter().rev().copied())
    }

    /// How long the broker has run since the clock showed this time. Never negative.
    ///
    /// A time that the clock has shown twice counts as the later occurrence. A time that no span contains was stored by
    /// a version without spans: only the spans recorded since then count.
    pub fn age_ms(&self, stored_ms: i64) -> i64 {
        simulated_bug!(ClockBelieved => return self.clock_ms.saturating_sub(stored_ms));
        let mut later_ms: i64 = 0;
        let mut before_a_kill = None;
        let mut after_a_run = None;
        let mut between_spans = None;
        for (n, span) in self.newest_first().enumerate() {
            if (span.from_ms..=span.to_ms).contains(&stored_ms) {
                // A later run may have shown this time again, after it had last stored its span.
                return after_a_run.unwrap_or(later_ms.saturating_add(span.to_ms.saturating_sub(stored_ms)));
            }
            if n > 0 && span.to_ms < stored_ms {
                between_spans = between_spans.or(Some(later_ms));
                if stored_ms.saturating_sub(span.to_ms) <= UNSTORED_MS {
                    before_a_kill = before_a_kill.or(Some(later_ms));
                    after_a_run = after_a_run.or(span.ends_run.then_some(later_ms));
                }
            }
            later_ms = later_ms.saturating_add(span.len_ms());
        }
        // Stored a moment after this time was read, or before the clock was set back by less than a step.
        if (0..STEP_MIN_MS).contains(&stored_ms.saturating_sub(self.span().to_ms)) {
            return 0;
        }
        before_a_kill.or(between_spans).unwrap_or(later_ms)
    }

    /// Whether a stored deadline has passed. It was `period_ms` in the future when it was set.
    pub fn is_over(&self, deadline_ms: i64, period_ms: i64) -> bool {
        let period_ms = period_ms.max(1);
        self.age_ms(deadline_ms.saturating_sub(period_ms)) >= period_ms
    }

    /// The clock for comparisons with the timestamps of records, by which Kafka deletes them. It follows a step ahead, or a
    /// long stop, only after the broker has run for an hour: until then, a wrong clock can be corrected before it costs
    /// records.
    pub fn confirmed_ms(&self) -> i64 {
        let mut confirmed_ms = self.clock_ms;
        let mut later_ms = 0;
        for span in self.newest_first() {
            confirmed_ms = confirmed_ms.min(span.to_ms.saturating_add(later_ms));
            later_ms = span.len_ms().saturating_add(later_ms);
            if later_ms >= CONFIRMED_AFTER_MS {
                break;
            }
        }
        confirmed_ms
    }

    /// Like [`Now::confirmed_ms`], but at most a minute after the time that a majority of all clocks has reached, with those of the
    /// other brokers. A leader deletes records for all replicas, so its clock alone must not decide.
    pub fn agreed_ms(&self, mut others_ms: Vec<i64>) -> i64 {
        others_ms.push(self.clock_ms);
        others_ms.sort_unstable();
        let majority_ms = others_ms[(others_ms.len() - 1) / 2];
        self.confirmed_ms().min(majority_ms.saturating_add(TOLERATED_LEAD_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::testing::*;
    use super::*;

    #[test]
    fn a_clock_that_is_ahead_of_the_majority_does_not_count() {
        let agreed = |own: i64, others: &[i64]| Now::from(own).agreed_ms(others.to_vec());
        assert_eq!(agreed(YEAR, &[]), YEAR);
        assert_eq!([agreed(YEAR, &[DAY]), agreed(YEAR, &[DAY, DAY])], [DAY + TOLERATED_LEAD_MS; 2]);
        assert_eq!([agreed(DAY, &[0, DAY]), agreed(DAY, &[YEAR, YEAR]), agreed(DAY, &[DAY - 5])], [DAY; 3]);
    }

    #[test]
    fn a_time_that_was_shown_again_just_before_a_kill_is_young() {
        // The clock was set back from 50 s to 40 s. The broker stored that, used the time 42 s, and was killed.
        let spans = vec![
            Span { from_ms: 0, to_ms: 50_000, ends_run: false },
            Span { from_ms: 40_000, to_ms: 41_000, ends_run: true },
        ];
        let (now, _) = Clock::start(spans, 30_000, 0).now(31_000, 1_000);
        assert_eq!(now.age_ms(42_000), 1_000);
    }

    #[test]
    fn only_the_time_in_which_the_broker_ran_makes_older() {
        for step in [2_000, 2 * HOUR, 3 * DAY, YEAR] {
            for step in [step, -step] {
                let mut machine = Machine::new();
                let stored = machine.run(10 * DAY).clock_ms;
                assert_eq!(machine.run(HOUR).now().age_ms(stored), HOUR);
                // While it runs.
                assert_eq!(machine.step(step).now().age_ms(stored), HOUR, "{step}");
                let later = machine.clock_ms;
                assert_eq!(machine.now().age_ms(later), 0);
                assert_eq!(machine.run(1_000).now().age_ms(later), 1_000);
                // While it is stopped.
                let age = machine.restart(step).now().age_ms(stored);
                assert_eq!(age, HOUR + 1_000, "{step}");
                assert_eq!(machine.now().age_ms(later), 1_000, "{step}");
                // The clock is right again.
                assert_eq!(machine.step(-2 * step).run(500).now().age_ms(later), 1_500, "{step}");
            }
        }
    }

    #[test]
    fn restarts_put_nothing_off() {
        for (ran, stopped) in [(DAY, 5_000), (HOUR, 23 * HOUR), (60_000, 10_000), (DAY, -HOUR)] {
            let mut machine = Machine::new();
            let stored = machine.run(0).clock_ms;
            let mut total = 0;
            while total < 7 * DAY {
                machine.run(ran).restart(stopped);
                total += ran;
            }
            let age = machine.now().age_ms(stored);
            // Spans that were joined, and times that the clock has shown twice, may count for less.
            assert!((6 * DAY..=total).contains(&age), "{} hours of {}", age / HOUR, total / HOUR);
        }
    }

    /// While a task visits all partitions with one time, producers append at later ones.
    #[test]
    fn what_was_stored_a_moment_later_has_no_age() {
        let mut machine = Machine::new();
        let now = machine.run(2 * DAY).now();
        assert_eq!([0, 1, 999].map(|ms| now.age_ms(now.clock_ms + ms)), [0; 3]);
        assert_eq!(machine.step(-999).now().age_ms(now.clock_ms), 0);
    }

    #[test]
    fn what_no_span_contains_counts_as_young() {
        // By a program that did not store its spans: only what was seen since counts.
        let mut machine = Machine::new();
        assert_eq!(machine.run(HOUR).now().age_ms(BEGIN - 30 * DAY), HOUR);
        assert_eq!(machine.now().age_ms(BEGIN + YEAR), HOUR);
        // By such a program, between two lives of this one.
        let between = machine.clock_ms + DAY;
        assert_eq!(machine.restart(2 * DAY).run(1_000).now().age_ms(between), 1_000);
        // With a clock that was ahead.
        let ahead = machine.clock_ms + YEAR;
        assert_eq!(machine.restart(5_000).run(1_000).now().age_ms(ahead), 1_000);
    }

    #[test]
    fn what_was_stored_just_before_a_kill_grows_older_over_restarts() {
        let mut machine = Machine::new();
        let stored = machine.run(DAY).step(YEAR).run(1_000).clock_ms + 50_000;
        for n in 1..=3 {
            let back = if n == 1 { -YEAR } else { 5_000 };
            assert_eq!(machine.restart(back).run(HOUR).now().age_ms(stored), n * HOUR);
        }
    }

    #[test]
    fn a_step_is_reported_once_and_a_slow_reader_is_none() {
        let mut clock = Clock::start(Vec::new(), BEGIN, 0);
        assert_eq!(clock.now(BEGIN + 5_900, 5_000).1, None);
        assert_eq!(clock.now(BEGIN + 9_100, 10_000).1, None);
        assert_eq!(clock.now(BEGIN + 15_000 - YEAR, 15_000).1, Some(-YEAR));
        let (now, step) = clock.now(BEGIN + 20_000 - YEAR, 20_000);
        assert_eq!((step, now.spans().len()), (None, 2));
        // Stored after the step, before it was noticed.
        assert_eq!(now.age_ms(BEGIN + 12_000 - YEAR), 8_000);
    }

    #[test]
    fn deadlines_are_over_when_their_period_is() {
        let mut machine = Machine::new();
        let deadline = machine.run(DAY).clock_ms + HOUR;
        for _ in 0..3 {
            assert!(!machine.step(YEAR).now().is_over(deadline, HOUR));
            assert!(!machine.restart(-2 * YEAR).run(20 * 60_000 - 1).now().is_over(deadline, HOUR));
        }
        assert!(machine.run(3).now().is_over(deadline, HOUR));
        for now in [5, 6] {
            assert_eq!(Now::from(now).is_over(6, 0), now == 6);
            assert_eq!(Now::from(now).is_over(6, 3), now == 6);
        }
        assert!(!Now::from(BEGIN).is_over(i64::MAX, i64::MAX));
    }

    #[test]
    fn records_are_judged_by_a_confirmed_clock() {
        let mut machine = Machine::new();
        assert_eq!(machine.run(60_000).now().confirmed_ms(), machine.clock_ms);
        let right = machine.clock_ms;
        assert_eq!(machine.step(YEAR).now().confirmed_ms(), right);
        assert_eq!(machine.run(HOUR - 1).now().confirmed_ms(), right + HOUR - 1);
        // Corrected in time.
        assert_eq!(machine.step(-YEAR).now().confirmed_ms(), right + HOUR - 1);
        assert_eq!(machine.run(1_000).now().confirmed_ms(), right + HOUR + 999);
        // Or it is the truth.
        let before = machine.clock_ms;
        assert_eq!(machine.restart(8 * DAY).now().confirmed_ms(), before);
        assert_eq!(machine.run(HOUR).now().confirmed_ms(), before + 8 * DAY + HOUR);
        // A clock that was set back keeps more.
        assert_eq!(machine.step(-YEAR).now().confirmed_ms(), machine.clock_ms);
        assert_eq!(Now::from(5).confirmed_ms(), 5);
    }

    #[test]
    fn many_restarts_need_little_space() {
        let mut machine = Machine::new();
        let stored = machine.clock_ms;
        for n in 0..1_000 {
            machine.run(60_000).restart(if n == 500 { YEAR } else { 3_000 });
        }
        assert!(machine.now().spans().len() <= SPANS_MAX + 1);
        let age = machine.now().age_ms(stored);
        assert!((900 * 60_000..=1_000 * 60_000).contains(&age), "{} minutes", age / 60_000);
    }
}
