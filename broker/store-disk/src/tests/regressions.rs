//! Sequences that have failed once, reduced to the necessary operations.

use super::run::ModelRun;
use super::{NewBatch, NewRecord, Op};
use crate::testing::Debris;

fn batch(producer: i64, records: &[(u8, u16)]) -> NewBatch {
    let record =
        |(key, bytes): &(u8, u16)| NewRecord { key: Some(*key), value_bytes: Some(*bytes), age_ms: Some(0) };
    let records = records.iter().map(record).collect();
    NewBatch { producer, sequence: 0, epoch: 0, transactional: false, codec: 0, records }
}

fn crash() -> Op {
    Op::Crash { under_way: Vec::new(), debris: Debris::default() }
}

/// The producers' state in the checkpoint ended in the middle of the batch and did not include it. After the crash, a retry
/// of the batch was stored as a new one.
#[test]
fn a_duplicate_is_recognized_if_records_were_deleted_up_to_its_middle() {
    ModelRun::run(&[
        Op::Produce { topic: 0, batches: vec![batch(1, &[(0, 10); 3])] },
        Op::DeleteRecords { topic: 0, up_to: 2 },
        Op::Checkpoint { copies: false, fails: false },
        crash(),
        Op::Retry { topic: 0, which: 0 },
    ]);
}

/// After a compaction that failed halfway, old records of the already replaced segments were still read as long as they were
/// in memory.
#[test]
fn records_removed_by_an_incomplete_compaction_are_not_read_from_memory() {
    ModelRun::run(&[
        Op::Produce { topic: 1, batches: vec![batch(0, &[(3, 10), (0, 1800)])] },
        Op::Produce { topic: 1, batches: vec![batch(0, &[(0, 900), (1, 900)])] },
        Op::Copy { topic: 1, fails_after: None, meanwhile: None },
        Op::Retain { after_ms: 400_001 },
        Op::Compact { meanwhile: None, fails_at: Some(1) },
    ]);
}
