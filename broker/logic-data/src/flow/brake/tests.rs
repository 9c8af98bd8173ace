//! The brake between a model of producers that saturate a broker, and one of a disk that the log and the segment writer share.

use std::collections::VecDeque;

use chronik_rig::level::{self, Level};
use proptest::prelude::*;

use super::*;
use crate::flow::pacing::{copy_lag, turn_bytes};

const WINDOW: u64 = 128 << 20;
/// The model advances by the time in which the disk could write this much.
const STEP_BYTES: f64 = 128e3;
/// An interval of the results is the time in which the disk could write this much: about a second on the slowest disks.
const INTERVAL_BYTES: f64 = 32e6;

#[derive(Clone, Copy, Debug)]
struct Setup {
    bytes_per_second: f64,
    partitions: usize,
    /// What syncing a segment really costs, in bytes. The brake assumes [`SYNC_BYTES`].
    sync_bytes: u64,
    batch_bytes: u64,
    seed: u64,
}

/// The turns of the writer that overlap. The planner learns of them together.
struct Round {
    partitions: Vec<(usize, u64)>,
    work_left: f64,
    began: Duration,
}

struct Model {
    setup: Setup,
    now: Duration,
    end: u64,
    /// The position of each partition's unwritten batches.
    unwritten: Vec<VecDeque<u64>>,
    /// What is left of the current pass, with the next partition last.
    pass: Vec<usize>,
    pass_end: u64,
    round: Option<Round>,
    planner: Planner,
    accounts: Accounts,
    /// The bytes that the log may still write in this step.
    log_budget: f64,
}

/// What has happened in one interval.
#[derive(Clone, Copy, Debug, Default)]
struct Interval {
    /// The admitted bytes, and all work of the disk, as parts of its bandwidth.
    admitted: f64,
    busy: f64,
    lag: u64,
}

impl Model {
    fn new(setup: Setup) -> Model {
        Model {
            setup,
            now: Duration::ZERO,
            end: 0,
            unwritten: vec![VecDeque::new(); setup.partitions],
            pass: Vec::new(),
            pass_end: 0,
            round: None,
            planner: Planner::new(WINDOW, WalPosition(0)),
            accounts: Accounts::default(),
            log_budget: 0.0,
        }
    }

    fn backlog(&self) -> Vec<Unwritten> {
        let of = |batches: &VecDeque<u64>| {
            Some(Unwritten {
                oldest: WalPosition(*batches.front()?),
                bytes: batches.len() as u64 * self.setup.batch_bytes,
            })
        };
        self.unwritten.iter().filter_map(of).collect()
    }

    fn lag(&self) -> u64 {
        self.end
            - self.unwritten.iter().filter_map(|batches| batches.front().copied()).min().unwrap_or(self.end)
    }

    /// Writes batches to random partitions, as far as the brake and this many bytes of the disk allow. Returns their size.
    fn produce(&mut self, disk_bytes: f64) -> f64 {
        let brake = self.planner.brake();
        let before = self.end;
        self.log_budget = self.log_budget.min(0.0) + disk_bytes;
        while self.log_budget > 0.0 {
            if let Some(brake) = brake.filter(|brake| self.end >= brake.from.0) {
                self.accounts.fill(brake.limit.bytes_per_second(WalPosition(self.end)), self.now);
                if self.accounts.wait(Account::Producers).is_some() {
                    break;
                }
                self.accounts.charge(Account::Producers, self.setup.batch_bytes);
            }
            self.setup.seed = self.setup.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            self.unwritten[(self.setup.seed >> 33) as usize % self.setup.partitions].push_back(self.end);
            self.end += self.setup.batch_bytes;
            self.log_budget -= self.setup.batch_bytes as f64;
        }
        (self.end - before) as f64
    }

    fn update_brake(&mut self) {
        self.planner.log_grew(WalPosition(self.end), self.now);
        if self.planner.is_plan_due() {
            self.planner.plan(self.backlog());
        }
    }

    /// Begins a round as the segment writer would, if it has work that is due.
    fn begin_round(&mut self) {
        self.update_brake();
        let is_behind =
            self.end - self.pass_end >= copy_lag(WINDOW) || self.planner.pressure() > Pressure::NONE;
        if self.pass.is_empty() && is_behind {
            self.pass_end = self.end;
            self.pass =
                (0..self.setup.partitions).filter(|index| !self.unwritten[*index].is_empty()).collect();
            self.pass.sort_by_key(|index| std::cmp::Reverse(self.unwritten[*index][0]));
        }

        let mut bytes_left = turn_bytes(self.planner.record_rate()) as u64;
        let mut partitions = Vec::new();
        while partitions.len() < 16
            && bytes_left > 0
            && let Some(index) = self.pass.pop()
        {
            let batches =
                (self.unwritten[index].len() as u64).min(bytes_left.div_ceil(self.setup.batch_bytes));
            bytes_left = bytes_left.saturating_sub(batches * self.setup.batch_bytes);
            partitions.push((index, batches));
        }

        let work =
            partitions.iter().map(|(_, batches)| batches * self.setup.batch_bytes + self.setup.sync_bytes);
        let work_left = work.sum::<u64>() as f64;
        self.round = (!partitions.is_empty()).then_some(Round { partitions, work_left, began: self.now });
    }

