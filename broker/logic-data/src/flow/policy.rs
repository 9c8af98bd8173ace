//! The group commit policies, which decide how long an entry may wait for others.
//!
//! A policy returns the earliest time at which a waiting entry must be written. The first due entry of any profile
//! flushes the whole log, so entries of a slow profile never delay those of a fast one, and are written along with
//! them.

use super::profile::{PolicyKind, WalProfile};

/// What a policy may consider besides the entry's age.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pending {
    /// Records and bytes of this profile that are waiting for a group.
    pub waiting_records: u64,
    pub waiting_bytes: u64,
    /// Until when [`super::adaptive`] keeps the next group open; 0 if it is due.
    pub open_until_us: u64,
}

/// Returns when an entry that arrived at `arrived_us` becomes due, in microseconds of the same clock.
pub trait GroupPolicy: Send {
    fn due_us(&self, arrived_us: u64, pending: &Pending) -> u64;
}

struct Pipelined;

impl GroupPolicy for Pipelined {
    fn due_us(&self, arrived_us: u64, _: &Pending) -> u64 {
        arrived_us
    }
}

/// Due when [`super::adaptive`] closes the group, at the latest after `max_delay_us`.
struct Adaptive {
    max_delay_us: u64,
}

impl GroupPolicy for Adaptive {
    fn due_us(&self, arrived_us: u64, pending: &Pending) -> u64 {
        pending.open_until_us.clamp(arrived_us, arrived_us + self.max_delay_us)
    }
}

struct AdaptiveThresholds {
    max_delay_us: u64,
}

impl GroupPolicy for AdaptiveThresholds {
    fn due_us(&self, arrived_us: u64, pending: &Pending) -> u64 {
        let delay_us = match pending.waiting_records {
            101.. => 10_000,
            11..=100 => 50_000,
            _ => 100_000,
        };
        arrived_us + delay_us.min(self.max_delay_us)
    }
}

struct Hybrid {
    max_delay_us: u64,
    max_records: u64,
    max_bytes: u64,
}

impl GroupPolicy for Hybrid {
    fn due_us(&self, arrived_us: u64, pending: &Pending) -> u64 {
        let full = pending.waiting_records >= self.max_records || pending.waiting_bytes >= self.max_bytes;
        if full { arrived_us } else { arrived_us + self.max_delay_us }
    }
}

struct Fixed {
    interval_us: u64,
}

impl GroupPolicy for Fixed {
    fn due_us(&self, arrived_us: u64, _: &Pending) -> u64 {
        (arrived_us / self.interval_us + 1) * self.interval_us
    }
}

/// The policy that a profile selects, with the profile's limits.
pub fn policy_of(profile: &WalProfile) -> Box<dyn GroupPolicy> {
    let max_delay_us = profile.max_delay_us.max(1);
    match profile.policy {
        PolicyKind::Pipelined => Box::new(Pipelined),
        PolicyKind::Adaptive => Box::new(Adaptive { max_delay_us }),
        PolicyKind::AdaptiveThresholds => Box::new(AdaptiveThresholds { max_delay_us }),
        PolicyKind::Hybrid => Box::new(Hybrid {
            max_delay_us,
            max_records: profile.max_group_records,
            max_bytes: profile.max_group_bytes,
        }),
        PolicyKind::Fixed => Box::new(Fixed { interval_us: max_delay_us }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::profile::built_in;

    fn due(kind: PolicyKind, arrived_us: u64, pending: Pending) -> u64 {
        let profile = WalProfile { policy: kind, max_delay_us: 100_000, ..built_in()["high"].0.clone() };
        policy_of(&profile).due_us(arrived_us, &pending)
    }

    #[test]
    fn each_policy_waits_as_documented() {
        let pending = |n| Pending { waiting_records: n, waiting_bytes: 256 * n, open_until_us: 200 };
        assert_eq!(due(PolicyKind::Pipelined, 5, pending(1)), 5);
        assert_eq!(due(PolicyKind::Adaptive, 0, pending(8)), 200);
        assert_eq!(due(PolicyKind::Adaptive, 300, pending(8)), 300);
        assert_eq!(due(PolicyKind::AdaptiveThresholds, 0, pending(10)), 100_000);
        assert_eq!(due(PolicyKind::AdaptiveThresholds, 0, pending(11)), 50_000);
        assert_eq!(due(PolicyKind::AdaptiveThresholds, 0, pending(101)), 10_000);
        assert_eq!(due(PolicyKind::Hybrid, 7, pending(9_999)), 100_007);
        assert_eq!(due(PolicyKind::Hybrid, 7, pending(10_000)), 7);
        assert_eq!(due(PolicyKind::Fixed, 100_001, pending(1)), 200_000, "at the next tick");
    }
}
