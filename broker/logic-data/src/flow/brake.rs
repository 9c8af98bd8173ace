//! How fast the write-ahead log may grow, so that records reach their segments while they are still in memory.
//!
//! The *window* is the part at the end of the log that is in memory. The *backlog* is what the segment writer has still to
//! write. It takes the partitions with the oldest records first, so each partition sets a deadline: the log must not move its
//! oldest record out of the window before the writer has got to it. That allows the log a rate of
//!
//! ```text
//!                      the bytes by which the log may grow until that record leaves the window
//! the writer's rate × ─────────────────────────────────────────────────────────────────────────
//!                       the work up to and including that partition + a quarter of the window
//! ```
//!
//! The lowest of these rates is the [`RateLimit`]. It falls smoothly as the log grows and rises as the writer proceeds, so it
//! settles where both are equally fast, even if the writer's rate was measured wrongly. The quarter of the window keeps a single
//! turn of the writer from changing it much.
//!
//! The writer starts when the log grows at half of the limit, and stops pausing at three quarters. So a load that the disk can
//! take never reaches the limit. [`Accounts`] divides the limit between producers and followers.

mod accounts;
#[cfg(test)]
mod tests;

use std::time::Duration;

use chronik_base_protocol::ids::WalPosition;

pub use self::accounts::{Account, Accounts, Debt};
use super::estimates::Rate;
use super::pacing::Pressure;
use crate::simulated_bug;

/// Syncing a segment takes a few operations, in which a disk could write about this many bytes.
const SYNC_BYTES: u64 = 64 << 10;
/// However far the writer is behind, the log may grow at this part of its rate: reading records back beats stopping.
const OVERDUE_SHARE: f64 = 0.25;
/// The lowest limit, in bytes per second, in case the writer's rate says nothing about the disk.
const RATE_MIN: f64 = 128e3;
/// A disk has spare time while the log grows by less than this part of the writer's rate, and of its own limit.
const SPARE_TIME_SHARE: f64 = 0.125;
/// In the writer's rates, no turn weighs more than this. The first turns after a burst take seconds, since the log has crowded
/// them out, and would keep the limit low long after the brake has made room for the writer.
const TURN_WEIGHT_MAX: Duration = Duration::from_millis(200);
/// For this long after the load was near the limit, the writer takes no pauses while its backlog is large.
const NO_PAUSES_TIME: Duration = Duration::from_secs(5);
/// The growth of the log is measured over this time, or over an eighth of the window.
const GROWTH_SAMPLE: Duration = Duration::from_millis(100);

/// A partition's part of the backlog.
#[derive(Clone, Copy, Debug)]
pub struct Unwritten {
    /// The position of its oldest record that is not in a segment.
    pub oldest: WalPosition,
    pub bytes: u64,
}

/// The writer needs `seconds` for its work up to some partition, and the log should end before `position` until then.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    position: u64,
    seconds: f64,
}

impl Deadline {
    fn bytes_per_second(self, end: WalPosition) -> f64 {
        self.position.saturating_sub(end.0) as f64 / self.seconds
    }
}

/// The rate at which the log may grow, by its end. So it tightens even while the writer is too busy to plan again.
#[derive(Clone, Copy, Debug)]
pub struct RateLimit {
    /// The deadline that was the hardest to meet when this was planned, and the earliest one. That becomes the hardest if the log
    /// keeps growing.
    deadlines: [Deadline; 2],
    lowest: f64,
}

impl RateLimit {
    /// A limit that does not depend on the log's end.
    pub fn constant(bytes_per_second: f64) -> RateLimit {
        RateLimit { deadlines: [Deadline { position: 0, seconds: 1.0 }; 2], lowest: bytes_per_second }
    }

    pub fn bytes_per_second(&self, end: WalPosition) -> f64 {
        let [hardest, first] = self.deadlines.map(|deadline| deadline.bytes_per_second(end));
        hardest.min(first).max(self.lowest)
    }
}

/// What admission has to enforce.
#[derive(Clone, Copy, Debug)]
pub struct Brake {
    /// Admission is free while the log ends before this position.
    pub from: WalPosition,
    pub limit: RateLimit,
}

