//! Forgets idempotent producers in all partitions: when they have expired, and to keep the
//! [budget](chronik_logic_data::log::ProducerBudget).

use chronik_logic_data::clock::Now;
use chronik_logic_data::expired::Expired;
use chronik_logic_data::log::{IDLE_STEPS_MS, RETRY_WINDOW_MS};

use super::LogManager;

impl LogManager {
    /// Removes the state of idempotent producers that have sent nothing for `expiration_ms`.
    pub fn expire_producers(&self, now: &Now, expiration_ms: i64) {
        let mut producers = 0;
        let mut of = Expired::new("idle producers forgotten in partitions");
        for partition in self.partitions.load().values() {
            let expired = partition.producer_states().expire(now, expiration_ms);
            if expired > 0 {
                producers += expired;
                of.add(partition.name());
            }
        }
        if producers > 0 {
            tracing::info!(producers, "{of}");
        }
    }

    /// Makes room for new producers by forgetting those that no longer retry, the longest idle ones first. `uptime_ms` is the time
    /// since the logs were opened. Blocks.
    pub fn forget_idle_producers(&self, now: &Now, uptime_ms: i64) {
        // A start knows only the timestamps of records, which clients choose. Any producer may have written just before it.
        if uptime_ms < RETRY_WINDOW_MS {
            return;
        }

        let memory = &self.disk.producers;
        memory.clear_crowded_partition();
        let partitions = self.partitions.load_full();
        for idle_ms in IDLE_STEPS_MS {
            for states in partitions.values().map(|partition| partition.producer_states()) {
                if !memory.budget.has_room(memory.counts(states.count())) {
                    states.expire(now, idle_ms);
                }
            }
        }
    }

    /// Above the hard limit, forgets the oldest producers of the partitions that cannot refuse new ones. Returns their number.
    /// Blocks.
    pub fn enforce_producer_limit(&self) -> usize {
        let memory = &self.disk.producers;
        if !memory.is_above_hard_limit() {
            return 0;
        }

        let partitions = self.partitions.load_full();
        let all = partitions.values().map(|partition| partition.producer_states());
        let (led, others): (Vec<_>, Vec<_>) = all.partition(|states| states.can_refuse());
        let counts = others.iter().map(|states| states.count()).collect();
        let Some(limit) = memory.budget.limit(led.iter().map(|states| states.count()).sum(), counts) else {
            return 0;
        };

        let forgotten: usize = others.iter().map(|states| states.keep_most_recent(limit)).sum();
        memory.metrics.forgotten_early.inc_by(forgotten as u64);
        forgotten
    }
}

#[cfg(test)]
mod tests;
