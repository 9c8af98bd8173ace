//! The loads, and what each promises. A name has the disk, the number of brokers, and what is special.
//!
//! Bytes cost real time, so the faster a disk is, the shorter is its load.

use std::time::Duration;

use chronik_faultfs::limited::Limits;

use super::Load;
use super::figures::Promises;
use crate::clients::load::{Pace, Traffic};

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

const fn disk(mb_per_second: f64, operations_per_second: f64, latency_us: u64) -> Limits {
    Limits {
        bytes_per_second: mb_per_second * 1e6,
        operations_per_second,
        latency: Duration::from_micros(latency_us),
    }
}

const THROTTLED: Limits = disk(4.0, 600.0, 4_000);
const SLOW: Limits = disk(25.0, 600.0, 4_000);
const GP3: Limits = disk(125.0, 3e3, 800);
const NVME: Limits = disk(2_000.0, 500e3, 30);
/// For three brokers.
const QUARTER_NVME: Limits = disk(500.0, 500e3, 30);
/// Only the bandwidth is limited.
const NARROW: Limits = disk(20.0, 500e3, 30);
/// A large run takes four operations in a row, in which this disk could write 32 MB.
const DISTANT: Limits = disk(100.0, 500e3, 80_000);

/// These batches are written twice, and get half of the bandwidth, until the threshold of the bypass falls.
const TWICE: Traffic = Traffic {
    topic: "bulk",
    profile: "high",
    partitions: 24,
    acks: -1,
    batch_bytes: 64 << 10,
    pace: Pace::connections(16),
};
/// These bypass the log.
const ONCE: Traffic = Traffic { batch_bytes: 256 << 10, ..TWICE };
/// Java's default batches.
const DEFAULT_BATCHES: Traffic = Traffic {
    partitions: 64,
    batch_bytes: 16_000,
    pace: Pace::Saturating { connections: 128, in_flight: 1 },
    ..TWICE
};
const HUGE: Traffic = Traffic { partitions: 32, batch_bytes: 900_000, pace: Pace::connections(32), ..TWICE };
const BUFFERED: Traffic = Traffic { profile: "buffered", acks: 1, ..TWICE };
const QUORUM: Traffic = Traffic { profile: "quorum", ..TWICE };
const REPLICATED: Traffic = Traffic { profile: "replicated", ..ONCE };
/// Their profiles have weights of 8 to 1. The lighter one has more producers.
const WEIGHED: [Traffic; 2] = [
    Traffic { topic: "heavy", profile: "heavy", partitions: 6, pace: Pace::connections(24), ..TWICE },
    Traffic { profile: "light", pace: Pace::connections(32), ..TWICE },
];
const WEIGHED_LARGE: [Traffic; 2] = [
    Traffic { batch_bytes: ONCE.batch_bytes, ..WEIGHED[0] },
    Traffic { batch_bytes: ONCE.batch_bytes, ..WEIGHED[1] },
];
/// Each producer waits for its response.
const ONE_AT_A_TIME: Traffic =
    Traffic { batch_bytes: 2 << 10, pace: Pace::Saturating { connections: 16, in_flight: 1 }, ..TWICE };
const QUIET: Traffic =
    Traffic { topic: "quiet", partitions: 1, batch_bytes: 200, pace: Pace::Every(ms(20)), ..TWICE };
const RARE_AND_LARGE: Traffic = Traffic { batch_bytes: 140_000, pace: Pace::Every(ms(1_000)), ..QUIET };

const FIXED_THRESHOLD: &[(&str, &str)] = &[("chronik.wal.bypass.bytes", "131072")];

/// Also: weights of 8 to 1 give at least 4 to 1, and no second passes without a response.
const fn promises(share_min: f64, quiet_p99_max_ms: u64) -> Promises {
    Promises { share_min, ratio: 4.0..16.0, silence_max: ms(1_000), quiet_p99_max: ms(quiet_p99_max_ms) }
}

const ON_SLOW: Load = Load {
    name: "",
    brokers: 1,
    disk: SLOW,
    later_disk: None,
    cache_bytes: 32 << 20,
    settings: &[],
    bulk: &[TWICE],
    quiet: Some(QUIET),
    has_commits: true,
    warm_up: ms(8_000),
    measured: ms(8_000),
    promises: promises(0.42, 70),
};
const ON_GP3: Load =
    Load { disk: GP3, warm_up: ms(2_500), measured: ms(2_500), promises: promises(0.4, 30), ..ON_SLOW };
