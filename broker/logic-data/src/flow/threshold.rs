//! The threshold of the [bypass](super::bypass) follows the disk. While writing twice saturates it, smaller runs bypass the log too:
//! from the size that it could write in the time of their second flush.
//!
//! Small runs cost operations and processor time, and either may be the limit then. So the threshold stays low only while more
//! is stored than before. ADR 0020 has the reasons.

#[cfg(test)]
mod tests;

use super::bypass::RUN_BYTES_USUAL;
use super::estimates::DiskEstimates;
use crate::simulated_bug;

/// A full batch of Java's default size is a little smaller than 16 KiB.
const RUN_BYTES_MIN: u64 = 14 << 10;
/// With large writes in this share of the time, the disk is saturated even if nothing waits at admission.
const SHARE_SATURATED: f64 = 0.8;
/// The stored rate needs this long to show a change.
const SETTLE_US: u64 = 1_500_000;
/// Batches that wait at admission come and go. A disk stays saturated for this long after the last sign of it.
const SATURATED_FOR_US: u64 = 300_000;
/// An attempt continues whenever the backlog has shrunk by the records of this time.
const DRAINED_SECONDS: f64 = 0.5;
/// The factor by which a low threshold has to raise the stored rate.
const GAIN_MIN: f64 = 1.15;
/// A broker with replicas gains only once the others have lowered theirs too, one after the other. It waits this long for them.
const WAIT_FOR_REPLICAS_US: u64 = 20_000_000;
/// The factors of its rate that end the wait: the first one only if its own disk is the cause.
const CLEAR_LOSS: f64 = 0.5;
const LOAD_ENDED: f64 = 0.1;
/// Unless the gain has been this clear, both ways are compared again after this time.
const CLEAR_GAIN: f64 = 1.5;
const COMPARE_AGAIN_AFTER_US: u64 = 60_000_000;
/// The time until the next attempt after one without that gain. It doubles with each further one.
const RETRY_AFTER_US: std::ops::RangeInclusive<u64> = 30_000_000..=480_000_000;

/// What the broker knows besides the disk's estimates.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Whether batches wait at admission.
    pub has_waiters: bool,
    pub is_replicated: bool,
    /// Whether a setting or the layout of the disks keeps the threshold as it is.
    pub is_fixed: bool,
}

#[derive(Debug, Default)]
pub struct Threshold {
    lowered: Option<Lowered>,
    saturated_since_us: u64,
    saturated_until_us: u64,
    retry_after_us: u64,
    retry_at_us: u64,
}

#[derive(Debug)]
struct Lowered {
    bytes: u64,
    rate_before: f64,
    settled_at_us: u64,
    /// The backlog when `settled_at_us` was set.
    backlog_bytes: i64,
    /// The highest factor of the stored rate that has been enough.
    best_gain: Option<f64>,
}

impl Threshold {
    /// To be called after each group. Returns the threshold while it is lowered.
    pub fn follow(&mut self, disk: &DiskEstimates, load: Load, now_us: u64) -> Option<u64> {
        simulated_bug!(FixedBypassThreshold => return None);
        if load.is_fixed {
            *self = Threshold::default();
            return None;
        }

        let is_saturated = self.saturated_for_us(disk, load.has_waiters, now_us) >= SETTLE_US;
        if let Some(lowered) = &mut self.lowered {
            if !lowered.continues(disk, load, is_saturated, now_us) {
                // Otherwise it is the load that has fallen, or the next comparison is due.
                let has_failed = is_saturated && lowered.best_gain.is_none();
                self.raise(has_failed, now_us);
            }
        } else if is_saturated && now_us >= self.retry_at_us {
            self.lowered = Some(Lowered::begin(disk, now_us));
        }
        self.lowered.as_ref().map(|lowered| lowered.bytes)
    }

    fn saturated_for_us(&mut self, disk: &DiskEstimates, has_waiters: bool, now_us: u64) -> u64 {
        if now_us >= self.saturated_until_us {
            self.saturated_since_us = now_us;
        }
        if has_waiters || disk.large_share(now_us) >= SHARE_SATURATED {
            self.saturated_until_us = now_us + SATURATED_FOR_US;
        }
        now_us.saturating_sub(self.saturated_since_us)
    }

    fn raise(&mut self, has_failed: bool, now_us: u64) {
        let longer_us = (2 * self.retry_after_us).clamp(*RETRY_AFTER_US.start(), *RETRY_AFTER_US.end());
        self.retry_after_us = if has_failed { longer_us } else { 0 };
        self.retry_at_us = now_us + self.retry_after_us;
        // The next attempt has to compare with a rate from after this one.
        self.saturated_since_us = now_us;
        self.lowered = None;
    }
}

impl Lowered {
    fn begin(disk: &DiskEstimates, now_us: u64) -> Lowered {
        let rate_before = disk.stored_rate();
        let bytes_per_flush = 2.0 * rate_before * disk.fastest_ever_us() as f64 / 1e6;
        Lowered {
            bytes: (bytes_per_flush as u64).clamp(RUN_BYTES_MIN, RUN_BYTES_USUAL),
            rate_before,
            settled_at_us: now_us + SETTLE_US,
            backlog_bytes: disk.backlog_bytes(),
            best_gain: None,
        }
    }

    /// Whether the threshold stays low.
    fn continues(&mut self, disk: &DiskEstimates, load: Load, is_saturated: bool, now_us: u64) -> bool {
        // A run takes the earlier records of its partition along. Nothing can be gained until all of these are written.
        let drained_bytes = self.backlog_bytes - disk.backlog_bytes();
        if self.best_gain.is_none() && drained_bytes as f64 >= DRAINED_SECONDS * self.rate_before {
            self.backlog_bytes = disk.backlog_bytes();
            self.settled_at_us = now_us + SETTLE_US;
        }
        let Some(settled_for_us) = now_us.checked_sub(self.settled_at_us) else { return true };

        let gain = disk.stored_rate() / self.rate_before;
        if load.is_replicated && settled_for_us < WAIT_FOR_REPLICAS_US {
            return gain > if is_saturated { CLEAR_LOSS } else { LOAD_ENDED };
        }
        if gain < GAIN_MIN {
            return false;
        }

        let best_gain = *self.best_gain.insert(gain.max(self.best_gain.unwrap_or(0.0)));
        best_gain >= CLEAR_GAIN || settled_for_us < COMPARE_AGAIN_AFTER_US
    }
}
