//! Chooses how groups are written, by what the log measures while it runs.
//!
//! The [speed](super::estimates::Speed) of the disk decides how many groups are in flight at first. From time
//! to time a busy log then compares its current way of writing with another one ([`Tuner`]): it uses both alternately, in trials of
//! some tens of milliseconds, and changes to the other one if that has written more in nearly every pair of trials. A
//! worse way is abandoned after one or two pairs, so comparing costs less than a hundredth of the time while the disk
//! keeps its speed.

use crate::simulated_bug;

/// Groups at the start of a trial that do not count, because the previous trial still affects them.
const SETTLE_GROUPS: u32 = 8;
/// The first trial of a comparison has at least this many groups and this length. All others are as long as the first.
const TRIAL_GROUPS: u32 = 16;
const TRIAL_US: u64 = 20_000;
/// The pairs of trials that a change needs. The current way may be the better one in a single pair.
const PAIRS: u32 = 8;
/// Fewer pairs are enough if the other way has written [`CLEAR_FACTOR`] times as much in each.
const CLEAR_PAIRS: u32 = 3;
const CLEAR_FACTOR: f64 = 1.25;
/// The time between comparisons. It doubles whenever no other way was better, up to the maximum.
const REST_US: u64 = 10_000_000;
const REST_MAX_US: u64 = 600_000_000;
/// The minimum time between comparisons, as a multiple of the time that the last one took.
const REST_FACTOR: u64 = 100;
/// Replaces [`REST_FACTOR`] if the speed of the disk has changed meanwhile.
const RESTART_FACTOR: u64 = 10;

/// Chooses one of several ways `W` to write groups.
#[derive(Debug)]
pub struct Tuner<W> {
    current: W,
    others: Vec<W>,
    /// The index in `others` of the next way to compare.
    next: usize,
    rest_us: u64,
    /// After a [`Tuner::restart`], nothing is compared before this time.
    restart_at_us: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Resting { until_us: u64 },
    Comparing(Comparison),
}

#[derive(Debug)]
struct Comparison {
    started_us: u64,
    /// The length of each trial, known after the first one.
    trial_us: Option<u64>,
    /// Whether this trial uses the other way.
    is_other: bool,
    trial: Trial,
    /// Bytes per microsecond in the first trial of the pair.
    first: Option<f64>,
    won: u32,
    won_clearly: u32,
    lost: u32,
    /// The sums of the rates of the current and of the other way.
    current_rates: f64,
    other_rates: f64,
}

#[derive(Debug, Default)]
struct Trial {
    settled: u32,
    from_us: u64,
    groups: u32,
    busy_groups: u32,
    bytes: u64,
}

impl<W: Copy> Tuner<W> {
    /// Starts with `current`, and compares it with the first of the `others` as soon as the log is busy. Without
    /// `others`, it never changes.
    pub fn new(current: W, others: Vec<W>) -> Tuner<W> {
        let state = State::Resting { until_us: 0 };
        Tuner { current, others, next: 0, rest_us: REST_US, restart_at_us: 0, state }
    }

    /// Like [`Tuner::new`], but with a short rest after the last comparison, in case this happens often.
    pub fn restart(&mut self, current: W, others: Vec<W>) {
        let restart_at_us = self.restart_at_us;
        let state = State::Resting { until_us: self.restart_at_us };
        *self = Tuner { restart_at_us, state, ..Tuner::new(current, others) };
    }

    /// How to write the next group.
    pub fn way(&self) -> W {
        match &self.state {
            State::Comparing(comparison) if comparison.is_other => self.others[self.next],
            _ => self.current,
        }
    }

    /// A group has become durable. `busy` tells whether more was waiting or in flight at that moment. After a change to a
    /// better way, returns how many times as much it writes.
    pub fn wrote(&mut self, bytes: u64, busy: bool, now_us: u64) -> Option<f64> {
        simulated_bug!(NoModeComparison => return None);
        match &mut self.state {
            State::Resting { until_us } => {
                if now_us >= *until_us && !self.others.is_empty() {
                    self.state = State::Comparing(Comparison::new(now_us));
                }
                None
            }
            State::Comparing(comparison) => {
                let outcome = comparison.wrote(bytes, busy, now_us)?;
                let took_us = now_us.saturating_sub(comparison.started_us);
                self.end(outcome, took_us, now_us)
            }
        }
    }

    fn end(&mut self, outcome: Outcome, took_us: u64, now_us: u64) -> Option<f64> {
        let gain = match outcome {
            // No other way was used, so looking again costs nothing.
            Outcome::NotBusy => {
                self.state = State::Resting { until_us: now_us };
                return None;
            }
            Outcome::Worse => {
                self.next += 1;
                if self.next == self.others.len() {
                    self.next = 0;
                    self.rest_us = (self.rest_us * 2).min(REST_MAX_US);
                }
                None
            }
            Outcome::Better(gain) => {
                std::mem::swap(&mut self.current, &mut self.others[self.next]);
                self.next = 0;
                self.rest_us = REST_US;
                Some(gain)
            }
        };

        self.restart_at_us = now_us + took_us.saturating_mul(RESTART_FACTOR);
        let rest_us = self.rest_us.max(took_us.saturating_mul(REST_FACTOR));
        self.state = State::Resting { until_us: now_us + rest_us };
        gain
    }
}

