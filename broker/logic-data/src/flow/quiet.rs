//! Which topics are *quiet*, and so go before the *busy* ones on their way to the disk.
//!
//! A topic is quiet while it writes less than an *allowance*, which grows with time and with the log. So the same rule fits a slow
//! disk and a fast one. The unit is the topic: by partition or by connection, a wide bulk load would look like a thousand quiet ones.

use std::sync::atomic::{AtomicU64, Ordering};

use chronik_base_protocol::ids::{TopicId, WalPosition};

use crate::simulated_bug;

/// The allowance is this part of what the log writes, and a byte in this many microseconds: 250 kB/s.
const LOG_DIVISOR: u64 = 64;
const US_PER_BYTE: u64 = 4;
/// A topic becomes busy once it is this far beyond the allowance.
const BURST_BYTES: u64 = 128 << 10;
/// No more than this is remembered, so a busy topic is quiet again a few seconds after its last batch.
const RECENT_BYTES_MAX: u64 = 1 << 20;
/// A quiet topic counts as being written for this long after each batch. Consumers commit their offsets every five seconds.
const WRITTEN_FOR_US: u64 = 10_000_000;

/// The bytes that a quiet topic could have written so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allowance(pub u64);

impl Allowance {
    pub fn at(end: WalPosition, now_us: u64) -> Allowance {
        Allowance(end.0 / LOG_DIVISOR + now_us / US_PER_BYTE)
    }
}

/// What one topic has written beyond the allowance. Threads may overwrite each other's bytes, since an estimate is enough.
#[derive(Debug, Default)]
pub struct RecentBytes {
    /// The allowance that covers all of them.
    covered_at: AtomicU64,
}

impl RecentBytes {
    pub fn is_quiet(&self, allowance: Allowance) -> bool {
        simulated_bug!(NoQuietTopics => return false);
        self.covered_at.load(Ordering::Relaxed) <= allowance.0 + BURST_BYTES
    }

    /// Counts a batch, and returns whether the topic was quiet before it. So a rare batch is quiet however large it is.
    #[inline]
    pub fn add(&self, bytes: u64, allowance: Allowance) -> bool {
        simulated_bug!(NoQuietTopics => return false);
        let recent = self.covered_at.load(Ordering::Relaxed).saturating_sub(allowance.0);
        self.covered_at.store(allowance.0 + (recent + bytes).min(RECENT_BYTES_MAX), Ordering::Relaxed);
        recent <= BURST_BYTES
    }
}

/// Knows whether a quiet topic is being written.
#[derive(Debug, Default)]
pub struct QuietWriter {
    /// The topic of the last quiet batch, and until when it counts.
    last: Option<(TopicId, u64)>,
}

impl QuietWriter {
    #[inline]
    pub fn saw(&mut self, topic: TopicId, is_quiet: bool, now_us: u64) {
        if is_quiet {
            self.last = Some((topic, now_us + WRITTEN_FOR_US));
        } else {
            // Every bulk load begins as a quiet topic.
            self.last.take_if(|(last, _)| *last == topic);
        }
    }

    /// For how much longer one counts as being written; 0 if none does.
    pub fn left_us(&self, now_us: u64) -> u64 {
        simulated_bug!(NoDeviceLimit => return 0);
        self.last.map_or(0, |(_, until_us)| until_us.saturating_sub(now_us))
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::Uuid;

    use super::*;

    /// Whether a topic is quiet after ten seconds at its rate, in a log with this rate.
    fn is_quiet(bytes_per_ms: u64, log_bytes_per_ms: u64) -> bool {
        let topic = RecentBytes::default();
        let allowance = |ms: u64| Allowance::at(WalPosition(ms * log_bytes_per_ms), ms * 1000);
        (0..10_000).fold(true, |_, ms| topic.add(bytes_per_ms, allowance(ms)))
    }

    #[test]
    fn what_is_quiet_follows_the_rate_of_the_log() {
        assert!(is_quiet(200, 200) && !is_quiet(400, 400));
        assert!(is_quiet(1_000, 60_000) && !is_quiet(2_000, 60_000));
        assert!(is_quiet(15_000, 1_000_000) && !is_quiet(30_000, 1_000_000));
    }

    #[test]
    fn a_topic_is_quiet_again_soon_after_a_bulk_load() {
        let (topic, at) =
            (RecentBytes::default(), |seconds: u64| Allowance::at(WalPosition(0), seconds * 1_000_000));
        assert!(topic.add(1 << 40, at(0)), "the first batch counts as quiet");
        assert!(!topic.is_quiet(at(2)) && topic.is_quiet(at(4)));
    }

    #[test]
    fn the_start_of_a_bulk_load_does_not_count_as_a_quiet_topic() {
        let [bulk, quiet] = [1, 2].map(|id| TopicId(Uuid::from_u128(id)));
        let mut writer = QuietWriter::default();
        writer.saw(bulk, true, 0);
        writer.saw(bulk, false, 0);
        assert_eq!(writer.left_us(0), 0);

        writer.saw(quiet, true, 0);
        writer.saw(bulk, false, 0);
        assert_eq!([0, WRITTEN_FOR_US].map(|now_us| writer.left_us(now_us)), [WRITTEN_FOR_US, 0]);
    }
}