const ON_NVME: Load = Load {
    disk: NVME,
    quiet: Some(Traffic { pace: Pace::Every(ms(2)), ..QUIET }),
    warm_up: ms(400),
    measured: ms(300),
    promises: Promises { silence_max: ms(250), ..promises(0.38, 15) },
    ..ON_SLOW
};
const ON_NARROW: Load = Load {
    disk: NARROW,
    bulk: &[DEFAULT_BATCHES],
    warm_up: ms(7_000),
    measured: ms(2_000),
    promises: promises(0.75, 100),
    ..ON_SLOW
};
const ON_3_SLOW: Load = Load { brokers: 3, promises: promises(0.42, 300), ..ON_SLOW };
const ON_3_GP3: Load = Load { brokers: 3, promises: promises(0.4, 60), ..ON_GP3 };
const ON_3_NVME: Load = Load {
    brokers: 3,
    disk: QUARTER_NVME,
    warm_up: ms(800),
    measured: ms(500),
    promises: promises(0.38, 35),
    ..ON_NVME
};

/// Without a quiet topic, the device limit is off.
const fn alone(load: Load) -> Load {
    Load { quiet: None, has_commits: false, ..load }
}

/// The load with batches that are written once, and so get nearly the whole bandwidth.
const fn written_once(load: Load, bulk: &'static [Traffic], quiet_p99_max_ms: u64) -> Load {
    Load {
        bulk,
        promises: Promises { share_min: 0.82, quiet_p99_max: ms(quiet_p99_max_ms), ..load.promises },
        ..load
    }
}

