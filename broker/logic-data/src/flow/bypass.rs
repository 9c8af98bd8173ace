//! Which runs *bypass* the write-ahead log: their bytes go straight to their segment, and the log gets only an item that names
//! them. That halves the bytes on the disk, and costs a second flush. ADR 0020 has the reasons.

use super::profile::PolicyKind;
use super::quiet::{Allowance, RecentBytes};
use crate::simulated_bug;

/// The load is the share of about this much time in which the device had large writes.
const LOAD_PERIOD_US: f64 = 500_000.0;
/// Written twice, this load takes more than half of the disk.
const LOAD_HIGH: f64 = 0.3;
/// Once the load is high, it stays so down to this share.
const LOAD_LOW: f64 = 0.1;
/// The load counts as high for this long after the last write that has found it so.
const HIGH_FOR_US: u64 = 1_000_000;
/// Smaller groups are limited by the time of a flush, not by the bandwidth.
pub const LARGE_GROUP_BYTES: u64 = 128 << 10;

/// `chronik.wal.bypass`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BypassMode {
    Auto,
    Always,
    Never,
}

/// What the broker's settings and its disks say.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    pub mode: BypassMode,
    /// `chronik.wal.bypass.bytes`
    pub bytes_min: u64,
    /// Whether the log shares its device with the segments, and the [load](Load) is high.
    pub lacks_bandwidth: bool,
}

/// Who waits for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The producers of a topic whose profile has this policy.
    Producers(PolicyKind),
    /// Nobody: its replica is catching up.
    Nobody,
}

/// Whether a run of this size bypasses the log.
pub fn bypasses(bytes: u64, waiting: Waiting, conditions: Conditions) -> bool {
    let bandwidth_matters_more = match (conditions.mode, waiting) {
        (BypassMode::Never, _) => false,
        (BypassMode::Always, _) | (BypassMode::Auto, Waiting::Nobody) => true,
        (BypassMode::Auto, Waiting::Producers(policy)) => match policy {
            PolicyKind::Pipelined => false,
            PolicyKind::Adaptive => conditions.lacks_bandwidth,
            // These policies already trade latency for throughput.
            PolicyKind::Hybrid | PolicyKind::Fixed | PolicyKind::AdaptiveThresholds => true,
        },
    };
    bytes >= conditions.bytes_min && bandwidth_matters_more
}

/// Keeps the large runs of quiet topics in the log, where they overtake others and need only one flush. All these topics share one
/// allowance for that, so writing their runs twice costs the disk little, however many there are.
#[derive(Debug, Default)]
pub struct QuietRuns(RecentBytes);

impl QuietRuns {
    /// Counts a quiet run that [`bypasses`] would let bypass the log. Returns whether it goes through the log instead.
    pub fn stays_in_log(&self, bytes: u64, waiting: Waiting, mode: BypassMode, allowance: Allowance) -> bool {
        (mode, waiting) == (BypassMode::Auto, Waiting::Producers(PolicyKind::Adaptive))
            && self.0.add(bytes, allowance)
    }
}

/// Measures how well large writes use the device, whichever way they take. Times are in microseconds.
///
/// Only writes count that others have waited for. A lone producer keeps any device busy, and a second flush would only slow it down.
#[derive(Debug, Default)]
pub struct Load {
    share: f64,
    counted_until_us: u64,
    high_until_us: u64,
}

impl Load {
    /// Counts a large write. Those that overlap count once.
    pub fn wrote(&mut self, took_us: u64, now_us: u64) {
        let elapsed_us = now_us.saturating_sub(self.counted_until_us);
        let busy_us = took_us.min(elapsed_us);
        let kept = |us: u64| (-(us as f64) / LOAD_PERIOD_US).exp();
        self.share = self.share * kept(elapsed_us) + (1.0 - kept(busy_us));
        self.counted_until_us += elapsed_us;

        if self.share >= if self.is_high(now_us) { LOAD_LOW } else { LOAD_HIGH } {
            self.high_until_us = now_us + HIGH_FOR_US;
        }
    }

    pub fn is_high(&self, now_us: u64) -> bool {
        simulated_bug!(NoBypassSwitch => return false);
        now_us < self.high_until_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::profile::built_in;

    #[test]
    fn the_profile_and_the_load_decide_for_large_runs() {
        let bypassing = |mode, lacks_bandwidth, bytes| {
            let conditions = Conditions { mode, bytes_min: 1000, lacks_bandwidth };
            let profiles = built_in().into_iter();
            let all = profiles.map(|(name, (profile, _))| (name, Waiting::Producers(profile.policy)));
            let all = all.chain([("catching up", Waiting::Nobody)]);
            all.filter(|(_, waiting)| bypasses(bytes, *waiting, conditions))
                .map(|(name, _)| name)
                .collect::<Vec<_>>()
        };
        assert_eq!(bypassing(BypassMode::Auto, false, 1000), ["ultra", "catching up"]);
        assert_eq!(bypassing(BypassMode::Auto, true, 1000), ["high", "medium", "ultra", "catching up"]);
        assert_eq!(bypassing(BypassMode::Always, false, 1000).len(), 5);
        assert!(bypassing(BypassMode::Always, true, 999).is_empty());
        assert!(bypassing(BypassMode::Never, true, 1000).is_empty());
    }

    #[test]
    fn quiet_runs_stay_in_the_log_only_while_they_are_few() {
        let (runs, adaptive) = (QuietRuns::default(), Waiting::Producers(PolicyKind::Adaptive));
        let stays = |mode, allowance| runs.stays_in_log(140_000, adaptive, mode, Allowance(allowance));
        assert!(!stays(BypassMode::Always, 0));
        assert_eq!(
            [0, 1_000, 500_000].map(|allowance| stays(BypassMode::Auto, allowance)),
            [true, false, true]
        );
    }

    #[test]
    fn a_load_near_the_threshold_does_not_flap() {
        let (mut load, mut now_us) = (Load::default(), 0);
        // For three seconds, a write every 10 ms. Returns after how many of them the state has changed.
        let mut changes = |busy_percent: u64| {
            let mut changes = Vec::new();
            for write in 0..300 {
                let was_high = load.is_high(now_us);
                now_us += 10_000;
                load.wrote(busy_percent * 100, now_us);
                changes.extend((load.is_high(now_us) != was_high).then_some(write));
            }
            changes
        };
        assert!(changes(25).is_empty());
        assert!(matches!(changes(100)[..], [0..10]));
        assert!([25, 35, 15].into_iter().all(|percent| changes(percent).is_empty()));
        assert!(matches!(changes(2)[..], [100..200]));
    }

    #[test]
    fn writes_that_overlap_count_once() {
        let mut load = Load::default();
        (0..100).for_each(|_| load.wrote(10_000, 1_000_000));
        assert!(!load.is_high(1_000_000));
    }
}
