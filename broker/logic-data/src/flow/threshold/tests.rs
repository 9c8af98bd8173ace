use super::*;
use crate::flow::estimates::Write;

const STEP_US: u64 = 10_000;

/// A disk whose rates for both ways of writing are given.
#[derive(Default)]
struct Model {
    disk: DiskEstimates,
    threshold: Threshold,
    lowered: Option<u64>,
    backlog_bytes: u64,
    load: Load,
    now_us: u64,
}

impl Model {
    fn with_flushes_of(took_us: u64) -> Model {
        let mut model = Model::default();
        model.disk.wrote_group(Write { bytes: 4096, took_us, ended_us: 0, is_contended: false });
        model
    }

    /// Runs a load that keeps the disk busy for this part of the time. Returns the seconds at which the threshold was lowered or raised.
    fn run(&mut self, seconds: u64, busy: f64, twice_mb: u64, once_mb: u64) -> Vec<u64> {
        let mut changes = Vec::new();
        for _ in 0..seconds * 1_000_000 / STEP_US {
            self.now_us += STEP_US;
            let took_us = (busy * STEP_US as f64) as u64;
            let write = |bytes| Write { bytes, took_us, ended_us: self.now_us, is_contended: true };
            if self.lowered.is_some() && self.backlog_bytes > 0 {
                self.backlog_bytes = self.backlog_bytes.saturating_sub(2 * twice_mb * STEP_US);
                self.disk.copied(2 * twice_mb * STEP_US);
                self.disk.wrote_group(write(4096));
            } else if self.lowered.is_some() {
                self.disk.wrote_run(write(once_mb * STEP_US));
                self.disk.wrote_group(write(4096));
            } else {
                self.disk.copied(twice_mb * STEP_US);
                self.disk.wrote_group(write(twice_mb * STEP_US));
            }

            let lowered = self.threshold.follow(&self.disk, self.load, self.now_us);
            changes.extend((lowered != self.lowered).then_some(self.now_us / 1_000_000));
            self.lowered = lowered;
        }
        changes
    }
}

#[test]
fn the_threshold_is_what_the_disk_writes_during_a_flush() {
    let threshold = |flush_us, twice_mb| {
        let mut model = Model::with_flushes_of(flush_us);
        assert_eq!(model.run(10, 1.0, twice_mb, 2 * twice_mb), [2]);
        model.lowered.unwrap() / 1000
    };
    assert_eq!(threshold(50, 30), 14, "a small part of local NVMe");
    assert_eq!(threshold(20, 1000), 39, "local NVMe");
    assert_eq!(threshold(800, 60), 95, "gp3");
    assert_eq!(threshold(130, 1000), 131, "a fast virtual disk");
}

#[test]
fn it_is_lowered_only_while_the_disk_is_saturated() {
    let mut model = Model::with_flushes_of(50);
    assert!(model.run(10, 0.6, 20, 40).is_empty());
    assert_eq!(model.run(10, 1.0, 30, 57), [11]);
    assert_eq!(model.run(10, 0.3, 20, 20), [20]);
    assert_eq!(model.run(10, 1.0, 30, 57), [32], "the next burst does not wait longer");
}

#[test]
fn attempts_that_gain_nothing_are_short_and_become_rare() {
    for once_mb in [10, 32] {
        let mut model = Model::with_flushes_of(50);
        assert_eq!(model.run(300, 1.0, 30, once_mb), [2, 3, 33, 35, 95, 96, 216, 218]);
    }
}

#[test]
fn an_attempt_outlasts_the_backlog_of_the_segment_writer() {
    let mut model = Model { backlog_bytes: 500_000_000, ..Model::with_flushes_of(50) };
    assert_eq!(model.run(30, 1.0, 30, 57), [2]);
}

#[test]
fn a_replica_waits_for_the_others_unless_it_loses_much() {
    let replica =
        || Model { load: Load { is_replicated: true, ..Load::default() }, ..Model::with_flushes_of(50) };
    let mut model = replica();
    assert_eq!(model.run(10, 1.0, 30, 30), [2]);
    assert!(model.run(1, 0.2, 30, 8).is_empty(), "another one writes its backlog");
    assert!(model.run(100, 1.0, 30, 57).is_empty());

    assert_eq!(replica().run(30, 1.0, 30, 25), [2, 23]);
    assert_eq!(replica().run(30, 1.0, 30, 10), [2, 3]);
}

#[test]
fn a_small_gain_is_measured_again() {
    assert_eq!(Model::with_flushes_of(50).run(100, 1.0, 30, 39), [2, 63, 65]);
}

#[test]
fn a_load_that_ends_during_an_attempt_does_not_delay_the_next() {
    let mut model = Model::with_flushes_of(50);
    assert_eq!(model.run(3, 1.0, 30, 57), [2]);
    model.now_us += 3_000_000;
    assert_eq!(model.run(10, 1.0, 30, 57), [6, 8]);
}

#[test]
fn a_fixed_threshold_is_not_lowered() {
    let mut model = Model::with_flushes_of(50);
    assert_eq!(model.run(5, 1.0, 30, 57), [2]);
    model.load.is_fixed = true;
    assert_eq!(model.run(100, 1.0, 30, 57), [5]);
    model.load.is_fixed = false;
    assert_eq!(model.run(5, 1.0, 30, 57), [106]);
}