/// The result of [`Planner::plan`].
#[derive(Clone, Copy, Debug)]
struct Plan {
    end: WalPosition,
    oldest: WalPosition,
    /// The work in the backlog, in bytes: its records, and [`SYNC_BYTES`] for each partition.
    work: u64,
    /// `None` before the writer's first turn.
    limit: Option<RateLimit>,
}

/// Measures the segment writer and the log, and derives the writer's pressure and the brake from the backlog.
#[derive(Debug)]
pub struct Planner {
    window: u64,
    /// No record counts as older than this. See [`Planner::with_replayed`].
    earliest: WalPosition,
    /// The writer's rate of work, and that of records alone.
    work_rate: Rate,
    record_rate: Rate,
    /// The end of the log, and the time at which its growth was last measured.
    end: WalPosition,
    sampled: (WalPosition, Duration),
    /// In bytes per second.
    growth: f64,
    /// The brake is applied until the log ends here. If it came and went with the load, each release would let a burst through.
    applied_until: WalPosition,
    /// See [`NO_PAUSES_TIME`].
    no_pauses_until: Option<Duration>,
    plan: Option<Plan>,
    work_since_plan: u64,
}

impl Planner {
    /// `window` is in bytes. Times count from this call.
    pub fn new(window: u64, end: WalPosition) -> Planner {
        Planner {
            // The groups that are queued or in flight need memory, too.
            window: window - window / 16,
            earliest: WalPosition(0),
            work_rate: Rate::default(),
            record_rate: Rate::default(),
            end,
            sampled: (end, Duration::ZERO),
            growth: 0.0,
            applied_until: end,
            no_pauses_until: None,
            plan: None,
            work_since_plan: 0,
        }
    }

    /// The backlog begins with so many bytes from a replay. They take no more of the memory than that, however much padding, or
    /// records that are already in segments, lie between them in the log.
    pub fn with_replayed(self, bytes: u64) -> Planner {
        Planner { earliest: WalPosition(self.end.0.saturating_sub(bytes)), ..self }
    }

    /// The position from which the age of a record at `position` counts.
    fn aged_from(&self, position: WalPosition) -> WalPosition {
        position.max(self.earliest)
    }

    /// The writer has written `bytes` to the segments of so many partitions, and synced them.
    pub fn wrote(&mut self, bytes: u64, partitions: usize, took: Duration) {
        let work = bytes + partitions as u64 * SYNC_BYTES;
        self.work_since_plan += work;

        let counted = took.min(TURN_WEIGHT_MAX);
        let part = if counted < took { counted.div_duration_f64(took) } else { 1.0 };
        self.work_rate.add((work as f64 * part) as u64, counted);
        self.record_rate.add((bytes as f64 * part) as u64, counted);
    }

    /// The rate at which the writer writes records, without its pauses.
    pub fn record_rate(&self) -> &Rate {
        &self.record_rate
    }

    /// The log now ends at `end`.
    pub fn log_grew(&mut self, end: WalPosition, now: Duration) {
        self.end = end;

        let (sampled_end, sampled_at) = self.sampled;
        let grown = end.0 - sampled_end.0;
        let elapsed = now.saturating_sub(sampled_at);
        if elapsed >= GROWTH_SAMPLE || (grown >= self.window / 8 && !elapsed.is_zero()) {
            self.growth += (grown as f64 / elapsed.as_secs_f64() - self.growth) / 3.0;
            self.sampled = (end, now);
        }

        if self.pressure_of_load().is_high() {
            self.applied_until = WalPosition(end.0 + self.window);
            self.no_pauses_until = Some(now + NO_PAUSES_TIME);
        }
        self.no_pauses_until.take_if(|until| now >= *until);
    }

    /// Whether the backlog has changed enough to look at all its partitions again.
    pub fn is_plan_due(&self) -> bool {
        self.plan.is_none_or(|plan| {
            let step = self.window / 64;
            let has_progressed = self.work_since_plan >= step.min(plan.work / 2).max(plan.work / 64).max(1);
            has_progressed || self.end.0 - plan.end.0 >= step
        })
    }

