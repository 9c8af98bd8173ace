//! Helpers for background threads: a signal to stop them, and a limit on their I/O rate.

use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::{lock, wait_while};

/// The rate is checked after this many bytes.
const CHECK_EVERY_BYTES: u64 = 256 << 10;

/// Tells a thread to stop, and interrupts its waiting.
#[derive(Default)]
pub struct StopSignal {
    stopped: Mutex<bool>,
    wake: Condvar,
}

impl StopSignal {
    fn lock(&self) -> MutexGuard<'_, bool> {
        lock(&self.stopped)
    }

    /// Tells the thread to stop after its current batch.
    pub fn stop(&self) {
        *self.lock() = true;
        self.wake.notify_all();
    }

    /// Waits for `time`, or until the signal. Returns true if the thread must stop.
    pub fn wait(&self, time: Duration) -> bool {
        *wait_while(&self.wake, self.lock(), time, |stopped| !*stopped)
    }
}

/// Limits the number of bytes per second, averaged over about a second.
pub struct Throttle {
    /// Bytes read or written since `since`.
    bytes: u64,
    /// The value of `bytes` at the last check of the rate.
    checked_at: u64,
    since: Instant,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { bytes: 0, checked_at: 0, since: Instant::now() }
    }
}

impl Throttle {
    /// Counts bytes that were read or written. Returns true if [`wait`](Throttle::wait) should be called; this avoids
    /// reading the clock for every small batch.
    pub fn add(&mut self, bytes: u64) -> bool {
        self.bytes += bytes;
        self.bytes >= self.checked_at + CHECK_EVERY_BYTES
    }

    /// Waits until the rate is at most `bytes_per_second`. Returns true if the thread must stop.
    pub fn wait(&mut self, bytes_per_second: u64, stop: &StopSignal) -> bool {
        self.checked_at = self.bytes;
        let due = Duration::from_secs_f64(self.bytes as f64 / bytes_per_second.max(1) as f64);
        let stopped = stop.wait(due.saturating_sub(self.since.elapsed()));
        if self.since.elapsed() > Duration::from_secs(1) {
            *self = Throttle::default();
        }
        stopped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_limited_until_the_signal() {
        let stop = StopSignal::default();
        let mut throttle = Throttle::default();
        assert!(!throttle.add(1000), "too few bytes for a check");
        assert!(throttle.add(CHECK_EVERY_BYTES));
        let begun = Instant::now();
        assert!(!throttle.wait(CHECK_EVERY_BYTES * 10, &stop));
        assert!(begun.elapsed() > Duration::from_millis(50));
        assert!(throttle.add(CHECK_EVERY_BYTES));
        stop.stop();
        let begun = Instant::now();
        assert!(throttle.wait(1, &stop), "it would wait for days");
        assert!(begun.elapsed() < Duration::from_secs(30));
    }
}
