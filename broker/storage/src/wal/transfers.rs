//! Limits the reads that the device has at a time, so that a backlog that is being read does not delay the log's flushes.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::lock;

/// After this long without the start of a read, those under way are taken to hang. They must not stop the reads of other files.
const HANG_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Counts {
    /// Of the reads under way from the number `counted_from` on.
    bytes: u64,
    counted_from: u64,
    /// Readers begin in the order of their numbers.
    next_number: u64,
    begun: u64,
}

#[derive(Default)]
pub(super) struct Reads {
    counts: Mutex<Counts>,
    changed: Condvar,
}

/// A read that is under way, until this is dropped.
pub struct Reading<'a> {
    reads: &'a Reads,
    number: u64,
    bytes: u64,
}

impl Reads {
    /// Blocks until the reads under way have less than `limit()` bytes, which must be positive. Also returns whether it has waited.
    pub fn begin(&self, bytes: u64, limit: impl Fn() -> u64) -> (Reading<'_>, bool) {
        let mut counts = lock(&self.counts);
        let number = counts.next_number;
        counts.next_number += 1;

        let mut has_waited = false;
        while counts.begun < number || counts.bytes >= limit() {
            has_waited = true;
            let waited;
            (counts, waited) =
                self.changed.wait_timeout(counts, HANG_AFTER).unwrap_or_else(PoisonError::into_inner);
            if waited.timed_out() && counts.begun == number {
                (counts.bytes, counts.counted_from) = (0, number);
            }
        }

        counts.begun += 1;
        counts.bytes += bytes;
        self.wake_next(&counts);
        (Reading { reads: self, number, bytes }, has_waited)
    }

    fn wake_next(&self, counts: &Counts) {
        if counts.begun < counts.next_number {
            self.changed.notify_all();
        }
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let mut counts = lock(&self.reads.counts);
        if self.number >= counts.counted_from {
            counts.bytes -= self.bytes;
        }
        self.reads.wake_next(&counts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_beyond_the_limit_waits_for_the_end_of_another() {
        let reads = Reads::default();
        let [first, second] = [(); 2].map(|()| reads.begin(60, || 100));
        assert!(!first.1 && !second.1, "below the limit, any size fits");

        std::thread::scope(|scope| {
            let third = scope.spawn(|| reads.begin(1, || 100).1);
            while lock(&reads.counts).next_number < 3 {
                std::thread::yield_now();
            }
            drop(first);
            assert!(third.join().unwrap());
        });
        assert!(reads.begin(1, || 50).1, "the second one hangs");
        assert!(!reads.begin(1, || 50).1, "which delays only one other");
    }
}
