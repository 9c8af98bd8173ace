//! The age of a thread's oldest unfinished write. Other threads can read it while that thread hangs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const IDLE: u64 = u64::MAX;

pub struct Progress {
    origin: Instant,
    /// In microseconds after `origin`.
    busy_since_us: AtomicU64,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress { origin: Instant::now(), busy_since_us: AtomicU64::new(IDLE) }
    }
}

impl Progress {
    /// `None`: nothing is unfinished.
    pub fn busy_since(&self, since: Option<Instant>) {
        let us = since.map_or(IDLE, |since| since.saturating_duration_since(self.origin).as_micros() as u64);
        self.busy_since_us.store(us, Ordering::Relaxed);
    }

    pub fn age(&self) -> Duration {
        self.origin
            .elapsed()
            .saturating_sub(Duration::from_micros(self.busy_since_us.load(Ordering::Relaxed)))
    }
}
