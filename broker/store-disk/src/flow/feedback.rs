//! The loops that follow the log's writes. The WAL thread runs them after each group.

use chronik_base_protocol::ids::{TopicId, WalPosition};
use chronik_logic_data::flow::bypass::{BypassSwitch, RUN_BYTES_USUAL};
use chronik_logic_data::flow::device_limit::DeviceLimit;
use chronik_logic_data::flow::estimates::{DiskEstimates, Write};
use chronik_logic_data::flow::quiet::{Allowance, QuietWriter};
use chronik_logic_data::flow::simulated_overload;
use chronik_logic_data::flow::sizes::Sizes;
use chronik_logic_data::flow::threshold::{Load, Threshold};

use super::signals::{Readings, Signals};

/// A durable group, and the state of the log after it. Times count from [`Signals::origin`].
#[derive(Clone, Copy)]
pub(crate) struct GroupWritten {
    pub write: Write,
    pub end: WalPosition,
    pub waiting_bytes: u64,
    /// Whether batches wait at admission.
    pub has_waiters: bool,
    pub max_in_flight: usize,
}

#[derive(Default)]
pub(crate) struct Feedback {
    pub disk: DiskEstimates,
    quiet: QuietWriter,
    device_limit: DeviceLimit,
    bypass: BypassSwitch,
    threshold: Threshold,
    sizes: Option<Sizes>,
    /// The bytes of all runs that have bypassed the log since the start.
    bypassed_bytes: u64,
}

impl Feedback {
    #[inline]
    pub fn entry_arrived(&mut self, topic: TopicId, is_quiet: bool, now_us: u64) {
        self.quiet.saw(topic, is_quiet, now_us);
    }

    /// Publishes what a group has shown. Returns the sizes of groups and queues if they have changed.
    pub fn group_written(&mut self, group: GroupWritten, signals: &Signals) -> Option<Sizes> {
        let runs = signals.take_runs();
        for run in &runs {
            self.disk.wrote_run(*run);
            self.bypassed_bytes += run.bytes;
        }
        self.disk.copied(signals.take_copied());
        self.disk.wrote_group(group.write);

        let now_us = group.write.ended_us;
        let quiet_for_us = self.quiet.left_us(now_us);
        // Runs that bypass the log keep to the limit without a quiet topic, too.
        if quiet_for_us > 0 || !runs.is_empty() {
            let has_backlog =
                self.sizes.is_some_and(|sizes| sizes.is_held_back_by_limit(group.waiting_bytes));
            let has_held_back = signals.take_held_back() || has_backlog;
            self.device_limit.flushed(group.write.took_us, &self.disk, group.max_in_flight, has_held_back);
        }

        let load = Load {
            has_waiters: group.has_waiters,
            is_replicated: signals.has_followed(),
            is_fixed: signals.has_fixed_threshold(),
        };
        let mut lowered_run_bytes = self.threshold.follow(&self.disk, load, now_us);
        let mut has_high_rate_until_us = self.disk.has_high_rate_until_us();
        if let Some((run_bytes, until_us)) = simulated_overload::at(now_us).filter(|_| !load.is_fixed) {
            (lowered_run_bytes, has_high_rate_until_us) = (Some(run_bytes), until_us);
        }
        if lowered_run_bytes != signals.lowered_run_bytes() {
            let bytes_per_second = self.disk.stored_rate() as u64;
            tracing::debug!(
                lowered_to = lowered_run_bytes,
                bytes_per_second,
                "the threshold of the bypass has changed"
            );
        }

        signals.publish(Readings {
            group_ended_us: now_us,
            usual_flush_us: self.disk.usual_flush_us(),
            bytes_per_second: self.disk.rate().bytes_per_second() as u64,
            device_limit: self.device_limit.bytes(),
            has_quiet_until_us: now_us + quiet_for_us,
            lacks_bandwidth_until_us: self.bypass.follow(&self.disk, now_us),
            lowered_run_bytes,
            has_high_rate_until_us,
            has_fast_flushes: self.disk.has_fast_flushes(),
            allowance: Allowance::at(WalPosition(group.end.0 + self.bypassed_bytes), now_us),
        });

        // Weights apply only where batches wait. Small ones that bypass the log pass the brake, so the queue has to be short.
        let is_limited = quiet_for_us > 0 || lowered_run_bytes.is_some_and(|bytes| bytes < RUN_BYTES_USUAL);
        let device_limit = is_limited.then(|| self.device_limit.bytes());
        let sizes = Sizes::of(&self.disk, device_limit, group.max_in_flight);
        sizes.should_replace(self.sizes).then(|| *self.sizes.insert(sizes))
    }
}
