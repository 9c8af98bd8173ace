//! Compares the storage with a model of a Kafka log: after any sequence of operations, including crashes, every offset must
//! read as in the model.
//!
//! `PROPTEST_CASES` sets the number of random sequences. A sequence that fails is reduced to the necessary operations
//! and printed. It then becomes a regression test in `regressions.rs`.

mod damaged_wal;
mod hidden_timestamps;
mod model;
mod regressions;
mod run;

use proptest::prelude::*;

use self::run::ModelRun;
use crate::testing::Debris;

/// The number of sequences at the level `full`.
const CASES: u32 = 150;
const TOPICS: usize = 2;

/// The cleanup configuration of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Records are deleted by age.
    Aged,
    /// Records are deleted by the size of the log.
    Sized,
    Compacted,
    /// Records are compacted, and deleted by age and size.
    Both,
}

/// A record to be sent. Its contents are generated when it is sent.
#[derive(Clone, Copy, Debug)]
struct NewRecord {
    /// Records without a key are removed by compaction.
    key: Option<u8>,
    /// `None`: a tombstone.
    value_bytes: Option<u16>,
    /// The age of its timestamp in ms; negative for the future. `None`: no timestamp.
    age_ms: Option<i64>,
}

/// A batch to be sent. Sequence and epoch are relative to the correct ones. Producer 0 is not idempotent.
#[derive(Clone, Debug)]
struct NewBatch {
    producer: i64,
    sequence: i32,
    epoch: i16,
    transactional: bool,
    codec: u8,
    records: Vec<NewRecord>,
}

/// An operation. Numbers that select something are taken modulo the number of choices.
#[derive(Clone, Debug)]
enum Op {
    /// Sends batches together, and waits for their acknowledgements.
    Produce {
        topic: usize,
        batches: Vec<NewBatch>,
    },
    /// Ends a producer's transaction, if there is one. Epochs are relative to the last ones.
    End {
        topic: usize,
        producer: i64,
        commit: bool,
        epoch: i16,
        coordinator: i32,
    },
    /// Sends a batch again.
    Retry {
        topic: usize,
        which: usize,
    },
    DeleteRecords {
        topic: usize,
        up_to: i64,
    },
    /// Evicts records from memory.
    Evict {
        topic: usize,
        bytes: usize,
    },
    /// Copies records into segments, without a checkpoint. It can fail when a new file is started after some batches, and
    /// records can be deleted after some chunks.
    Copy {
        topic: usize,
        fails_after: Option<usize>,
        meanwhile: Option<(usize, i64)>,
    },
    Checkpoint {
        copies: bool,
        fails: bool,
    },
    /// Advances the clock, and applies retention to all topics.
    Retain {
        after_ms: i64,
    },
    /// Compacts the partition that needs it most. Records can be deleted meanwhile, and it can fail at a segment.
    Compact {
        meanwhile: Option<i64>,
        fails_at: Option<usize>,
    },
    Configure {
        topic: usize,
        kind: Kind,
    },
    /// From now on, runs of this size bypass the write-ahead log.
    Bypass {
        bytes: usize,
    },
    /// Deletes a topic, and creates another one with the same name.
    Recreate {
        topic: usize,
    },
    /// A clean stop, and a start.
    Restart,
    /// A crash. Any number of the batches that are sent at this moment may be stored.
    Crash {
        under_way: Vec<(usize, NewBatch)>,
        debris: Debris,
    },
}

fn records() -> impl Strategy<Value = Vec<NewRecord>> {
    let key = prop_oneof![6 => (0u8..5).prop_map(Some), 1 => Just(None)];
    let value =
        prop_oneof![2 => Just(None), 8 => (0u16..200).prop_map(Some), 1 => (900u16..2500).prop_map(Some)];
    let age = prop_oneof![9 => (-100_000i64..900_000).prop_map(Some), 1 => Just(None)];
    let record = (key, value, age);
    proptest::collection::vec(
        record.prop_map(|(key, value_bytes, age_ms)| NewRecord { key, value_bytes, age_ms }),
        1..4,
    )
}

