//! The policy in a real [`GroupCommit`], between a model of producers and one of a disk that takes one group at a time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, TopicIdPartition, WalPosition};

use super::*;
use crate::flow::profile::{PolicyKind, WalProfile, built_in};
use crate::wal::commit::{ActiveFile, GroupCommit, Step};
use crate::wal::format::{Entry, EntryKind};

struct Log {
    commit: GroupCommit<u64, Vec<u8>>,
    now_us: u64,
    /// When the next entries arrive.
    arrivals: BinaryHeap<Reverse<u64>>,
}

impl Log {
    fn new(profile: WalProfile, arrivals: impl IntoIterator<Item = u64>) -> Log {
        let file = ActiveFile { slot: 0, generation: 1, base: WalPosition(0), file_bytes: 1 << 40 };
        let commit = GroupCommit::new(file, &[profile], 1, 0);
        Log { commit, now_us: 0, arrivals: arrivals.into_iter().map(Reverse).collect() }
    }

    /// Adds an entry whose client is its time of arrival.
    fn push(&mut self, at_us: u64, bytes: usize) {
        let entry = Entry {
            kind: EntryKind::Truncate,
            tp: TopicIdPartition { topic_id: Default::default(), partition: 0 },
            first: 0,
            last: 0,
            leader_epoch: LeaderEpoch(0),
            records: 1,
            patch: false,
            body: Bytes::from(vec![0; bytes]),
            profile: 0,
            is_from_leader: false,
            is_quiet: false,
            client: at_us,
        };
        self.commit.push(entry, at_us);
    }

    /// Writes what is waiting, and returns the latencies.
    fn write(&mut self, flush_us: u64) -> Vec<u64> {
        let group = self.commit.take(self.now_us, Vec::with_capacity);
        self.now_us += flush_us;
        let done = self.commit.written(group.sequence, group.buf, self.now_us);
        done.iter().flat_map(|group| &group.runs).map(|run| self.now_us - run.client).collect()
    }

    /// Returns the sorted latencies of so many entries. With `think_us`, each producer sends again that long after its response.
    fn run(&mut self, entries: usize, flush_us: u64, think_us: Option<u64>) -> Vec<u64> {
        let mut latencies = Vec::new();
        while latencies.len() < entries {
            while self.arrivals.peek().is_some_and(|at| at.0 <= self.now_us) {
                let at_us = self.arrivals.pop().unwrap().0;
                self.push(at_us, 10);
            }
            let next_us = self.arrivals.peek().map(|at| at.0);
            match self.commit.poll(self.now_us, false) {
                _ if self.commit.waiting() == 0 => self.now_us = next_us.unwrap(),
                Step::Wait { until_us } => self.now_us = until_us.into_iter().chain(next_us).min().unwrap(),
                _ => {
                    for (n, latency) in (0..).zip(self.write(flush_us)) {
                        latencies.push(latency);
                        self.arrivals.extend(think_us.map(|us| Reverse(self.now_us + us + 10 * n)));
                    }
                }
            }
        }
        latencies.sort_unstable();
        latencies
    }
}

fn with(policy: PolicyKind) -> WalProfile {
    WalProfile { policy, ..built_in()["high"].0.clone() }
}

fn percentile(sorted: &[u64], percent: usize) -> u64 {
    sorted[sorted.len() * percent / 100]
}

#[test]
fn a_lone_producer_never_waits() {
    for flush_us in [100, 1_000, 10_000] {
        let mut log = Log::new(with(PolicyKind::Adaptive), [0]);
        log.commit.set_workers_busy(true);
        assert_eq!(log.run(100, flush_us, Some(50)), [flush_us; 100]);
    }
}

#[test]
fn producers_of_a_slow_disk_share_one_flush_instead_of_alternating() {
    let median = |policy| {
        let mut log = Log::new(with(policy), (0..8).map(|n| n * 100));
        percentile(&log.run(2_000, 10_000, Some(200)), 50)
    };
    assert!(median(PolicyKind::Pipelined) > 19_000);
    assert!(median(PolicyKind::Adaptive) < 10_100);
}

#[test]
fn the_last_of_several_producers_waits_once_for_those_that_have_left() {
    let mut log = Log::new(with(PolicyKind::Adaptive), (0..8).map(|n| n * 100));
    log.run(200, 10_000, Some(200));
    log.arrivals = [Reverse(log.now_us + 200)].into();
    let latencies = log.run(50, 10_000, Some(200));
    assert_eq!(latencies[..49], [10_000; 49]);
    assert!(latencies[49] <= 15_000);
}

