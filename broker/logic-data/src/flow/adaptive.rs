//! The `adaptive` policy: keeps a group open only while that saves processor time, a flush, or an operation of the disk.
//!
//! - **While all workers are busy**, the processors limit the rate, and each group costs them a fixed amount of time.
//!   More entries are about to join, and nobody could send the responses any sooner.
//! - **After a slow flush**, the producers that it has released are about to send again. If the disk takes one group at
//!   a time and the next one starts without them, two halves of the producers alternate, and each waits for two
//!   flushes.
//! - **During a slow flush**, a further group in flight gains a fraction of that flush, and costs an operation, of which such
//!   disks have few. It has to bring the bytes that are worth one.
//!
//! None of these applies to a lone producer with one batch in flight.

use super::{SLOW_FLUSH_US, SMALL_GROUP_BYTES, WRITE_BYTES_MIN};
use crate::simulated_bug;

/// The processor time that a group costs, and so the most that an entry saves by joining another group.
const GROUP_COST_US: u64 = 50;
/// After this time, the fixed cost is a small part of a group's work.
const BUSY_WAIT_MAX_US: u64 = 1_000;
/// The pause before waiting for producers again after they did not send in time: they do not wait for their responses,
/// or are far away.
const RETRY_AFTER_US: u64 = 500_000;
/// Flushes this slow show that a disk has few operations, or that it queues them because they are used up. On faster disks,
/// saving them would cost much of the latency.
const FEW_OPERATIONS_FLUSH_US: u64 = 2_000;

/// Why the next group is not written yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// The wait ends when a worker runs out of work, or at [`WRITE_BYTES_MIN`].
    BusyWorkers,
    /// The wait ends when this many further entries have arrived.
    Producers { missing: u64 },
    /// The wait ends when no group is in flight, or at [`SMALL_GROUP_BYTES`].
    Operations,
}

/// The entries that wait for a group, of all profiles.
#[derive(Clone, Copy, Debug)]
pub struct Queued {
    pub entries: u64,
    pub bytes: u64,
    pub oldest_us: u64,
    /// A group is in flight, and the entries may wait for it to save an operation.
    pub may_save_operation: bool,
}

/// A group that has become durable.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flushed {
    pub entries: u64,
    pub flush_us: u64,
    pub at_us: u64,
    /// The log writes one group at a time, at least while groups are as small as this one.
    pub is_serial: bool,
}

/// What the policy has learned from the last groups.
#[derive(Debug, Default)]
pub struct Adaptive {
    last: Flushed,
    /// The shorter of the last two flushes, so that a single stall causes no long wait.
    flush_us: u64,
    /// Entries had to wait for the last flush, or it has served producers that were gathered.
    is_contended: bool,
    /// Whether the group in flight has waited for the producers, and they have come.
    has_gathered: bool,
    /// The entries that have arrived in time after the last flush.
    returned: u64,
    retry_at_us: u64,
}

impl Adaptive {
    /// A group has become durable. `has_queue` tells whether other entries are waiting.
    pub fn flushed(&mut self, group: Flushed, has_queue: bool) {
        self.flush_us = group.flush_us.min(self.last.flush_us);
        self.is_contended = has_queue || self.has_gathered && group.entries > 1;
        self.last = group;
        self.returned = 0;
        self.has_gathered = false;
    }

    /// An entry has arrived at this time, which may be before the last flush has ended.
    pub fn arrived(&mut self, at_us: u64) {
        if at_us < self.last.at_us {
            self.is_contended = true;
        } else if at_us < self.gather_until_us() {
            self.returned += 1;
        }
    }

    /// The next group is written.
    pub fn taken(&mut self, now_us: u64) {
        if self.is_gathering() {
            self.has_gathered = self.returned * 4 >= self.last.entries * 3;
            // Before that time, another profile has ended the wait.
            if !self.has_gathered && now_us >= self.gather_until_us() {
                self.retry_at_us = now_us + RETRY_AFTER_US;
            }
        }
        self.is_contended = false;
    }

    /// Whether the disk's operations are worth saving.
    pub fn has_few_operations(&self) -> bool {
        self.flush_us >= FEW_OPERATIONS_FLUSH_US
    }

    /// Whether producers share the log, although none of them may be waiting at the moment.
    pub fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Until when the next group stays open, and why. `None` if it is due.
    pub fn delay(&self, queued: Queued, workers_are_busy: bool, now_us: u64) -> Option<(u64, Delay)> {
        simulated_bug!(NoAdaptiveDelay => return None);
        if queued.may_save_operation && self.has_few_operations() && queued.bytes < SMALL_GROUP_BYTES {
            return Some((u64::MAX, Delay::Operations));
        }

        let missing = self.last.entries.saturating_sub(self.returned);
        if self.is_gathering() && missing > 0 && now_us < self.gather_until_us() {
            return Some((self.gather_until_us(), Delay::Producers { missing }));
        }

        let others = queued.entries.max(self.last.entries).saturating_sub(1);
        let until_us = queued.oldest_us + (others * GROUP_COST_US).min(BUSY_WAIT_MAX_US);
        (workers_are_busy && queued.bytes < WRITE_BYTES_MIN && now_us < until_us)
            .then_some((until_us, Delay::BusyWorkers))
    }

    fn is_gathering(&self) -> bool {
        self.is_contended
            && self.last.is_serial
            && self.flush_us >= SLOW_FLUSH_US
            && self.last.at_us >= self.retry_at_us
    }

    fn gather_until_us(&self) -> u64 {
        self.last.at_us + self.flush_us / 2
    }
}

#[cfg(test)]
mod tests;
