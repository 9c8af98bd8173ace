//! Limits the reads, or the writes past the log, that the device has at a time, so that they do not delay the log's flushes.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use chronik_base_threads::lock;

/// After this long without the start of a transfer, those under way are taken to hang. They must not stop those of other files.
const HANG_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Counts {
    /// Of the transfers under way from the number `counted_from` on.
    bytes: u64,
    counted_from: u64,
    waiting_bytes: u64,
    /// Transfers begin in the order of their numbers.
    next_number: u64,
    begun: u64,
}

#[derive(Default)]
pub(super) struct Transfers {
    counts: Mutex<Counts>,
    changed: Condvar,
}

/// A transfer that is under way, until this is dropped.
pub struct Transfer<'a> {
    transfers: &'a Transfers,
    number: u64,
    bytes: u64,
}

impl Transfers {
    /// Blocks until the transfers under way have fewer bytes than `limit` returns, which must be positive. It gets the bytes
    /// of all transfers, waiting or under way. Also returns whether this one has waited.
    pub fn begin(&self, bytes: u64, limit: impl Fn(u64) -> u64) -> (Transfer<'_>, bool) {
        let mut counts = lock(&self.counts);
        let number = counts.next_number;
        counts.next_number += 1;
        counts.waiting_bytes += bytes;

        let mut has_waited = false;
        while counts.begun < number || counts.bytes >= limit(counts.bytes + counts.waiting_bytes) {
            has_waited = true;
            let waited;
            (counts, waited) =
                self.changed.wait_timeout(counts, HANG_AFTER).unwrap_or_else(PoisonError::into_inner);
            if waited.timed_out() && counts.begun == number {
                (counts.bytes, counts.counted_from) = (0, number);
            }
        }

        counts.begun += 1;
        counts.waiting_bytes -= bytes;
        counts.bytes += bytes;
        self.wake_next(&counts);
        (Transfer { transfers: self, number, bytes }, has_waited)
    }

    fn wake_next(&self, counts: &Counts) {
        if counts.begun < counts.next_number {
            self.changed.notify_all();
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut counts = lock(&self.transfers.counts);
        if self.number >= counts.counted_from {
            counts.bytes -= self.bytes;
        }
        self.transfers.wake_next(&counts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_beyond_the_limit_waits_for_the_end_of_another() {
        let transfers = Transfers::default();
        let [first, second] = [(); 2].map(|()| transfers.begin(60, |_| 100));
        assert!(!first.1 && !second.1, "below the limit, any size fits");

        std::thread::scope(|scope| {
            let third = scope.spawn(|| transfers.begin(1, |_| 100).1);
            while lock(&transfers.counts).next_number < 3 {
                std::thread::yield_now();
            }
            drop(first);
            assert!(third.join().unwrap());
        });
        assert!(transfers.begin(1, |_| 50).1, "the second one hangs");
        assert!(!transfers.begin(1, |_| 50).1, "which delays only one other");
    }
}
