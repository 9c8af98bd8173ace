//! What is known about a disk, from the log's groups and from the runs that bypass it. Times are in microseconds.
//!
//! The statistics differ on purpose. A loop that makes writes larger must not follow a mean of their times, or it would excite itself.

mod speed;

use std::time::Duration;

pub use self::speed::Speed;
use self::speed::SpeedEstimate;
use super::{HIGH_BYTES_PER_SECOND, SMALL_GROUP_BYTES};

/// The time over which the share of large writes and the stored rate are measured.
const SHARE_PERIOD_US: f64 = 500_000.0;
const FAST_FLUSH_US: u64 = 200;
/// The time over which the highest rate is forgotten.
const PEAK_PERIOD_US: f64 = 2_000_000.0;

/// A group or a run that has become durable.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub bytes: u64,
    pub took_us: u64,
    pub ended_us: u64,
    /// Whether records of others have waited for it.
    pub is_contended: bool,
}

#[derive(Debug, Default)]
pub struct DiskEstimates {
    rate: Rate,
    peak_bytes_per_second: f64,
    last_group_us: u64,
    /// The bytes of the runs since the last group, and the longest time of one. They show the rate when groups are tiny.
    run_bytes: u64,
    run_us: u64,
    usual_flush_us: u64,
    fastest_flush_us: Option<u64>,
    fastest_ever_us: Option<u64>,
    /// In bytes per second, and the bytes that it does not include yet.
    stored_rate: f64,
    copied_bytes: u64,
    backlog_bytes: i64,
    large_share: f64,
    large_counted_until_us: u64,
    speed: SpeedEstimate,
}

impl DiskEstimates {
    /// Counts a run that has bypassed the log.
    pub fn wrote_run(&mut self, run: Write) {
        self.run_bytes += run.bytes;
        self.run_us = self.run_us.max(run.took_us);
        self.count_large(run);
    }

    /// Counts bytes that were copied from the log to segments.
    pub fn copied(&mut self, bytes: u64) {
        self.copied_bytes += bytes;
        self.backlog_bytes -= bytes as i64;
    }

    pub fn wrote_group(&mut self, group: Write) {
        let since_last_us = group.ended_us.saturating_sub(self.last_group_us);
        let stored_bytes = (group.bytes + std::mem::take(&mut self.copied_bytes)) / 2 + self.run_bytes;
        self.count_stored(stored_bytes, since_last_us);
        self.backlog_bytes += group.bytes as i64;

        // Writes that were in flight together have shared the device's time.
        let busy_us = (group.took_us + std::mem::take(&mut self.run_us)).min(since_last_us);
        self.last_group_us = self.last_group_us.max(group.ended_us);
        self.rate.add(group.bytes + std::mem::take(&mut self.run_bytes), Duration::from_micros(busy_us));
        let aged_peak = self.peak_bytes_per_second * decay(since_last_us, PEAK_PERIOD_US);
        self.peak_bytes_per_second = aged_peak.max(self.rate.bytes_per_second());

        let aged_us = self.fastest_flush_us.map_or(u64::MAX, |fastest| fastest + fastest.div_ceil(1024));
        self.fastest_flush_us = Some(aged_us.min(group.took_us));
        self.fastest_ever_us = Some(self.fastest_ever_us.unwrap_or(u64::MAX).min(group.took_us));

        let is_small = group.bytes <= SMALL_GROUP_BYTES;
        // Any first guess is better than none.
        if is_small || self.usual_flush_us == 0 {
            self.usual_flush_us = towards_first_quartile(self.usual_flush_us, group.took_us);
        }
        if is_small {
            self.speed.flushed(group);
        } else {
            self.count_large(group);
        }
    }

    fn count_stored(&mut self, bytes: u64, elapsed_us: u64) {
        let elapsed_us = elapsed_us.max(1);
        let latest_rate = bytes as f64 * 1e6 / elapsed_us as f64;
        self.stored_rate =
            latest_rate + (self.stored_rate - latest_rate) * decay(elapsed_us, SHARE_PERIOD_US);
    }

    /// A lone producer keeps any device busy, so its writes do not count. Those that overlap count once.
    fn count_large(&mut self, write: Write) {
        if !write.is_contended {
            return;
        }
        let elapsed_us = write.ended_us.saturating_sub(self.large_counted_until_us);
        self.large_share =
            self.large_share(write.ended_us) + 1.0 - decay(write.took_us.min(elapsed_us), SHARE_PERIOD_US);
        self.large_counted_until_us += elapsed_us;
    }

    /// The rate of the device while it writes for the log. It is near the bandwidth only if the writes are large.
    pub fn rate(&self) -> &Rate {
        &self.rate
    }

    /// The highest [rate](Self::rate) of the last seconds, which a few slow flushes hardly change.
    pub fn peak_bytes_per_second(&self) -> f64 {
        self.peak_bytes_per_second
    }

