//! For how long writes have made no progress. Other threads can read that while the writers hang.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;

const IDLE: u64 = u64::MAX;

/// The age of one thread's oldest unfinished write.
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

/// The writes of several threads to one device. A write that waits while earlier ones end only waits for its turn. So the age counts
/// from when a write has become the oldest, and later ones that end do not hide one that hangs.
#[derive(Default)]
pub struct SharedProgress {
    /// The numbers of the unfinished writes.
    unfinished: Mutex<BTreeSet<u64>>,
    oldest: Progress,
}

/// A write, which ends when this is dropped.
pub struct Unfinished<'a> {
    progress: &'a SharedProgress,
    number: u64,
}

impl SharedProgress {
    pub fn begin(&self) -> Unfinished<'_> {
        let mut unfinished = lock(&self.unfinished);
        if unfinished.is_empty() {
            self.oldest.busy_since(Some(Instant::now()));
        }
        let number = unfinished.last().map_or(0, |last| last + 1);
        unfinished.insert(number);
        Unfinished { progress: self, number }
    }

    /// Notes that the device has finished one of several steps, which the oldest write may be waiting for.
    pub fn note_step(&self) {
        let unfinished = lock(&self.unfinished);
        if !unfinished.is_empty() {
            self.oldest.busy_since(Some(Instant::now()));
        }
    }

    pub fn age(&self) -> Duration {
        self.oldest.age()
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        let mut unfinished = lock(&self.progress.unfinished);
        let was_oldest = unfinished.first() == Some(&self.number);
        unfinished.remove(&self.number);
        if was_oldest {
            self.progress.oldest.busy_since((!unfinished.is_empty()).then(Instant::now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_the_oldest_write_is_progress() {
        let progress = SharedProgress::default();
        let since_us = || progress.oldest.busy_since_us.load(Ordering::Relaxed);
        let [first, second, third] = [(); 3].map(|()| progress.begin());
        let began_us = since_us();
        while progress.age() < Duration::from_micros(10) {}

        drop((third, progress.begin()));
        assert_eq!(since_us(), began_us, "the first one may hang");
        drop(first);
        assert!((began_us + 1..IDLE).contains(&since_us()), "the second one has waited for its turn");
        drop(second);
        assert_eq!(progress.age(), Duration::ZERO);
    }
}
