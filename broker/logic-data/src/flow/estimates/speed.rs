//! Distinguishes fast and slow disks by the log's own flushes. A measurement at the start would only show what else
//! used the disk at that moment.

use super::Write;
use crate::flow::SLOW_FLUSH_US;
use crate::simulated_bug;

/// An estimate covers at least this many groups and this time.
const WINDOW_GROUPS: u32 = 16;
const WINDOW_US: u64 = 250_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Speed {
    #[default]
    Fast,
    Slow,
}

impl Speed {
    pub fn of_flush(flush_us: u64) -> Speed {
        if flush_us <= SLOW_FLUSH_US { Speed::Fast } else { Speed::Slow }
    }

    /// The number of groups in flight until a comparison has found a better one. Several hide the latency of a slow disk.
    pub fn in_flight(self) -> usize {
        match self {
            Speed::Fast => 1,
            Speed::Slow => 4,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct SpeedEstimate {
    pub speed: Speed,
    from_us: u64,
    groups: u32,
    short_groups: u32,
}

impl SpeedEstimate {
    /// A small group has become durable.
    pub fn flushed(&mut self, group: Write) {
        simulated_bug!(NoSpeedEstimate => return);
        let is_short = Speed::of_flush(group.took_us) == Speed::Fast;
        // After a pause, as with a profile that waits, even a fast disk flushes slowly.
        if !is_short && !group.is_contended {
            return;
        }

        if self.groups == 0 {
            self.from_us = group.ended_us;
        }
        self.groups += 1;
        self.short_groups += u32::from(is_short);
        if self.groups < WINDOW_GROUPS || group.ended_us.saturating_sub(self.from_us) < WINDOW_US {
            return;
        }

        // Other work delays many flushes of a fast disk, but hardly ever all. Between the two limits, nothing changes.
        let speed = match self.short_groups * 16 / self.groups {
            0 => Speed::Slow,
            1..4 => self.speed,
            _ => Speed::Fast,
        };
        *self = SpeedEstimate { speed, ..SpeedEstimate::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::estimates::DiskEstimates;

    #[test]
    fn a_change_of_the_disk_is_followed_within_a_second_and_neighbours_are_not() {
        let (mut disk, mut now_us) = (DiskEstimates::default(), 0);
        // The changes during a second of such flushes.
        let mut run = |bytes, flushes_us: &[u64], is_contended| {
            let (end_us, mut speeds) = (now_us + 1_000_000, vec![disk.speed()]);
            for took_us in flushes_us.iter().copied().cycle() {
                now_us += took_us;
                disk.wrote_group(Write { bytes, took_us, ended_us: now_us, is_contended });
                speeds.push(disk.speed());
                if now_us >= end_us {
                    break;
                }
            }
            speeds.dedup();
            speeds.split_off(1)
        };
        assert_eq!(run(4096, &[100, 3_000, 900, 20_000, 700], true), []);
        assert_eq!(run(4 << 20, &[5_000], true), []);
        assert_eq!(run(4096, &[10_000], false), [], "nobody waits for these flushes");
        assert_eq!(run(4096, &[10_000], true), [Speed::Slow]);
        assert_eq!(run(4096, &[600, 600, 600, 600, 600, 600, 600, 450], true), []);
        assert_eq!(run(4096, &[100], true), [Speed::Fast]);
    }
}
