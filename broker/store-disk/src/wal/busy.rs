//! Measures the processor time of the log's thread.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Reading a thread's clock is a system call.
const READ_EVERY_US: u64 = 100_000;

#[derive(Default)]
pub(super) struct BusyTime {
    reported: Duration,
    next_us: u64,
}

impl BusyTime {
    /// What the calling thread has used since the last result. Most calls return `None`.
    pub fn take(&mut self, now_us: u64) -> Option<Duration> {
        if now_us < self.next_us {
            return None;
        }
        self.next_us = now_us + READ_EVERY_US;

        let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).ok()?;
        Some(used.saturating_sub(std::mem::replace(&mut self.reported, used)))
    }
}
