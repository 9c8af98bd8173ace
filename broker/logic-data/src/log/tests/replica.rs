//! Requests that wait for a partition's log.

use chronik_base_protocol::ids::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, TopicIdPartition, Uuid, WalPosition,
};
use chronik_base_protocol::record_batch::{
    BatchBuilder, BatchLimits, BatchSummary, Origin, TimestampType, check_produced, patch_base,
};

use crate::log::*;
use crate::wal::format::{EntryKind, Item};

const EPOCH: LeaderEpoch = LeaderEpoch(3);

/// A replica whose requests are names.
struct Fixture {
    replica: Replica<&'static str>,
    /// Batches of two records that were appended, and are not durable yet.
    written: Vec<Vec<u8>>,
    position: u64,
    answered: Vec<&'static str>,
}

fn batch(sequence: i32) -> (Vec<u8>, BatchSummary) {
    let builder = BatchBuilder::new().producer(ProducerId(1), ProducerEpoch(0), sequence);
    let bytes = builder.record(7, None, None).record(8, None, None).build();
    let limits = BatchLimits {
        max_message_bytes: 1 << 20,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
        timestamp_type: TimestampType::CreateTime,
        now_ms: 0,
        needs_keys: false,
        origin: Origin::Client,
    };
    let summary = check_produced(&bytes, &limits).unwrap();
    (bytes, summary)
}

fn item(kind: EntryKind, first: Offset, last: Offset, body_len: usize) -> Item {
    let tp = TopicIdPartition { topic_id: TopicId(Uuid::from_u128(1)), partition: 0 };
    Item { kind, tp, first, last, leader_epoch: EPOCH, body_at: 0, body_len: body_len as u32, records: 2 }
}

impl Fixture {
    fn new() -> Fixture {
        let mut replica = Replica::new(PartitionLog::empty(10), None);
        replica.log.become_leader(EPOCH).unwrap();
        Fixture { replica, written: Vec::new(), position: 0, answered: Vec::new() }
    }

    /// Appends a batch, or finds it again. Returns its last offset.
    fn append(&mut self, sequence: i32) -> Offset {
        let (mut bytes, summary) = batch(sequence);
        match self.replica.append(&summary, 0).unwrap() {
            Appended::New { base_offset, last_offset, .. } => {
                patch_base(&mut bytes, base_offset, EPOCH).unwrap();
                self.written.push(bytes);
                last_offset
            }
            Appended::Duplicate { last_offset, .. } => last_offset,
        }
    }

    fn durable(&mut self, item: &Item, bytes: Vec<u8>) -> Result<Effect, LogError> {
        self.position += 4096;
        let answered = &mut self.answered;
        self.replica.durable(item, WalPosition(self.position), bytes.into(), |name| answered.push(name))
    }

    /// Makes the oldest batches durable, as one run. Returns who is answered.
    fn flush(&mut self, batches: usize) -> Vec<&'static str> {
        let bytes = self.written.drain(..batches).collect::<Vec<_>>().concat();
        let first = self.replica.log.durable_end();
        let item = item(EntryKind::Append, first, first + 2 * batches as i64 - 1, bytes.len());
        assert_eq!(self.durable(&item, bytes), Ok(Effect::Records));
        std::mem::take(&mut self.answered)
    }

    fn delete(&mut self, offset: Offset) -> Vec<&'static str> {
        assert_eq!(
            self.durable(&item(EntryKind::LogStart, offset, offset, 0), Vec::new()),
            Ok(Effect::LogStart)
        );
        std::mem::take(&mut self.answered)
    }
}

#[test]
fn a_batch_and_its_duplicates_are_acknowledged_when_it_is_durable() {
    let mut fixture = Fixture::new();
    for (sequence, name) in
        [(0, "first"), (2, "second"), (4, "third"), (0, "first again"), (2, "second again")]
    {
        let last_offset = fixture.append(sequence);
        assert!(!fixture.replica.has_reached(last_offset, Until::Durable));
        fixture.replica.wait(last_offset, Until::Committed, name);
    }
    assert_eq!(fixture.flush(2), ["first", "first again", "second", "second again"]);
    let reached = |offset| fixture.replica.has_reached(offset, Until::Committed);
    assert!(reached(3) && !reached(5));
    assert_eq!(fixture.flush(1), ["third"]);
    assert_eq!(fixture.replica.log.tail().runs().map(|run| run.max_timestamp).collect::<Vec<_>>(), [8, 8]);
}

#[test]
fn a_deletion_takes_effect_when_it_is_durable() {
    let mut fixture = Fixture::new();
    (0..3).for_each(|n| _ = fixture.append(2 * n));
    fixture.flush(2);
    assert!(fixture.replica.delete_before(5).is_err(), "beyond the high watermark");
    assert_eq!(fixture.replica.delete_before(0), Ok(false), "nothing to delete");
    assert_eq!([2, 2].map(|offset| fixture.replica.delete_before(offset)), [Ok(true), Ok(false)]);
    fixture.replica.wait_for_deletion(2, "two");
    assert_eq!(fixture.replica.delete_before(3), Ok(true));
    assert!(fixture.replica.is_deleting() && fixture.replica.log.log_start() == 0);
    assert_eq!(fixture.delete(2), ["two"]);
    assert_eq!((fixture.delete(3).len(), fixture.replica.log.log_start()), (0, 3));
    assert!(!fixture.replica.is_deleting());
}