fn batch() -> impl Strategy<Value = NewBatch> {
    let slip = prop_oneof![12 => Just(0), 1 => Just(1), 1 => Just(-1)];
    (0i64..4, slip.clone(), slip, any::<bool>(), 0u8..5, records()).prop_map(
        |(producer, sequence, epoch, transactional, codec, records)| {
            // Either all records of a batch have a timestamp, or none.
            let timeless = records[0].age_ms.is_none();
            let age_ms = |record: NewRecord| if timeless { None } else { record.age_ms.or(Some(0)) };
            let records = records.into_iter().map(|r| NewRecord { age_ms: age_ms(r), ..r }).collect();
            NewBatch { producer, sequence, epoch: epoch as i16, transactional, codec, records }
        },
    )
}

fn debris() -> impl Strategy<Value = Debris> {
    let filling = prop_oneof![Just(None), Just(Some(0)), Just(Some(0xee))];
    (any::<bool>(), any::<bool>(), any::<bool>(), filling).prop_map(
        |(behind_segments, unknown_files, indexes_lost, wal_filled_with)| Debris {
            behind_segments,
            unknown_files,
            indexes_lost,
            wal_filled_with,
        },
    )
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let topic = || 0..TOPICS;
    let rarely = |n: std::ops::Range<usize>| proptest::option::weighted(0.25, n);
    let kind = prop_oneof![Just(Kind::Aged), Just(Kind::Sized), Just(Kind::Compacted), Just(Kind::Both)];
    let meanwhile = proptest::option::weighted(0.25, any::<i64>());
    let slip = || prop_oneof![8 => Just(0), 1 => Just(1), 1 => Just(-1)];
    let op = prop_oneof![
        10 => (topic(), proptest::collection::vec(batch(), 1..5))
            .prop_map(|(topic, batches)| Op::Produce { topic, batches }),
        5 => (topic(), 1i64..4, any::<bool>(), slip(), slip()).prop_map(
            |(topic, producer, commit, epoch, coordinator)| {
                Op::End { topic, producer, commit, epoch: epoch as i16, coordinator }
            }
        ),
        2 => (topic(), any::<usize>()).prop_map(|(topic, which)| Op::Retry { topic, which }),
        2 => (topic(), any::<i64>()).prop_map(|(topic, up_to)| Op::DeleteRecords { topic, up_to }),
        2 => (topic(), 0usize..8000).prop_map(|(topic, bytes)| Op::Evict { topic, bytes }),
        4 => (topic(), rarely(0..6), proptest::option::weighted(0.3, (0usize..4, any::<i64>())))
            .prop_map(|(topic, fails_after, meanwhile)| Op::Copy { topic, fails_after, meanwhile }),
        3 => (any::<bool>(), prop_oneof![4 => Just(false), 1 => Just(true)])
            .prop_map(|(copies, fails)| Op::Checkpoint { copies, fails }),
        2 => (0i64..500_000).prop_map(|after_ms| Op::Retain { after_ms }),
        4 => (meanwhile, rarely(0..4)).prop_map(|(meanwhile, fails_at)| Op::Compact { meanwhile, fails_at }),
        1 => (topic(), kind).prop_map(|(topic, kind)| Op::Configure { topic, kind }),
        1 => topic().prop_map(|topic| Op::Recreate { topic }),
        2 => prop_oneof![1usize..400, 400usize..3000].prop_map(|bytes| Op::Bypass { bytes }),
        1 => Just(Op::Restart),
        3 => (proptest::collection::vec((topic(), batch()), 0..4), debris())
            .prop_map(|(under_way, debris)| Op::Crash { under_way, debris }),
    ];
    proptest::collection::vec(op, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: chronik_rig::level::cases(CASES),
        failure_persistence: None,
        max_shrink_iters: 2000,
        ..ProptestConfig::default()
    })]

    /// Invariants 1, 9, 10 and 11, as far as a single broker can violate them: acknowledged records keep their offset and
    /// contents until retention, DeleteRecords or compaction removes them, and never reappear after that.
    #[test]
    fn the_storage_behaves_like_the_model(ops in ops()) {
        ModelRun::run(&ops);
    }
}