    fn end_round(&mut self, round: &Round) {
        for &(index, batches) in &round.partitions {
            self.unwritten[index].drain(..batches as usize);
            if let Some(&oldest) = self.unwritten[index].front().filter(|oldest| **oldest < self.pass_end) {
                self.pass
                    .insert(self.pass.partition_point(|other| self.unwritten[*other][0] > oldest), index);
            }
        }
        let bytes = round.partitions.iter().map(|(_, batches)| batches * self.setup.batch_bytes).sum();
        self.planner.wrote(bytes, round.partitions.len(), self.now - round.began);
    }

    /// Lets the writer use up to this many bytes of the disk, within a step of this length. Returns how many it has used.
    fn write_segments(&mut self, disk_bytes: f64, step: Duration) -> f64 {
        let (began, mut used) = (self.now, 0.0);
        while used < disk_bytes
            && let Some(mut round) = self.round.take()
        {
            let part = round.work_left.min(disk_bytes - used);
            used += part;
            round.work_left -= part;
            self.now = began + step.mul_f64(used / disk_bytes);
            if round.work_left > 0.0 {
                self.round = Some(round);
                break;
            }
            self.end_round(&round);
            self.begin_round();
        }
        self.now = began + step;
        used
    }

    /// Runs for so many intervals of a disk with this part of its usual rate.
    fn run(&mut self, speed: f64, intervals: usize) -> Vec<Interval> {
        let step = Duration::from_secs_f64(STEP_BYTES / (speed * self.setup.bytes_per_second));
        let mut interval = || {
            let mut result = Interval::default();
            for _ in 0..(INTERVAL_BYTES / STEP_BYTES) as usize {
                if self.round.is_none() {
                    self.begin_round();
                }
                // Unless the brake holds it back, the log crowds out the writer.
                let admitted = self.produce(if self.round.is_some() { 0.8 * STEP_BYTES } else { STEP_BYTES });
                let written = self.write_segments((STEP_BYTES - admitted).max(0.0), step);
                result.admitted += admitted / INTERVAL_BYTES;
                result.busy += (admitted + written) / INTERVAL_BYTES;
            }
            Interval { lag: self.lag(), ..result }
        };
        (0..intervals).map(|_| interval()).collect()
    }
}

impl Setup {
    /// The part of the bandwidth that can be admitted at best, if each partition is written once for each window.
    fn best_share(&self) -> f64 {
        let syncs = (self.partitions as u64).min(WINDOW / self.batch_bytes).max(WINDOW / (2 << 20));
        WINDOW as f64 / (2 * WINDOW + syncs * self.sync_bytes) as f64
    }

    /// The intervals in which the writer gets through all partitions once.
    fn intervals_per_pass(&self) -> usize {
        (WINDOW as f64 / self.best_share() / INTERVAL_BYTES).ceil() as usize
    }
}

fn setups() -> impl Strategy<Value = Setup> {
    let rates = prop::sample::select(&[10e6, 25e6, 125e6, 600e6, 3e9][..]);
    // A case with 10,000 partitions takes half a minute.
    let most = if Level::current() == Level::Push { 2_000 } else { 10_000 };
    let partitions = prop::sample::select(vec![1, 6, 100, 1_000, most]);
    let batches = prop::sample::select(&[8 << 10, 16 << 10, 256 << 10][..]);
    (rates, partitions, (16 << 10)..(128_u64 << 10), batches, any::<u64>()).prop_map(
        |(bytes_per_second, partitions, sync_bytes, batch_bytes, seed)| Setup {
            bytes_per_second,
            partitions,
            sync_bytes,
            batch_bytes,
            seed,
        },
    )
}