    /// Finds the limit for this backlog, which must not have partitions that cannot be written.
    pub fn plan(&mut self, mut backlog: Vec<Unwritten>) {
        backlog.sort_unstable_by_key(|partition| partition.oldest);
        self.plan = Some(Plan {
            end: self.end,
            oldest: backlog.first().map_or(self.end, |first| first.oldest),
            work: backlog.iter().map(|partition| partition.bytes + SYNC_BYTES).sum(),
            limit: self.limit_for(&backlog),
        });
        self.work_since_plan = 0;
    }

    fn limit_for(&self, oldest_first: &[Unwritten]) -> Option<RateLimit> {
        let work_rate = Some(self.work_rate.bytes_per_second()).filter(|rate| *rate > 0.0)?;
        let deadline = |oldest: WalPosition, work: u64| Deadline {
            position: self.aged_from(oldest).0 + self.window,
            seconds: (work + self.window / 4) as f64 / work_rate,
        };

        // Without a backlog, the next record begins one.
        let first = deadline(oldest_first.first().map_or(self.end, |first| first.oldest), 0);
        let mut hardest = first;
        let mut work = 0;
        for partition in oldest_first {
            work += partition.bytes + SYNC_BYTES;
            let next = deadline(partition.oldest, work);
            if next.bytes_per_second(self.end) < hardest.bytes_per_second(self.end) {
                hardest = next;
            }
        }

        let lowest = (self.record_rate.bytes_per_second() * OVERDUE_SHARE).max(RATE_MIN);
        Some(RateLimit { deadlines: [hardest, first], lowest })
    }

    /// Where the backlog began at the last plan. 0 before the first one.
    pub fn oldest(&self) -> WalPosition {
        self.plan.map_or(WalPosition(0), |plan| plan.oldest)
    }

    /// The bytes of the log that follow a record at this position.
    pub fn lag(&self, position: WalPosition) -> u64 {
        self.end.0.saturating_sub(self.aged_from(position).0)
    }

    /// The log's growth as a part of its limit. 0 while the backlog is within the last quarter of the window.
    pub fn load(&self) -> f64 {
        let Some(plan @ Plan { limit: Some(limit), .. }) = self.plan else { return 0.0 };
        if self.lag(plan.oldest) < self.window / 4 {
            return 0.0;
        }
        self.growth / limit.bytes_per_second(self.end)
    }

    /// Whether the log grows so slowly that the disk has time for work that can wait.
    pub fn has_spare_time(&self) -> bool {
        self.growth < (SPARE_TIME_SHARE * self.work_rate.bytes_per_second()).max(RATE_MIN)
            && self.load() < SPARE_TIME_SHARE
    }

    /// The pressure on the writer that keeps the log from reaching its limit.
    pub fn pressure(&self) -> Pressure {
        // The writer uses a short dip of the load to get ahead. In a cluster, the brakes of other brokers cause such dips, and
        // writers that paused then would keep slowing each other down.
        let is_far_behind = self.plan.is_some_and(|plan| self.lag(plan.oldest) >= self.window / 2);
        let least =
            if self.no_pauses_until.is_some() && is_far_behind { Pressure::HIGH } else { Pressure::NONE };
        self.pressure_of_load().max(least)
    }

    fn pressure_of_load(&self) -> Pressure {
        Pressure::FULL.at_deadline(2.0 * self.load() - 1.0)
    }

    /// `None` if nothing is known about the disk yet.
    pub fn brake(&self) -> Option<Brake> {
        simulated_bug!(NoBrake => return None);
        let Plan { oldest, limit, .. } = self.plan?;
        // Far from the limit, nobody needs to count the bytes, unless the writer stops looking and the backlog gets old.
        let is_near = self.end < self.applied_until || self.pressure().is_high();
        let free_bytes = if is_near { 0 } else { self.window / 4 * 3 };
        Some(Brake { from: WalPosition(self.aged_from(oldest).0 + free_bytes), limit: limit? })
    }
}
