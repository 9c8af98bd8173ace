//! The sizes of commit groups and queues, which follow time: 50 MB are a moment on one disk, and seconds on another.
//!
//! A group takes a few flushes' time, or as long as a turn of the segment writer, at the rate that the device has while the log
//! keeps it busy. A queue holds a few groups. The fields of a profile remain as upper limits. While a quiet topic is being
//! written, the [device limit](super::device_limit) makes the groups smaller.

use std::time::Duration;

use super::estimates::DiskEstimates;
use super::pacing::{TURN_BYTES_MAX, TURN_TIME};
use super::profile::{AckMode, PolicyKind, WalProfile};
use super::{FLUSHES_PER_WRITE, WRITE_BYTES_MIN};

/// A group may always take this long, however fast flushes are.
const GROUP_TIME_MIN: Duration = Duration::from_millis(10);
/// A queue holds the groups in flight, and this many more, so that the device is busy while producers refill it.
const GROUPS_WAITING: u64 = 2;
/// A policy that waits gathers one portion while the last one is written, and the rate may be out of date.
const HELD_BACK_FACTOR: u64 = 3;
/// The longest flush that early acknowledgements hide at the device's full rate. Followers wait behind that much.
const EARLY_SLACK: Duration = Duration::from_millis(250);
/// A profile loses that slack for this long after one of its batches has waited for the device. A queue that stays full hides nothing,
/// and lets leaders run so far ahead of their followers that producers are then stopped for seconds.
pub const NO_EARLY_SLACK_MS: i64 = 1_000;
/// See [`Sizes::margin_bytes`]. Clients send batches of up to a megabyte.
pub const MARGIN_BYTES_MIN: u64 = 2 << 20;
/// The sizes change only by more than this factor, so that measuring costs the queues nothing.
const CHANGE_FACTOR: f64 = 1.5;

/// What the device can take at present.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sizes {
    /// The most bytes in a group, unless it has a single batch.
    pub group_bytes: u64,
    /// Whether the device limit has made the groups smaller.
    is_limited: bool,
    max_in_flight: usize,
    bytes_per_second: f64,
    peak_bytes_per_second: f64,
}

impl Sizes {
    /// `device_limit` is in bytes, while a quiet topic is being written.
    pub fn of(disk: &DiskEstimates, device_limit: Option<u64>, max_in_flight: usize) -> Sizes {
        let rate = disk.rate();
        let group_time =
            (Duration::from_micros(disk.usual_flush_us()) * FLUSHES_PER_WRITE).max(GROUP_TIME_MIN);
        // A busy device takes a group and a turn of the segment writer alternately. Much smaller groups would starve the log, and
        // lower the rate that they are derived from.
        let turn_bytes = rate.bytes_in(TURN_TIME).min(TURN_BYTES_MAX as u64 / 2);
        let usual_bytes = rate.bytes_in(group_time).max(turn_bytes).max(WRITE_BYTES_MIN);

        // The log has half of the device limit, in one group or in two.
        let limited_bytes = device_limit.map_or(u64::MAX, |limit| limit / 2 / max_in_flight.min(2) as u64);
        Sizes {
            group_bytes: limited_bytes.clamp(WRITE_BYTES_MIN, usual_bytes),
            is_limited: limited_bytes <= usual_bytes,
            max_in_flight,
            bytes_per_second: rate.bytes_per_second(),
            peak_bytes_per_second: disk.peak_bytes_per_second(),
        }
    }

    /// Whether these differ enough from the sizes in use to replace them.
    pub fn should_replace(&self, in_use: Option<Sizes>) -> bool {
        crate::simulated_bug!(NoSizes => return false);
        let Some(in_use) = in_use else { return true };
        let ratios = [
            self.group_bytes as f64 / in_use.group_bytes as f64,
            self.bytes_per_second / in_use.bytes_per_second,
            self.peak_bytes_per_second / in_use.peak_bytes_per_second,
        ];
        (self.max_in_flight, self.is_limited) != (in_use.max_in_flight, in_use.is_limited)
            || !ratios.iter().all(|ratio| (1.0 / CHANGE_FACTOR..CHANGE_FACTOR).contains(ratio))
    }

    /// Whether only the device limit keeps this many waiting bytes out of the next group.
    pub fn is_held_back_by_limit(&self, waiting_bytes: u64) -> bool {
        self.is_limited && waiting_bytes > self.group_bytes
    }

    /// Entries of busy topics join a group only while less than this is in flight: one full group, but not two.
    pub fn in_flight_bytes(&self) -> u64 {
        if self.is_limited { self.group_bytes / 2 * 3 } else { u64::MAX }
    }

    /// The bytes of all profiles that keep the device busy, without their *slack*: what is held back, or acknowledged early.
    pub fn due_bytes(&self) -> u64 {
        self.group_bytes * (self.max_in_flight as u64 + GROUPS_WAITING)
    }

    /// If producers do not wait for the flush, a queue that is longer by this much hides a slow one from them.
    pub fn early_bytes(&self, profile: &WalProfile) -> u64 {
        if profile.ack == AckMode::Durable {
            0
        } else {
            (self.peak_bytes_per_second * EARLY_SLACK.as_secs_f64()) as u64
        }
    }