/// Runs until the brake has settled, and checks that it never stalls, and then is even, keeps the disk busy, and keeps the
/// backlog in memory.
fn check_settles(model: &mut Model, speed_before: f64, speed: f64) {
    let setup = model.setup;
    let settling = model.run(speed, 4 * setup.intervals_per_pass());
    let least = setup.best_share() * speed_before.min(speed) / speed / 8.0;
    for interval in &settling {
        assert!(interval.admitted >= least, "stalls at {speed}: {settling:.2?}");
        assert!(interval.lag <= WINDOW * 5 / 4, "falls far behind at {speed}: {settling:.2?}");
    }

    let settled = model.run(speed, 2 * setup.intervals_per_pass());
    let mean = settled.iter().map(|interval| interval.admitted).sum::<f64>() / settled.len() as f64;
    assert!(mean >= 0.9 * setup.best_share(), "{mean} of {} at {speed}", setup.best_share());
    for interval in &settled {
        assert!((interval.admitted / mean - 1.0).abs() <= 0.15, "oscillates at {speed}: {settled:.2?}");
        assert!(interval.busy >= 0.9, "leaves the disk idle at {speed}: {settled:.2?}");
        assert!(interval.lag <= WINDOW, "reads back at {speed}: {settled:.2?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: level::cases(40), max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn a_saturated_log_settles_at_the_rate_of_the_disk_also_when_that_drops_to_a_tenth_and_returns(setup in setups()) {
        let mut model = Model::new(setup);
        for (before, speed) in [(1.0, 1.0), (1.0, 0.1), (0.1, 1.0)] {
            check_settles(&mut model, before, speed);
        }
    }
}

const MIB: u64 = 1 << 20;

/// A writer that writes 100 MiB a second, behind a log that has grown at this rate, and whose oldest unwritten record is so old.
fn planner(growth_mib: u64, lag_mib: u64) -> Planner {
    let mut planner = Planner::new(WINDOW, WalPosition(1 << 30));
    planner.wrote(100 * MIB, 0, Duration::from_secs(1));
    for second in 1..=20 {
        planner.log_grew(WalPosition((1 << 30) + second * growth_mib * MIB), Duration::from_secs(second));
    }
    planner
        .plan(vec![Unwritten { oldest: WalPosition(planner.end.0 - lag_mib * MIB), bytes: lag_mib * MIB }]);
    planner
}

#[test]
fn admission_is_free_while_the_backlog_is_small_or_the_load_is_light() {
    let is_free = |planner: Planner| planner.brake().unwrap().from > planner.end;
    assert!(is_free(planner(10_000, 25)));
    assert!(is_free(planner(10, 80)));
    assert!(!is_free(planner(100, 80)));
    assert!(!is_free(planner(10, 100)), "so old a backlog counts whatever the load has been");
}

#[test]
fn a_disk_has_no_spare_time_just_because_the_writer_keeps_up() {
    assert!(
        planner(5, 10).has_spare_time()
            && !planner(50, 10).has_spare_time()
            && !planner(5, 110).has_spare_time()
    );
}

#[test]
fn turns_that_the_log_has_crowded_out_are_soon_forgotten() {
    let mut planner = Planner::new(WINDOW, WalPosition(0));
    for millis in [3_000, 2_000, 100, 100, 100, 100] {
        planner.wrote(2 * MIB, 0, Duration::from_millis(millis));
    }
    assert!(planner.record_rate().bytes_per_second() > 10.0 * MIB as f64, "half of the disk's rate");
}

#[test]
fn replayed_records_brake_by_their_size_and_not_by_the_padding_between_them() {
    let end = WalPosition(1 << 30);
    let is_free = |replayed_mib: u64| {
        let bytes = replayed_mib * MIB;
        let mut planner = Planner::new(WINDOW, end).with_replayed(bytes);
        planner.wrote(100 * MIB, 0, Duration::from_secs(1));
        planner.plan(vec![Unwritten { oldest: WalPosition(0), bytes }]);
        assert_eq!(planner.oldest(), WalPosition(0), "their files are still needed");
        planner.brake().unwrap().from > end
    };
    assert!(is_free(30) && !is_free(120));
}

#[test]
fn the_writer_hurries_before_producers_have_to_wait() {
    let planner = planner(55, 60);
    assert!(planner.load() < 1.0 && planner.pressure().is_high(), "{}", planner.load());
}

#[test]
fn the_writer_uses_a_dip_of_a_saturating_load_to_get_ahead() {
    let pressure_after_dip = |seconds: u64, lag_mib: u64| {
        let mut saturated = planner(100, 70);
        let end = saturated.end;
        for tenths in 1..=10 * seconds {
            saturated.log_grew(end, Duration::from_millis(20_000 + 100 * tenths));
        }
        saturated.plan(vec![Unwritten { oldest: WalPosition(end.0 - lag_mib * MIB), bytes: lag_mib * MIB }]);
        assert!(saturated.load() < 0.1);
        saturated.pressure()
    };
    assert_eq!(pressure_after_dip(2, 70), Pressure::HIGH);
    assert_eq!(pressure_after_dip(2, 50), Pressure::NONE, "it is far enough ahead");
    assert_eq!(pressure_after_dip(10, 70), Pressure::NONE, "the load has ended");
}

#[test]
fn the_limit_tightens_while_the_writer_does_not_plan_but_never_stops_the_log() {
    let planner = planner(100, 60);
    let limit = planner.brake().unwrap().limit;
    let mib_per_second =
        |grown| (limit.bytes_per_second(WalPosition(planner.end.0 + grown * MIB)) / MIB as f64).round();
    assert_eq!([0, 20, 60, 1000].map(mib_per_second), [67.0, 44.0, 25.0, 25.0]);
}
