//! Which runs *bypass* the write-ahead log: their bytes go straight to their segment, and the log gets only an item that names
//! them. That halves the bytes on the disk, and costs a second flush. ADR 0020 has the reasons.

use super::estimates::DiskEstimates;
use super::profile::PolicyKind;
use super::quiet::{Allowance, RecentBytes};
use crate::simulated_bug;

/// The size from which a run may bypass the log, unless that is set or [lowered](super::threshold).
pub const RUN_BYTES_USUAL: u64 = 128 << 10;
/// Large writes that take this share of the time would take more than half of the disk if they were written twice.
const SHARE_HIGH: f64 = 0.3;
/// Once bandwidth is lacking, it stays so down to this share.
const SHARE_LOW: f64 = 0.1;
/// It counts as lacking for this long after the last write that has found it so.
const LACKING_FOR_US: u64 = 1_000_000;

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
    /// The threshold.
    pub bytes_min: u64,
    /// Whether the log shares its device with the segments, and the [switch](BypassSwitch) is on or the threshold is lowered.
    pub lacks_bandwidth: bool,
}

/// Who waits for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwaitedBy {
    /// The producers of a topic whose profile has this policy.
    Producers(PolicyKind),
    /// Nobody: its replica is catching up.
    Nobody,
}

/// Whether a run of this size bypasses the log.
pub fn bypasses(bytes: u64, awaited_by: AwaitedBy, conditions: Conditions) -> bool {
    let bandwidth_matters_more = match (conditions.mode, awaited_by) {
        (BypassMode::Never, _) => false,
        (BypassMode::Always, _) | (BypassMode::Auto, AwaitedBy::Nobody) => true,
        (BypassMode::Auto, AwaitedBy::Producers(policy)) => match policy {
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
    pub fn stays_in_log(
        &self,
        bytes: u64,
        awaited_by: AwaitedBy,
        mode: BypassMode,
        allowance: Allowance,
    ) -> bool {
        (mode, awaited_by) == (BypassMode::Auto, AwaitedBy::Producers(PolicyKind::Adaptive))
            && self.0.add(bytes, allowance)
    }
}

/// Decides whether the disk lacks bandwidth, by the [share of its large writes](DiskEstimates::large_share).
#[derive(Debug, Default)]
pub struct BypassSwitch {
    on_until_us: u64,
}

impl BypassSwitch {
    /// To be called after each write. Returns until when bandwidth counts as lacking.
    pub fn follow(&mut self, disk: &DiskEstimates, now_us: u64) -> u64 {
        simulated_bug!(NoBypassSwitch => return 0);
        let share_min = if now_us < self.on_until_us { SHARE_LOW } else { SHARE_HIGH };
        if disk.large_share(now_us) >= share_min {
            self.on_until_us = now_us + LACKING_FOR_US;
        }
        self.on_until_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::estimates::Write;
    use crate::flow::profile::built_in;

    #[test]
    fn the_profile_and_the_load_decide_for_large_runs() {
        let bypassing = |mode, lacks_bandwidth, bytes| {
            let conditions = Conditions { mode, bytes_min: 1000, lacks_bandwidth };
            let profiles = built_in().into_iter();
            let all = profiles.map(|(name, (profile, _))| (name, AwaitedBy::Producers(profile.policy)));
            let all = all.chain([("catching up", AwaitedBy::Nobody)]);
            all.filter(|(_, awaited_by)| bypasses(bytes, *awaited_by, conditions))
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
        let (runs, adaptive) = (QuietRuns::default(), AwaitedBy::Producers(PolicyKind::Adaptive));
        let stays = |mode, allowance| runs.stays_in_log(140_000, adaptive, mode, Allowance(allowance));
        assert!(!stays(BypassMode::Always, 0));
        assert_eq!(
            [0, 1_000, 500_000].map(|allowance| stays(BypassMode::Auto, allowance)),
            [true, false, true]
        );
    }

    #[test]
    fn a_load_near_the_threshold_does_not_flap() {
        let (mut disk, mut switch, mut now_us) = (DiskEstimates::default(), BypassSwitch::default(), 0);
        // For three seconds, a write every 10 ms. Returns after how many of them the state has changed.
        let mut changes = |busy_percent: u64| {
            let mut changes = Vec::new();
            for write in 0..300 {
                let was_on = now_us < switch.on_until_us;
                now_us += 10_000;
                disk.wrote_run(Write {
                    bytes: 1 << 20,
                    took_us: busy_percent * 100,
                    ended_us: now_us,
                    is_contended: true,
                });
                changes.extend(((now_us < switch.follow(&disk, now_us)) != was_on).then_some(write));
            }
            changes
        };
        assert!(changes(25).is_empty());
        assert!(matches!(changes(100)[..], [0..10]));
        assert!([25, 35, 15].into_iter().all(|percent| changes(percent).is_empty()));
        assert!(matches!(changes(2)[..], [100..200]));
    }
}
