//! Distinguishes fast and slow disks by the log's own flushes. A measurement at the start would only show what else
//! used the disk at that moment.

use crate::simulated_bug;

/// With shorter flushes, one large group at a time is faster than several smaller ones.
const SHORT_FLUSH_US: u64 = 500;
/// Larger groups are not measured, because they take long on any disk.
const GROUP_BYTES_MAX: u64 = 128 << 10;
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
        if flush_us <= SHORT_FLUSH_US { Speed::Fast } else { Speed::Slow }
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
pub struct SpeedEstimate {
    speed: Speed,
    from_us: u64,
    groups: u32,
    short_groups: u32,
}

impl SpeedEstimate {
    /// A group has become durable. Returns the speed if it has changed.
    pub fn flushed(&mut self, bytes: u64, flush_us: u64, now_us: u64) -> Option<Speed> {
        simulated_bug!(NoSpeedEstimate => return None);
        if bytes > GROUP_BYTES_MAX {
            return None;
        }
        if self.groups == 0 {
            self.from_us = now_us;
        }
        self.groups += 1;
        self.short_groups += u32::from(Speed::of_flush(flush_us) == Speed::Fast);
        if self.groups < WINDOW_GROUPS || now_us - self.from_us < WINDOW_US {
            return None;
        }
        // Other work delays many flushes of a fast disk, but hardly ever all. Between the two limits, nothing changes.
        let speed = match self.short_groups * 16 / self.groups {
            0 => Speed::Slow,
            1..4 => self.speed,
            _ => Speed::Fast,
        };
        let before = std::mem::replace(self, SpeedEstimate { speed, ..SpeedEstimate::default() });
        (before.speed != speed).then_some(speed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes during a second of such flushes.
    fn second(estimate: &mut SpeedEstimate, now_us: &mut u64, bytes: u64, flushes_us: &[u64]) -> Vec<Speed> {
        let (end_us, mut changes) = (*now_us + 1_000_000, Vec::new());
        for flush_us in flushes_us.iter().cycle() {
            *now_us += flush_us;
            changes.extend(estimate.flushed(bytes, *flush_us, *now_us));
            if *now_us >= end_us {
                break;
            }
        }
        changes
    }

    #[test]
    fn a_change_of_the_disk_is_followed_within_a_second_and_neighbours_are_not() {
        let (mut estimate, mut now_us) = (SpeedEstimate::default(), 0);
        let mut run = |bytes, flushes_us: &[u64]| second(&mut estimate, &mut now_us, bytes, flushes_us);
        assert_eq!(run(4096, &[100, 3_000, 900, 20_000, 700]), []);
        assert_eq!(run(4 << 20, &[5_000]), []);
        assert_eq!(run(4096, &[10_000]), [Speed::Slow]);
        assert_eq!(run(4096, &[600, 600, 600, 600, 600, 600, 600, 450]), []);
        assert_eq!(run(4096, &[100]), [Speed::Fast]);
    }
}