/// What is still to be copied is what the write-ahead log must keep.
#[test]
fn uncopied_bytes_are_those_that_only_the_wal_has() {
    let mut fixture = Fixture::new();
    let len = batch(0).0.len() as u64;
    (0..4).for_each(|n| _ = fixture.append(2 * n));
    (0..4).for_each(|_| _ = fixture.flush(1));
    let uncopied = |fixture: &Fixture| {
        let replica = &fixture.replica;
        (replica.wal_only_bytes() / len, replica.log.oldest_needed().map(|position| position.0 / 4096))
    };
    assert_eq!((uncopied(&fixture), fixture.replica.committed_bytes()), ((4, Some(1)), 4 * len));
    fixture.replica.copied(2).unwrap();
    assert_eq!(uncopied(&fixture), (3, Some(2)));
    fixture.replica.delete_before(4).unwrap();
    fixture.delete(4);
    assert_eq!(uncopied(&fixture), (2, Some(3)));
    fixture.append(8);
    fixture.replica.close(Closed::Deleted);
    assert_eq!(fixture.replica.wal_only_bytes(), 0, "a deleted partition is not copied");
    fixture.flush(1);
    fixture.replica.copied(6).unwrap();
    assert_eq!(fixture.replica.wal_only_bytes(), 0);
}

#[test]
fn nothing_is_acknowledged_after_a_run_that_does_not_match() {
    let mut fixture = Fixture::new();
    let last_offset = fixture.append(0);
    fixture.replica.wait(last_offset, Until::Durable, "waits");
    assert!(fixture.durable(&item(EntryKind::Append, 2, 3, 0), Vec::new()).is_err());
    assert_eq!(fixture.replica.closed(), Some(&Closed::Failed));
    assert!(fixture.replica.log.leading().is_none());
    assert_eq!(fixture.flush(1), [] as [&str; 0]);
}

/// With other replicas, `acks=1` is answered at the flush, and `acks=all`, also for duplicates, when they have the records.
#[test]
fn who_waits_says_for_what() {
    let mut fixture = Fixture::new();
    fixture.replica.set_commit_limit(0, |_| ());
    for (sequence, names) in [(0, ["one 0", "all 0"]), (2, ["one 2", "all 2"]), (4, ["one 4", "all 4"])] {
        let last_offset = fixture.append(sequence);
        fixture.replica.wait(last_offset, Until::Durable, names[0]);
        fixture.replica.wait(last_offset, Until::Committed, names[1]);
    }
    assert_eq!(fixture.flush(2), ["one 0", "one 2"]);
    let again = fixture.append(0);
    assert!(
        fixture.replica.has_reached(again, Until::Durable)
            && !fixture.replica.has_reached(again, Until::Committed)
    );
    fixture.replica.wait(again, Until::Committed, "all 0 again");
    let commit = |fixture: &mut Fixture, limit| {
        let mut answered = Vec::new();
        let advanced = fixture.replica.set_commit_limit(limit, |name| answered.push(name));
        (advanced, answered)
    };
    assert_eq!(commit(&mut fixture, 1), (true, vec![]), "half a batch");
    let len = batch(0).0.len() as u64;
    assert!(fixture.replica.committed_bytes() < len);
    assert_eq!(commit(&mut fixture, 2), (true, vec!["all 0", "all 0 again"]));
    assert_eq!(commit(&mut fixture, 2), (false, vec![]));
    assert_eq!(commit(&mut fixture, 6), (true, vec!["all 2"]), "the rest is not flushed here");
    assert_eq!(fixture.flush(1), ["one 4", "all 4"]);
    assert!(fixture.replica.committed_bytes() >= 3 * len);
}

/// A producer repeats its batch at a new leader, which has it from the last one. If that leader is lost, too, the
/// record may be.
#[test]
fn a_duplicate_is_not_answered_before_its_original_is_committed() {
    let mut fixture = Fixture::new();
    fixture.replica.set_commit_limit(0, |_| ());
    fixture.append(0);
    fixture.flush(1);
    let epoch = fixture.replica.log.epoch().0;
    fixture.replica.follow(LeaderEpoch(epoch + 1)).unwrap();
    fixture.replica.log.become_leader(LeaderEpoch(epoch + 2)).unwrap();
    let last_offset = fixture.append(0);
    assert_eq!((last_offset, fixture.replica.log.log_end()), (1, 2), "it is a duplicate");
    assert!(!fixture.replica.has_reached(last_offset, Until::Committed));
    fixture.replica.wait(last_offset, Until::Committed, "again");
    assert_eq!(fixture.replica.resign(), ["again"]);
}

/// A new leader may write other records at the same offsets.
#[test]
fn nobody_is_answered_for_the_records_of_another_leader() {
    let mut fixture = Fixture::new();
    fixture.replica.set_commit_limit(0, |_| ());
    for (sequence, until, name) in
        [(0, Until::Committed, "flushed"), (2, Until::Committed, "written"), (4, Until::Durable, "one")]
    {
        let last_offset = fixture.append(sequence);
        fixture.replica.wait(last_offset, until, name);
    }
    fixture.flush(1);
    assert_eq!(fixture.replica.resign(), ["flushed", "written", "one"]);
    assert_eq!(fixture.flush(2), [] as [&str; 0], "the flush was under way");
    assert_eq!(fixture.replica.log.tail().runs().last().unwrap().max_timestamp, 8);
    fixture.replica.set_commit_limit(6, |name| panic!("{name} was answered"));
}
