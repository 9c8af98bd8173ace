//! The sizes of commit groups and queues, which follow time: 50 MB are a moment on one disk, and seconds on another.
//!
//! A group takes a few flushes' time, or as long as a turn of the segment writer, at the rate that the device has while the log
//! keeps it busy. A queue holds a few groups. The fields of a profile remain as upper limits.

use std::time::Duration;

use super::pacing::{Rate, TURN_BYTES_MAX, TURN_TIME, usual_flush_us};
use super::profile::{AckMode, PolicyKind, WalProfile};

/// With smaller groups, their flushes cost more than their bytes.
const GROUP_BYTES_MIN: u64 = 256 << 10;
/// A group may take as long as this many flushes of small groups, and always this long.
const FLUSHES_PER_GROUP: u64 = 4;
const GROUP_US_MIN: u64 = 10_000;
/// A queue holds the groups in flight, and this many more, so that the device is busy while producers refill it.
const GROUPS_WAITING: u64 = 2;
/// A policy that waits gathers one portion while the last one is written, and the rate may be out of date.
const HELD_BACK_FACTOR: u64 = 3;
/// The sizes change only by more than this factor, so that measuring costs the queues nothing.
const CHANGE_FACTOR: f64 = 1.5;

/// What the device can take at present.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sizes {
    /// The most bytes in a group, unless it has a single batch.
    pub group_bytes: u64,
    max_in_flight: usize,
    bytes_per_second: f64,
}

impl Sizes {
    /// The bytes of a profile that keep the device busy. Records that its policy still holds back come on top.
    pub fn queue_bytes(&self, profile: &WalProfile) -> u64 {
        let held_back_us = match profile.policy {
            PolicyKind::Pipelined | PolicyKind::Adaptive => 0,
            PolicyKind::Hybrid | PolicyKind::Fixed | PolicyKind::AdaptiveThresholds => profile.max_delay_us,
        };
        let held_back_bytes = (self.bytes_per_second * held_back_us as f64 / 1e6) as u64;
        self.group_bytes * (self.max_in_flight as u64 + GROUPS_WAITING) + HELD_BACK_FACTOR * held_back_bytes
    }

    /// Whether a profile's queue ends at [`Sizes::queue_bytes`]. If producers do not wait for the flush, a long queue is what
    /// hides a slow one from them.
    pub fn applies_to_queue_of(profile: &WalProfile) -> bool {
        profile.ack == AckMode::Durable
    }
}

/// A group that has become durable.
#[derive(Clone, Copy, Debug)]
pub struct GroupWritten {
    pub bytes: u64,
    pub flush_us: u64,
    pub at_us: u64,
}

/// Derives the [`Sizes`] from the log's own writes.
#[derive(Debug, Default)]
pub struct SizeEstimate {
    rate: Rate,
    small_flush_us: u64,
    last_written_us: u64,
    sizes: Option<Sizes>,
}

impl SizeEstimate {
    /// Returns the sizes if they have changed.
    pub fn written(&mut self, group: GroupWritten, max_in_flight: usize) -> Option<Sizes> {
        // Groups that were in flight together have shared the device's time.
        let busy_us = group.flush_us.min(group.at_us.saturating_sub(self.last_written_us));
        self.last_written_us = self.last_written_us.max(group.at_us);
        self.rate.add(group.bytes, Duration::from_micros(busy_us));

        // Large groups would raise the time of a flush, and the next groups with it. Any first guess is better than none.
        if group.bytes <= GROUP_BYTES_MIN / 2 || self.small_flush_us == 0 {
            self.small_flush_us = usual_flush_us(self.small_flush_us, group.flush_us);
        }

        let bytes_per_second = self.rate.bytes_per_second();
        let group_time = Duration::from_micros((self.small_flush_us * FLUSHES_PER_GROUP).max(GROUP_US_MIN));
        // A busy device takes a group and a turn of the segment writer alternately. Much smaller groups would starve the log, and
        // lower the rate that they are derived from.
        let turn_bytes = self.rate.bytes_in(TURN_TIME).min(TURN_BYTES_MAX as u64 / 2);
        let group_bytes = self.rate.bytes_in(group_time).max(turn_bytes).max(GROUP_BYTES_MIN);

        let is_close = |known: Sizes| {
            let ratios =
                [group_bytes as f64 / known.group_bytes as f64, bytes_per_second / known.bytes_per_second];
            known.max_in_flight == max_in_flight
                && ratios.iter().all(|ratio| (1.0 / CHANGE_FACTOR..CHANGE_FACTOR).contains(ratio))
        };
        if self.sizes.is_some_and(is_close) {
            return None;
        }
        self.sizes = Some(Sizes { group_bytes, max_in_flight, bytes_per_second });
        self.sizes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::profile::built_in;

    /// Writes a small group, and then groups as large as allowed, one at a time. Returns the last sizes, and the time of the last group.
    fn saturate(estimate: &mut SizeEstimate, bytes_per_second: f64, latency_us: u64) -> (Sizes, u64) {
        let mut flush_us = 0;
        for _ in 0..500 {
            let bytes = estimate.sizes.map_or(4096, |sizes| sizes.group_bytes);
            flush_us = latency_us + (bytes as f64 * 1e6 / bytes_per_second) as u64;
            estimate.written(GroupWritten { bytes, flush_us, at_us: estimate.last_written_us + flush_us }, 1);
        }
        (estimate.sizes.unwrap(), flush_us)
    }

    #[test]
    fn groups_keep_every_disk_busy_and_take_a_moment() {
        for (rate, latency_us) in [(10e6, 4_000), (25e6, 4_000), (125e6, 800), (200e6, 30_000), (3e9, 80)] {
            let (sizes, flush_us) = saturate(&mut SizeEstimate::default(), rate, latency_us);
            assert!(2 * flush_us >= 5 * latency_us, "{rate}: {sizes:?} in {flush_us} us");
            assert!(flush_us <= (8 * latency_us).max(80_000), "{rate}: {sizes:?} in {flush_us} us");
        }
    }

    #[test]
    fn the_sizes_follow_a_disk_that_slows_down_and_recovers() {
        let mut estimate = SizeEstimate::default();
        let mib = [3e9, 3e8, 3e9].map(|rate| saturate(&mut estimate, rate, 80).0.group_bytes >> 20);
        assert!(matches!(mib, [19..=43, 1..=6, 19..=43]), "{mib:?}");

        // These rates have groups of the same size.
        for rate in [90e6, 400e6] {
            let known = saturate(&mut estimate, rate, 80).0.bytes_per_second;
            assert!((0.6..=1.5).contains(&(known / rate)), "{known} for {rate}");
        }
    }

    #[test]
    fn a_profile_that_waits_has_room_for_what_arrives_meanwhile() {
        let sizes = Sizes { group_bytes: 1_000_000, max_in_flight: 4, bytes_per_second: 100e6 };
        let patient = WalProfile { max_delay_us: 1_000_000, ..built_in()["ultra"].0.clone() };
        assert_eq!(sizes.queue_bytes(&built_in()["high"].0), 6_000_000);
        assert_eq!(sizes.queue_bytes(&patient), 306_000_000);
    }
}