enum Outcome {
    /// The disk does not limit the log at the moment, so there is nothing to compare.
    NotBusy,
    Worse,
    Better(f64),
}

impl Comparison {
    fn new(now_us: u64) -> Comparison {
        Comparison {
            started_us: now_us,
            trial_us: None,
            is_other: false,
            trial: Trial::default(),
            first: None,
            won: 0,
            won_clearly: 0,
            lost: 0,
            current_rates: 0.0,
            other_rates: 0.0,
        }
    }

    /// Counts a group for the current trial. Returns the outcome if that ends the comparison.
    fn wrote(&mut self, bytes: u64, busy: bool, now_us: u64) -> Option<Outcome> {
        let trial = &mut self.trial;
        if trial.settled < SETTLE_GROUPS {
            trial.settled += 1;
            trial.from_us = now_us;
            return None;
        }

        trial.groups += 1;
        trial.busy_groups += u32::from(busy);
        trial.bytes += bytes;

        // The first trial sets the length of all others, if the log was busy for three quarters of it.
        let elapsed_us = now_us.saturating_sub(trial.from_us).max(1);
        match self.trial_us {
            Some(trial_us) if elapsed_us < trial_us => return None,
            None if trial.groups < TRIAL_GROUPS || elapsed_us < TRIAL_US => return None,
            None if trial.busy_groups * 4 < trial.groups * 3 => return Some(Outcome::NotBusy),
            _ => {}
        }
        self.trial_us.get_or_insert(elapsed_us);

        let rate = trial.bytes as f64 / elapsed_us as f64;
        self.trial = Trial::default();
        if self.is_other {
            self.other_rates += rate;
        } else {
            self.current_rates += rate;
        }

        let Some(first) = self.first.take() else {
            self.first = Some(rate);
            self.is_other = !self.is_other;
            return None;
        };
        // The next pair begins with the way that ended this one, so that a load that grows or shrinks favours neither.
        let (current, other) = if self.is_other { (first, rate) } else { (rate, first) };
        self.end_pair(current, other)
    }

    fn end_pair(&mut self, current: f64, other: f64) -> Option<Outcome> {
        if other > current * 1.03 {
            self.won += 1;
            self.won_clearly += u32::from(other > current * CLEAR_FACTOR);
        } else {
            // One clear defeat is enough.
            self.lost += if other * CLEAR_FACTOR < current { 2 } else { 1 };
        }
        if self.lost > 1 {
            return Some(Outcome::Worse);
        }

        let pairs = self.won + self.lost;
        let is_decided = pairs == PAIRS || (pairs == CLEAR_PAIRS && self.won_clearly == pairs);
        is_decided.then(|| Outcome::Better(self.other_rates / self.current_rates.max(f64::MIN_POSITIVE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// A log whose load is limited by the disk. A way is the time that a group of 10,000 bytes takes.
    struct Log {
        tuner: Tuner<u64>,
        now_us: u64,
        busy: bool,
        written: u64,
    }

    impl Log {
        fn new(current: u64, others: &[u64]) -> Log {
            Log { tuner: Tuner::new(current, others.to_vec()), now_us: 0, busy: true, written: 0 }
        }

        /// Writes for a while, and returns the changes. The time of a group varies by a quarter.
        fn run(&mut self, seconds: u64) -> Vec<f64> {
            let end = self.now_us + seconds * SECOND;
            let mut changes = Vec::new();
            while self.now_us < end {
                let noise = self.written.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56;
                let group_us = self.tuner.way();
                self.now_us += group_us + group_us * noise / 1024;
                self.written += 1;
                changes.extend(self.tuner.wrote(10_000, self.busy, self.now_us));
            }
            changes
        }
    }

    #[test]
    fn a_bad_choice_is_corrected_under_load() {
        let mut log = Log::new(250, &[900, 200, 240]);
        let changes = log.run(120);
        assert_eq!(log.tuner.way(), 200);
        assert!(matches!(changes[..], [gain] if (1.1..1.4).contains(&gain)), "{changes:?}");
    }

    #[test]
    fn a_much_better_way_is_found_within_a_second_of_load() {
        let mut log = Log::new(4_000, &[1_000]);
        log.busy = false;
        log.run(100);
        log.busy = true;
        assert_eq!((log.run(1).len(), log.tuner.way()), (1, 1_000));
    }

    #[test]
    fn a_disk_that_changes_is_followed() {
        let mut log = Log::new(200, &[210]);
        assert!(log.run(60).is_empty());
        // From now on, the other way is the better one.
        (log.tuner.current, log.tuner.others[0]) = (5_000, 2_000);
        assert_eq!(log.run(2_000).len(), 1);
        assert_eq!(log.tuner.way(), 2_000);
    }

    #[test]
    fn the_best_way_stays_and_comparing_costs_little() {
        let mut alone = Log::new(200, &[]);
        alone.run(600);
        let mut log = Log::new(200, &[2_000, 205, 400, 200]);
        assert!(log.run(600).is_empty());
        let share = log.written as f64 / alone.written as f64;
        assert!(share > 0.99, "{share} of what the best way writes");
    }

    #[test]
    fn nothing_is_compared_while_the_disk_waits_for_the_load() {
        let mut log = Log::new(250, &[200]);
        log.busy = false;
        assert!(log.run(300).is_empty());
        assert_eq!(log.tuner.way(), 250);
        log.busy = true;
        assert_eq!(log.run(120).len(), 1);
    }
}