pub(super) const LOADS: &[Load] = &[
    Load { name: "slow-3", settings: FIXED_THRESHOLD, ..ON_3_SLOW },
    Load { name: "slow-3-buffered", bulk: &[BUFFERED], ..ON_3_SLOW },
    Load { name: "slow-3-quorum", bulk: &[QUORUM], ..ON_3_SLOW },
    Load { name: "slow-3-replicated", ..written_once(ON_3_SLOW, &[REPLICATED], 250) },
    Load { name: "gp3-3-large", ..written_once(ON_3_GP3, &[ONCE], 50) },
    // Until the default cache is full, no brake keeps the leaders from running ahead of their followers.
    Load {
        name: "gp3-3-start",
        bulk: &[BUFFERED],
        cache_bytes: 128 << 20,
        warm_up: ms(500),
        measured: ms(3_500),
        promises: promises(0.4, 500),
        ..ON_3_GP3
    },
    Load {
        name: "gp3-3-throttled",
        bulk: &[QUORUM],
        later_disk: Some(SLOW),
        warm_up: ms(3_000),
        measured: ms(5_000),
        promises: promises(0.4, 400),
        ..ON_3_GP3
    },
    Load { name: "gp3-3-weights", bulk: &WEIGHED, warm_up: ms(4_000), measured: ms(4_000), ..ON_3_GP3 },
    Load { name: "nvme-3-quorum", bulk: &[QUORUM], ..ON_3_NVME },
    // In a smaller cache, the runs that are being written would leave no room for the records that wait for the segment writer.
    Load {
        name: "nvme-3-large",
        cache_bytes: 128 << 20,
        warm_up: ms(1_200),
        ..written_once(ON_3_NVME, &[ONCE], 40)
    },
    Load { name: "narrow-3", brokers: 3, promises: promises(0.7, 200), ..ON_NARROW },
    // A single broker gets 0.55 here, so a follower's window must not be the limit.
    Load {
        name: "distant-3",
        brokers: 3,
        disk: DISTANT,
        bulk: &[Traffic { partitions: 30, pace: Pace::connections(36), ..HUGE }],
        cache_bytes: 128 << 20,
        warm_up: ms(5_000),
        measured: ms(3_000),
        promises: promises(0.43, 0),
        ..alone(ON_GP3)
    },
    Load { name: "narrow-1", ..ON_NARROW },
    Load { name: "slow-1", ..ON_SLOW },
    Load { name: "slow-1-large", ..written_once(ON_SLOW, &[ONCE], 90) },
    Load { name: "slow-1-buffered", bulk: &[BUFFERED], ..ON_SLOW },
    Load { name: "slow-1-weights", bulk: &WEIGHED, ..ON_SLOW },
    Load {
        name: "slow-1-rare-batch",
        quiet: Some(RARE_AND_LARGE),
        has_commits: false,
        ..written_once(ON_SLOW, &[Traffic { profile: "quorum", ..HUGE }], 120)
    },
    // With this profile, the quiet batch bypasses the log, too.
    Load {
        name: "slow-1-rare-bypass",
        quiet: Some(Traffic { profile: "ultra", ..RARE_AND_LARGE }),
        has_commits: false,
        ..written_once(ON_SLOW, &[HUGE], 120)
    },
    Load {
        name: "slow-1-requests",
        bulk: &[ONE_AT_A_TIME],
        warm_up: ms(2_000),
        measured: ms(2_000),
        promises: promises(0.14, 0),
        ..alone(ON_SLOW)
    },
    Load { name: "gp3-1", ..ON_GP3 },
    Load { name: "gp3-1-twice", settings: FIXED_THRESHOLD, ..ON_GP3 },
    Load { name: "gp3-1-alone", ..alone(ON_GP3) },
    Load { name: "gp3-1-large", ..written_once(ON_GP3, &[ONCE], 40) },
    Load { name: "gp3-1-large-alone", ..written_once(alone(ON_GP3), &[ONCE], 0) },
    Load { name: "gp3-1-commits", quiet: None, ..written_once(ON_GP3, &[ONCE], 40) },
    Load { name: "gp3-1-weights-twice", bulk: &WEIGHED, settings: FIXED_THRESHOLD, ..ON_GP3 },
    // The seed decides for how long the threshold is low, and with that the p99: from 11 to 44 ms.
    Load { name: "gp3-1-weights", bulk: &WEIGHED, promises: promises(0.4, 50), ..ON_GP3 },
    Load { name: "gp3-1-weights-alone", bulk: &WEIGHED, warm_up: ms(5_000), ..alone(ON_GP3) },
    // Weights apply only where batches wait, and the queue has room for many runs that bypass the log.
    Load {
        name: "gp3-1-weights-large",
        bulk: &WEIGHED_LARGE,
        promises: Promises { ratio: 2.0..16.0, ..promises(0.82, 0) },
        ..alone(ON_GP3)
    },
    Load {
        name: "gp3-1-wide",
        bulk: &[Traffic { partitions: 200, batch_bytes: 16 << 10, pace: Pace::connections(64), ..TWICE }],
        ..alone(ON_GP3)
    },
    Load {
        name: "gp3-1-moderate",
        bulk: &[Traffic { pace: Pace::Every(ms(5)), ..TWICE }],
        warm_up: ms(5_000),
        measured: ms(10_000),
        promises: promises(0.1, 4),
        ..ON_GP3
    },
    Load {
        name: "gp3-1-requests",
        bulk: &[ONE_AT_A_TIME],
        warm_up: ms(1_400),
        measured: ms(300),
        promises: promises(0.13, 0),
        ..alone(ON_GP3)
    },
    Load {
        name: "gp3-1-light",
        bulk: &[Traffic { batch_bytes: 1 << 10, pace: Pace::Every(ms(1)), ..TWICE }],
        quiet: Some(Traffic { pace: Pace::Every(Duration::from_micros(2_300)), ..QUIET }),
        warm_up: ms(1_000),
        measured: ms(1_000),
        promises: Promises { quiet_p99_max: Duration::from_micros(1_400), ..promises(0.007, 0) },
        ..ON_GP3
    },
    Load { name: "nvme-1", ..ON_NVME },
    Load { name: "nvme-1-large", ..written_once(ON_NVME, &[ONCE], 15) },
    Load {
        name: "nvme-1-weights",
        bulk: &WEIGHED,
        warm_up: ms(900),
        measured: ms(500),
        promises: promises(0.33, 15),
        ..ON_NVME
    },
    // What the disk has accepted before takes seconds then.
    Load {
        name: "nvme-1-throttled",
        later_disk: Some(THROTTLED),
        bulk: &[HUGE],
        warm_up: ms(1_500),
        measured: ms(40_000),
        promises: Promises { silence_max: ms(8_000), ..promises(0.3, 0) },
        ..alone(ON_NVME)
    },
];