    /// The time within which a quarter of the small groups are flushed. 0 before the first group.
    pub fn usual_flush_us(&self) -> u64 {
        self.usual_flush_us
    }

    /// The fastest flush of about the last thousand. 0 before the first group.
    pub fn fastest_flush_us(&self) -> u64 {
        self.fastest_flush_us.unwrap_or(0)
    }

    /// The fastest flush since the start, which no load can change for the worse. 0 before the first group.
    pub fn fastest_ever_us(&self) -> u64 {
        self.fastest_ever_us.unwrap_or(0)
    }

    /// Whether the device can flush as fast as local NVMe does.
    pub fn has_fast_flushes(&self) -> bool {
        self.fastest_ever_us.is_some_and(|us| us <= FAST_FLUSH_US)
    }

    /// The recent rate of records, including idle time. A record that is written twice counts half for each write. So on
    /// a saturated disk, it does not depend on how the log and the segment writer share the time.
    pub fn stored_rate(&self) -> f64 {
        self.stored_rate
    }

    /// The part of the recent time in which the device had large writes, whichever way they took.
    pub fn large_share(&self, now_us: u64) -> f64 {
        self.large_share * decay(now_us.saturating_sub(self.large_counted_until_us), SHARE_PERIOD_US)
    }

    /// The bytes of the log that were not copied to segments. Only a decrease means something, since padding is never copied.
    pub fn backlog_bytes(&self) -> i64 {
        self.backlog_bytes
    }

    /// Until when the stored rate stays above [`HIGH_BYTES_PER_SECOND`] if nothing more is written.
    pub fn has_high_rate_until_us(&self) -> u64 {
        let excess = self.stored_rate / HIGH_BYTES_PER_SECOND as f64;
        if excess > 1.0 { self.last_group_us + (SHARE_PERIOD_US * excess.ln()) as u64 } else { 0 }
    }

    pub fn speed(&self) -> Speed {
        self.speed.speed
    }
}

/// Three steps down for one up settle where a quarter of the values are lower.
fn towards_first_quartile(estimate: u64, value: u64) -> u64 {
    let step = (estimate / 64).max(1);
    match estimate {
        0 => value,
        _ if value > estimate => estimate + step,
        _ => estimate.saturating_sub(3 * step).max(1),
    }
}

/// What remains of a value after this time.
fn decay(elapsed_us: u64, period_us: f64) -> f64 {
    (-(elapsed_us as f64) / period_us).exp()
}

/// The rate of the last dozen writes or so, without their pauses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rate {
    bytes: f64,
    seconds: f64,
}

impl Rate {
    pub fn add(&mut self, bytes: u64, took: Duration) {
        const KEPT: f64 = 0.9;
        self.bytes = self.bytes * KEPT + bytes as f64;
        self.seconds = self.seconds * KEPT + took.as_secs_f64();
    }

    /// 0 before the first write.
    pub fn bytes_per_second(&self) -> f64 {
        if self.seconds > 0.0 { self.bytes / self.seconds } else { 0.0 }
    }

    pub fn bytes_in(&self, time: Duration) -> u64 {
        (self.bytes_per_second() * time.as_secs_f64()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_that_are_delayed_or_large_do_not_count_as_usual() {
        let mut disk = DiskEstimates::default();
        let groups = [(4096, 90_000), (4096, 200), (4096, 5_000), (4096, 210), (1 << 20, 9_000)];
        for (bytes, took_us) in groups.into_iter().cycle().take(1_500) {
            disk.wrote_group(Write { bytes, took_us, ended_us: 0, is_contended: true });
        }
        assert!((170..=240).contains(&disk.usual_flush_us()), "{disk:?}");
        assert!((200..=205).contains(&disk.fastest_flush_us()), "{disk:?}");
    }

    #[test]
    fn large_writes_count_once_and_only_if_others_wait() {
        let share_after_100 = |is_contended| {
            let mut disk = DiskEstimates::default();
            let run = Write { bytes: 1 << 20, took_us: 10_000, ended_us: 1_000_000, is_contended };
            (0..100).for_each(|_| disk.wrote_run(run));
            (100.0 * disk.large_share(1_000_000)).round()
        };
        assert_eq!([true, false].map(share_after_100), [2.0, 0.0]);
    }

    #[test]
    fn runs_show_the_rate_when_groups_are_tiny() {
        let mut disk = DiskEstimates::default();
        disk.wrote_run(Write { bytes: 996_000, took_us: 9_000, ended_us: 9_000, is_contended: true });
        disk.wrote_group(Write { bytes: 4_000, took_us: 1_000, ended_us: 10_000, is_contended: false });
        assert_eq!(disk.rate().bytes_per_second(), 100e6);
    }
}