#[test]
fn producers_that_do_not_wait_for_responses_are_hardly_delayed() {
    for (flush_us, every_us) in [(1_000, 130), (10_000, 130), (10_000, 3_100), (1_000, 2_300)] {
        let run =
            |policy| Log::new(with(policy), (0..30_000).map(|n| n * every_us)).run(20_000, flush_us, None);
        let (adaptive, pipelined) = (run(PolicyKind::Adaptive), run(PolicyKind::Pipelined));
        for percent in [50, 99] {
            let (ours, best) = (percentile(&adaptive, percent), percentile(&pipelined, percent));
            assert!(ours * 10 <= best * 11, "p{percent} of {flush_us}, {every_us}: {ours} against {best}");
        }
    }
}

#[test]
fn a_group_stays_open_while_the_workers_are_busy() {
    let mut log = Log::new(with(PolicyKind::Adaptive), []);
    log.commit.set_workers_busy(true);
    (0..5).for_each(|_| log.push(0, 10));
    assert_eq!(log.commit.poll(10, false), Step::Wait { until_us: Some(4 * GROUP_COST_US) });
    assert_eq!(log.commit.delay(), Some(Delay::BusyWorkers));
    (0..100).for_each(|_| log.push(0, 10));
    assert_eq!(log.commit.poll(10, false), Step::Wait { until_us: Some(BUSY_WAIT_MAX_US) });
    log.commit.set_profiles(&[WalProfile { max_delay_us: 300, ..with(PolicyKind::Adaptive) }]);
    assert_eq!(log.commit.poll(10, false), Step::Wait { until_us: Some(300) });

    log.commit.set_workers_busy(false);
    assert_eq!(log.commit.poll(10, false), Step::Write);
    log.commit.set_workers_busy(true);
    log.push(0, WRITE_BYTES_MIN as usize);
    assert_eq!(log.commit.poll(10, false), Step::Write, "it is large enough");
}

/// A log with four slots on a disk whose flushes take this long, with one small group in flight.
fn log_with_a_flush_in_flight(profile: WalProfile, flush_us: u64) -> Log {
    let mut log = Log::new(profile, []);
    log.commit.set_max_in_flight(4);
    log.commit.save_operations();
    for _ in 0..2 {
        log.push(log.now_us, 10);
        log.write(flush_us);
    }
    log.push(log.now_us, 10);
    assert_eq!(log.commit.poll(log.now_us, false), Step::Write, "the disk is free");
    log.commit.take(log.now_us, Vec::<u8>::with_capacity);
    log
}

#[test]
fn a_further_group_on_a_slow_disk_has_to_be_worth_its_operation() {
    let mut log = log_with_a_flush_in_flight(built_in()["high"].0.clone(), 4_000);
    log.push(log.now_us, 10);
    let until_us = Some(log.now_us + 100_000);
    assert_eq!(log.commit.poll(log.now_us, false), Step::Wait { until_us }, "at most for max.delay.us");
    assert_eq!(log.commit.delay(), Some(Delay::Operations));
    log.push(log.now_us, SMALL_GROUP_BYTES as usize);
    assert_eq!(log.commit.poll(log.now_us, false), Step::Write);

    for (profile, flush_us) in [("low", 4_000), ("high", 1_000)] {
        let mut log = log_with_a_flush_in_flight(built_in()[profile].0.clone(), flush_us);
        log.push(log.now_us, 10);
        assert_eq!(log.commit.poll(log.now_us, false), Step::Write, "{profile} with {flush_us} us");
    }
}

#[test]
fn entries_that_the_size_of_a_group_has_left_over_stay_due() {
    let hybrid = WalProfile { max_group_bytes: 30_000, ..built_in()["ultra"].0.clone() };
    let mut log = Log::new(hybrid, []);
    log.commit.set_limits(15_000, u64::MAX);
    (0..3).for_each(|_| log.push(0, 10_000));
    for _ in 0..3 {
        assert_eq!(log.commit.poll(log.now_us, false), Step::Write);
        assert_eq!(log.write(10).len(), 1);
    }
    log.push(log.now_us, 10_000);
    assert_eq!(log.commit.poll(log.now_us, false), Step::Wait { until_us: Some(log.now_us + 5_000) });
}