    /// The room for the records that a profile's policy still holds back.
    pub fn held_back_bytes(&self, profile: &WalProfile) -> u64 {
        let held_back_us = match profile.policy {
            PolicyKind::Pipelined | PolicyKind::Adaptive => 0,
            PolicyKind::Hybrid | PolicyKind::Fixed | PolicyKind::AdaptiveThresholds => profile.max_delay_us,
        };
        HELD_BACK_FACTOR * (self.bytes_per_second * held_back_us as f64 / 1e6) as u64
    }

    /// How far a topic that is behind in the [fair queue](super::fair_queue) may exceed the limits.
    pub fn margin_bytes(&self) -> u64 {
        (2 * self.group_bytes).max(MARGIN_BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::estimates::Write;
    use crate::flow::profile::built_in;

    #[derive(Default)]
    struct Log {
        disk: DiskEstimates,
        sizes: Option<Sizes>,
        now_us: u64,
    }

    /// Writes a small group, and then groups as large as allowed, one at a time. Returns the last sizes, and the time of the last group.
    fn saturate(log: &mut Log, bytes_per_second: f64, latency_us: u64) -> (Sizes, u64) {
        let mut took_us = 0;
        for _ in 0..500 {
            let bytes = log.sizes.map_or(4096, |sizes| sizes.group_bytes);
            took_us = latency_us + (bytes as f64 * 1e6 / bytes_per_second) as u64;
            log.now_us += took_us;
            log.disk.wrote_group(Write { bytes, took_us, ended_us: log.now_us, is_contended: true });
            log.sizes =
                Some(Sizes::of(&log.disk, None, 1)).filter(|new| new.should_replace(log.sizes)).or(log.sizes);
        }
        (log.sizes.unwrap(), took_us)
    }

    #[test]
    fn groups_keep_every_disk_busy_and_take_a_moment() {
        for (rate, latency_us) in [(10e6, 4_000), (25e6, 4_000), (125e6, 800), (200e6, 30_000), (3e9, 80)] {
            let (sizes, flush_us) = saturate(&mut Log::default(), rate, latency_us);
            assert!(2 * flush_us >= 5 * latency_us, "{rate}: {sizes:?} in {flush_us} us");
            assert!(flush_us <= (8 * latency_us).max(80_000), "{rate}: {sizes:?} in {flush_us} us");
        }
    }

    #[test]
    fn the_sizes_follow_a_disk_that_slows_down_and_recovers() {
        let mut log = Log::default();
        let mib = [3e9, 3e8, 3e9].map(|rate| saturate(&mut log, rate, 80).0.group_bytes >> 20);
        assert!(matches!(mib, [19..=43, 1..=6, 19..=43]), "{mib:?}");

        // These rates have groups of the same size.
        for rate in [90e6, 400e6] {
            let known = saturate(&mut log, rate, 80).0.bytes_per_second;
            assert!((0.6..=1.5).contains(&(known / rate)), "{known} for {rate}");
        }
    }

    #[test]
    fn a_profile_that_waits_has_room_for_what_arrives_meanwhile() {
        let sizes = Sizes {
            group_bytes: 1_000_000,
            is_limited: false,
            max_in_flight: 4,
            bytes_per_second: 100e6,
            peak_bytes_per_second: 100e6,
        };
        let patient = WalProfile { max_delay_us: 1_000_000, ..built_in()["ultra"].0.clone() };
        assert_eq!((sizes.due_bytes(), sizes.held_back_bytes(&built_in()["high"].0)), (6_000_000, 0));
        assert_eq!(sizes.held_back_bytes(&patient), 300_000_000);
    }

    #[test]
    fn the_slack_of_early_acknowledgements_is_a_time_that_outlasts_slow_flushes() {
        for ack in [AckMode::Buffered, AckMode::Quorum, AckMode::Replicated] {
            let early = WalProfile { ack, ..built_in()["high"].0.clone() };
            let mut log = Log::default();
            saturate(&mut log, 100e6, 0);
            let mut slack_mb_after = |slow_flushes| {
                for _ in 0..slow_flushes {
                    log.now_us += 100_000;
                    log.disk.wrote_group(Write {
                        bytes: 400_000,
                        took_us: 100_000,
                        ended_us: log.now_us,
                        is_contended: true,
                    });
                }
                (Sizes::of(&log.disk, None, 1).early_bytes(&early) as f64 / 1e6).round()
            };
            assert_eq!([0, 5, 100].map(&mut slack_mb_after), [25.0, 19.0, 1.0]);
        }
    }

    #[test]
    fn groups_are_small_while_a_quiet_topic_is_being_written() {
        let mut log = Log::default();
        saturate(&mut log, 125e6, 800);
        let next = |device_limit| Sizes::of(&log.disk, device_limit, 4);
        let limited = next(Some(2 << 20));
        assert_eq!((limited.group_bytes, limited.in_flight_bytes()), (512 << 10, 768 << 10));
        assert!(matches!(next(None), Sizes { group_bytes: 4_000_000.., is_limited: false, .. }));
    }
}
