//! Applies retention, and closes segments by their age, since only closed ones are deleted or compacted.

use std::sync::Arc;

use chronik_logic_data::expired::Expired;
use chronik_logic_data::metadata::TopicConfig;

use super::SegmentWriter;
use crate::partition::Partition;

impl SegmentWriter {
    /// Closes the segments that compaction waits for. Most are closed by [`SegmentWriter::apply_retention`].
    pub(crate) fn close_for_compaction(&mut self) {
        let now_ms = self.disk.now_ms();
        for partition in self.closing_early().iter() {
            if let Some(age_ms) = self.closes_early(partition) {
                partition.segment_files().close_old(age_ms, now_ms);
            }
        }
    }

    /// The partitions whose segments may have to be closed early. The list is rebuilt only after compacted partitions or
    /// settings change.
    pub(crate) fn closing_early(&mut self) -> Arc<[Arc<Partition>]> {
        let has_changed = std::mem::take(&mut self.disk.work.lock().compacted_changed);
        let known = self.closing_early.take().filter(|_| !has_changed);
        let closing_early = known.unwrap_or_else(|| {
            let all = self.partitions.load();
            all.values().filter(|partition| self.closes_early(partition).is_some()).cloned().collect()
        });
        self.closing_early.insert(closing_early).clone()
    }

    /// The age at which the segments of a partition are closed, if compaction cannot wait until the next retention check.
    pub(super) fn closes_early(&self, partition: &Partition) -> Option<i64> {
        let config = &partition.settings().topic;
        let age_ms = closing_age_ms(config);
        let is_early = age_ms.unsigned_abs() < self.disk.live.load().retention_check_ms;
        (config.cleanup.compact && is_early).then_some(age_ms)
    }

    /// Closes old segments, and deletes records that exceed the retention time or size.
    pub(crate) fn apply_retention(&self) {
        let now = self.disk.now();
        let retention_ms = self.disk.system_clock.retention_ms_at(&now);
        let mut deleted = Expired::new("retention deletes old records");
        for partition in self.partitions.load().values() {
            let config = partition.settings().topic.clone();
            partition.segment_files().close_old(closing_age_ms(&config), now.clock_ms);
            // Followers take the start of the log from their leader. By a wrong clock or smaller segments of their own they would
            // delete more, and the records would be gone for everybody as soon as they lead.
            if !config.cleanup.delete || partition.status().is_follower() {
                continue;
            }
            if let Some(to) = partition.retention().apply_retention(retention_ms) {
                deleted.add(format_args!("{} before offset {to}", partition.name()));
            }
        }
        if deleted.count > 0 {
            tracing::info!("{deleted}");
        }
    }
}

/// The age at which a segment is closed even if it is not full: only closed ones can be compacted.
fn closing_age_ms(config: &TopicConfig) -> i64 {
    if config.cleanup.compact {
        config.segment_ms.min(config.compaction.max_lag_ms)
    } else {
        config.segment_ms
    }
}
