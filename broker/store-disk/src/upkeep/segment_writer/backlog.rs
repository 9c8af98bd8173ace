//! Keeps the brake (`logic-data/flow/brake`) up to date with the writer's backlog, and uses spare time to add WAL files.

use std::time::{Duration, Instant};

use chronik_logic_data::flow::brake::Unwritten;

use super::SegmentWriter;

const ADD_FILE_EVERY: Duration = Duration::from_secs(1);

impl SegmentWriter {
    /// To be called after each turn, and regularly.
    pub(super) fn update_brake(&mut self) {
        self.planner.log_grew(self.disk.wal.delivered(), self.started.elapsed());
        if self.planner.is_plan_due() {
            self.planner.plan(self.backlog());
        }
        self.disk.flow.brake.set(self.planner.brake());
        self.disk.flow.saturation.judge(Instant::now());
        self.update_flow_metrics();
    }

    fn update_flow_metrics(&self) {
        let (metrics, signals) = (&self.disk.metrics.saturation, self.disk.wal.signals());
        metrics.estimated_rate.set(signals.bytes_per_second() as i64);
        metrics.brake_rate.set(self.disk.flow.brake.bytes_per_second().unwrap_or(0.0) as i64);
        metrics.device_limit.set(signals.device_limit().unwrap_or(0) as i64);
        metrics.bypass_threshold.set(self.disk.bypass_bytes_min() as i64);
    }

    /// Leaves out the partitions that cannot be written: slower producers would not help them.
    pub(super) fn backlog(&self) -> Vec<Unwritten> {
        let unwritten = self.disk.work.lock().unwritten.clone();
        let writable = unwritten.iter().filter(|partition| !self.failing.contains(&partition.id));
        writable.filter_map(|partition| partition.segment_writing().unwritten()).collect()
    }

    /// The log needs more files as soon as the writer is behind, which is the worst time to fill them with zeros.
    pub(super) fn add_wal_file_in_spare_time(&mut self) {
        if self.file_added_at.elapsed() < ADD_FILE_EVERY || !self.disk.wal.wants_file_ahead() {
            return;
        }
        self.file_added_at = Instant::now();

        let has_spare_time = self.planner.has_spare_time() && !self.is_behind();
        // On a disk that is getting full, records need the space more.
        if has_spare_time && self.disk.space.has_room_for(2 * self.disk.wal.capacity()) {
            self.disk.wal.add_file_ahead();
        }
    }
}
