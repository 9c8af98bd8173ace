//! What a broker says about the tier, for the tools, the status page, the operator and the metrics.

use std::time::Duration;

use chronik_cluster_peer::message::monitoring::TierReport;

use super::leaders::Backlog;
use super::{LAG_TOLERATED, Tier, lock, millis};

/// The maximum number of waiting partitions that a report names.
const NAMED_MAX: usize = 20;

impl Tier {
    /// What this broker knows; `None` if it has nothing to do with the tier.
    pub fn report(&self) -> Option<TierReport> {
        let url = self.store.settings().location.as_ref();
        let led: Vec<_> = lock(&self.led).values().cloned().collect();
        if url.is_none() && led.is_empty() {
            return None;
        }

        let mut report = TierReport {
            url: url.map(ToString::to_string),
            error: self.recent_failure(),
            partitions: led.len(),
            ..TierReport::default()
        };
        for led in led {
            let Backlog { mut age, bytes } = led.lag();
            if led.has_group_offsets() {
                // Uploaded group offsets are committed only after the earlier records of the users' topics are in the tier.
                // That normally takes up to one interval, which does not count as lag.
                age = age.saturating_sub(self.upload_interval());
            }
            report.lag_ms = report.lag_ms.max(millis(age));
            report.lag_bytes += bytes;
            report.size_bytes += led.partition.tier().map_or(0, |state| state.bytes());

            if report.error.is_none() {
                report.error = led.unaccepted_gap().map(|gap| format!("has lost records: {gap}"));
            }

            // Such a partition refuses clients until its leader has taken the tier's records over.
            if led.partition.takeover(led.epoch).can_begin() {
                report.waiting_partitions += 1;
                if report.waiting.len() < NAMED_MAX {
                    report.waiting.push(led.partition.name());
                }
            }
        }
        report.is_behind = Duration::from_millis(report.lag_ms) > self.lag_max();

        // Only the active controller knows of backups.
        if let Some(backup) = self.newest_backup() {
            // The state of each earlier cluster whose objects this restored one is to clean up.
            report.adoptions = lock(&self.adoptions).clone();
            report.uncopied_partitions = backup.uncopied_partitions;

            // A backup may normally be three intervals old: records wait for one, group offsets for another after them, and
            // an idle cluster takes only one backup in each.
            let is_old = backup.age() > self.upload_interval().saturating_mul(3) + 2 * LAG_TOLERATED;
            report.recovery_point_ms = backup.recovery_point.ok();
            report.recovery_point_age_ms = Some(millis(backup.age()));
            report.is_behind |= is_old;
            report.topics_behind = backup.topics_behind.filter(|_| is_old);
        }
        Some(report)
    }

    /// Updates the tier's gauges.
    pub fn observe(&self) {
        let report = self.report().unwrap_or_default();
        self.metrics.set(&report, self.upload_interval(), self.reader.cached_bytes());
    }
}
