//! Seeds that have found bugs, named after the bug, and general properties of the simulator.

use chronik_sim::bugs::{Bugs, PLANTED, Planted};
use chronik_sim::stats::{Activity, Stats};
use chronik_sim::{Scenario, run};

fn holds(seed: u64) {
    let report = run(Scenario::Storage, seed, Bugs::default(), false);
    assert_eq!(report.violation, None, "replay: --scenario storage --seed {seed} --trace");
}

/// The file after a truncation was lost, and truncated groups were read in its place.
#[test]
fn a_lost_file_after_a_truncation_restores_nothing() {
    holds(857);
    holds(3373);
}

/// The first file was lost before there was a checkpoint, which was not detected.
#[test]
fn a_first_file_lost_before_the_first_checkpoint_is_detected() {
    holds(76);
    holds(480);
}

/// A checkpoint referred to a position within a group, and recovery treated what was there as damage.
#[test]
fn a_checkpoint_within_a_group_loses_nothing() {
    (0..6).for_each(holds);
}

/// A stop needed a new file when none was free, and no file was created any more.
#[test]
fn a_stop_that_rolls_ends() {
    holds(4147);
    holds(4708);
}

#[test]
fn the_same_seed_takes_the_same_course() {
    let hashes = |scenario: Scenario| -> Vec<u64> {
        (100..112).map(|seed| run(scenario, seed, Bugs::default(), false).trace_hash).collect()
    };
    for scenario in Scenario::ALL {
        let first = hashes(scenario);
        assert_eq!(first, hashes(scenario));
        let distinct: std::collections::BTreeSet<_> = first.iter().collect();
        assert_eq!(distinct.len(), first.len(), "different seeds give different runs");
    }
}

#[test]
fn every_planted_bug_is_caught() {
    for Planted { name, scenario, bugs } in PLANTED {
        let caught = (0..100).find_map(|seed| run(scenario, seed, bugs, false).violation);
        assert!(caught.is_some(), "{name} was not caught");
    }
}

/// A sample of seeds must cover everything that the broker does.
#[test]
fn every_activity_of_the_broker_is_covered() {
    let mut stats = Stats::default();
    for scenario in Scenario::ALL {
        let seeds = match scenario {
            Scenario::Storage | Scenario::Coordinators => 120,
            Scenario::Replicas | Scenario::Maintenance => 20,
            Scenario::Transactions => 10,
        };
        (0..seeds).for_each(|seed| stats.add(&run(scenario, seed, Bugs::default(), false).stats));
    }
    let unmet: Vec<_> =
        Activity::ALL.iter().filter(|activity| !stats.activities.contains_key(activity)).collect();
    assert!(unmet.is_empty(), "never covered: {unmet:?}");
}

/// A log start offset was within a batch, and the producer state in the checkpoint ended before it.
#[test]
fn a_log_start_within_a_batch_loses_no_sequence() {
    holds(146);
}

/// After a failed copy to segments, its bytes were counted twice.
#[test]
fn retention_by_size_counts_nothing_twice() {
    holds(1283);
    holds(2334);
}
