//! What the WAL thread and the other threads tell each other about the disk. Readers take no lock, so that one with a low priority
//! cannot hold up the log.

use std::sync::Mutex;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;
use chronik_logic_data::flow::device_limit::DeviceLimit;
use chronik_logic_data::flow::estimates::Write;
use chronik_logic_data::flow::quiet::Allowance;

/// What the [feedback](super::feedback) has derived from the last group. Times are in microseconds after [`Signals::origin`].
#[derive(Clone, Copy, Default)]
pub(super) struct Readings {
    pub group_ended_us: u64,
    pub usual_flush_us: u64,
    pub bytes_per_second: u64,
    pub device_limit: u64,
    pub has_quiet_until_us: u64,
    pub lacks_bandwidth_until_us: u64,
    pub lowered_run_bytes: Option<u64>,
    pub has_high_rate_until_us: u64,
    pub has_fast_flushes: bool,
    pub allowance: Allowance,
}

pub struct Signals {
    pub(crate) origin: Instant,
    /// The fields of the last [`Readings`].
    group_ended_us: AtomicU64,
    usual_flush_us: AtomicU64,
    bytes_per_second: AtomicU64,
    device_limit: AtomicU64,
    has_quiet_until_us: AtomicU64,
    lacks_bandwidth_until_us: AtomicU64,
    lowered_run_bytes: AtomicU64,
    has_high_rate_until_us: AtomicU64,
    has_fast_flushes: AtomicBool,
    allowance: AtomicU64,
    /// Whether the device limit has limited any work since the WAL thread last asked.
    has_held_back: AtomicBool,
    /// Whether records have come from a leader since the start.
    has_followed: AtomicBool,
    /// Whether the threshold of the bypass must not be lowered.
    has_fixed_threshold: AtomicBool,
    /// The runs that have bypassed the log, and of which the WAL thread does not know yet.
    runs: Mutex<Vec<Write>>,
    /// Likewise, the bytes that were copied from the log to segments.
    copied_bytes: AtomicU64,
}

impl Default for Signals {
    fn default() -> Signals {
        Signals {
            origin: Instant::now(),
            group_ended_us: AtomicU64::default(),
            usual_flush_us: AtomicU64::default(),
            bytes_per_second: AtomicU64::default(),
            device_limit: AtomicU64::new(DeviceLimit::default().bytes()),
            has_quiet_until_us: AtomicU64::default(),
            lacks_bandwidth_until_us: AtomicU64::default(),
            lowered_run_bytes: AtomicU64::default(),
            has_high_rate_until_us: AtomicU64::default(),
            has_fast_flushes: AtomicBool::default(),
            allowance: AtomicU64::default(),
            has_held_back: AtomicBool::default(),
            has_followed: AtomicBool::default(),
            has_fixed_threshold: AtomicBool::new(true),
            runs: Mutex::default(),
            copied_bytes: AtomicU64::default(),
        }
    }
}

impl Signals {
    pub(crate) fn now_us(&self) -> u64 {
        self.origin.elapsed().as_micros() as u64
    }

    pub(super) fn publish(&self, readings: Readings) {
        self.group_ended_us.store(readings.group_ended_us, Relaxed);
        self.usual_flush_us.store(readings.usual_flush_us, Relaxed);
        self.bytes_per_second.store(readings.bytes_per_second, Relaxed);
        self.lacks_bandwidth_until_us.store(readings.lacks_bandwidth_until_us, Relaxed);
        self.lowered_run_bytes.store(readings.lowered_run_bytes.unwrap_or(0), Relaxed);
        self.has_high_rate_until_us.store(readings.has_high_rate_until_us, Relaxed);
        self.has_fast_flushes.store(readings.has_fast_flushes, Relaxed);
        self.allowance.store(readings.allowance.0, Relaxed);
        self.device_limit.store(readings.device_limit, Relaxed);
        self.has_quiet_until_us.store(readings.has_quiet_until_us, Release);
    }

    /// `None` before the first group.
    pub(super) fn since_last_group(&self) -> Option<Duration> {
        let ended_us = self.group_ended_us.load(Relaxed);
        (ended_us > 0).then(|| Duration::from_micros(self.now_us().saturating_sub(ended_us)))
    }

    pub(super) fn usual_flush(&self) -> Duration {
        Duration::from_micros(self.usual_flush_us.load(Relaxed))
    }

    /// The estimated rate of the device.
    pub fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second.load(Relaxed)
    }

    /// The device limit in bytes, whether it applies or not.
    pub(super) fn device_bytes(&self) -> u64 {
        self.device_limit.load(Relaxed)
    }

    /// The bytes that one kind of work may give to the device at once. `None` unless a quiet topic is being written.
    pub fn device_limit(&self) -> Option<u64> {
        (self.now_us() < self.has_quiet_until_us.load(Acquire)).then(|| self.device_bytes())
    }

    pub fn lacks_bandwidth(&self) -> bool {
        self.now_us() < self.lacks_bandwidth_until_us.load(Relaxed)
    }

    /// The threshold of the bypass, while it is lowered. After a pause of the load, the next group corrects it.
    #[inline]
    pub fn lowered_run_bytes(&self) -> Option<u64> {
        Some(self.lowered_run_bytes.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub fn has_high_rate(&self) -> bool {
        self.now_us() < self.has_high_rate_until_us.load(Relaxed)
    }

    /// Until the next group.
    #[cfg(test)]
    pub fn pretend_high_rate(&self) {
        self.has_high_rate_until_us.store(u64::MAX, Relaxed);
    }

    pub fn has_fast_flushes(&self) -> bool {
        self.has_fast_flushes.load(Relaxed)
    }

    /// What a quiet topic could have written so far.
    #[inline]
    pub fn allowance(&self) -> Allowance {
        Allowance(self.allowance.load(Relaxed))
    }

    pub fn note_following(&self) {
        // A store for each response would move the flag between the processors' caches.
        if !self.has_followed() {
            self.has_followed.store(true, Relaxed);
        }
    }

    pub(super) fn has_followed(&self) -> bool {
        self.has_followed.load(Relaxed)
    }

    pub fn set_fixed_threshold(&self, is_fixed: bool) {
        self.has_fixed_threshold.store(is_fixed, Relaxed);
    }

    pub(super) fn has_fixed_threshold(&self) -> bool {
        self.has_fixed_threshold.load(Relaxed)
    }

    pub(super) fn note_held_back(&self) {
        self.has_held_back.store(true, Relaxed);
    }

    pub(super) fn take_held_back(&self) -> bool {
        self.has_held_back.swap(false, Relaxed)
    }

    /// Reports a run that has just been written past the log. The group with its item counts it.
    pub fn note_run(&self, bytes: u64, took: Duration, is_contended: bool) {
        let run = Write { bytes, took_us: took.as_micros() as u64, ended_us: self.now_us(), is_contended };
        lock(&self.runs).push(run);
    }

    pub fn note_copied(&self, bytes: u64) {
        self.copied_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn take_copied(&self) -> u64 {
        self.copied_bytes.swap(0, Relaxed)
    }

    pub(super) fn take_runs(&self) -> Vec<Write> {
        std::mem::take(&mut lock(&self.runs))
    }
}
