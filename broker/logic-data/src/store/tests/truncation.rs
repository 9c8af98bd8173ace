//! Truncations and restarts of a replica: its checkpoint and the write-ahead log together.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, TopicIdPartition, Uuid, WalPosition,
};
use chronik_base_protocol::record_batch::{BatchBuilder, patch_base};

use crate::log::{Effect, EndMarker, PartitionLog, ProducerStateMap, Replica, ReplicationError};
use crate::store::checkpoint::{Checkpoint, PartitionState};
use crate::store::replay::Replay;
use crate::wal::format::{EntryKind, GroupHeader, Item};
use crate::wal::recovery::FoundGroup;

const TP: TopicIdPartition = TopicIdPartition { topic_id: TopicId(Uuid::from_u128(1)), partition: 0 };

/// A replica with everything that it has ever written to the WAL, one group for each entry.
struct Disk {
    replica: Replica<()>,
    wal: Vec<(Item, Vec<u8>)>,
}

fn position(n: usize) -> WalPosition {
    WalPosition(4096 * (n as u64 + 1))
}

/// A batch of two records.
fn batch(offset: Offset, epoch: i32) -> Vec<u8> {
    let builder = BatchBuilder::new().at(offset, LeaderEpoch(epoch));
    let builder = builder.producer(ProducerId(1), ProducerEpoch(0), offset as i32);
    builder.record(offset, None, None).record(offset, None, None).build()
}

impl Disk {
    /// A follower in epoch 1. Only the first batch is committed.
    fn with(batches: i64) -> Disk {
        let log = PartitionLog::empty(10);
        let mut disk = Disk { replica: Replica::new(log, None), wal: Vec::new() };
        disk.replica.follow(LeaderEpoch(1)).unwrap();
        disk.replica.set_commit_limit(2, drop);
        for n in 0..batches {
            disk.replicate(&batch(2 * n, 1));
        }
        disk
    }

    fn write(&mut self, kind: EntryKind, (first, last): (Offset, Offset), epoch: i32, body: &[u8]) -> Effect {
        let (leader_epoch, body_len) = (LeaderEpoch(epoch), body.len() as u32);
        let item = Item { kind, tp: TP, first, last, leader_epoch, body_at: 0, body_len, records: 2 };
        let at = position(self.wal.len());
        self.wal.push((item, body.to_vec()));
        self.replica.durable(&item, at, body.to_vec().into(), drop).unwrap()
    }

    fn replicate(&mut self, batches: &[u8]) {
        for entry in self.replica.replicate(batches, 0).unwrap() {
            let (offsets, body) = ((entry.first, entry.last_offset), &batches[entry.bytes]);
            self.write(EntryKind::Append, offsets, entry.leader_epoch.0, body);
        }
    }

    fn checkpoint(&self) -> PartitionState {
        let log = &self.replica.log;
        let (producers, end) = log.producers_at_segment_end(ProducerStateMap::new(0, 10));
        let state = PartitionState::of(log, producers.reaching(end), Vec::new(), 0);
        // What can be read back is the same.
        let position = WalPosition(0);
        let bytes = Checkpoint { position, partitions: BTreeMap::from([(TP, state.clone())]) }.encode();
        assert_eq!(Checkpoint::decode(&bytes, &mut |_| None).unwrap().partitions[&TP], state);
        state
    }

    /// The log after a restart with this checkpoint, if the WAL still holds everything.
    fn restarted(&self, state: &PartitionState) -> PartitionLog {
        let partitions = BTreeMap::from([(TP, state.clone())]);
        let mut replay = Replay::new(Checkpoint { position: WalPosition(0), partitions }, 10);
        for (n, (item, bytes)) in self.wal.iter().enumerate() {
            let header = GroupHeader {
                generation: 1,
                position: position(n),
                durable: WalPosition(0),
                group_len: 4096,
                payload_len: item.body_len,
                items: 1,
                payload_crc: 0,
            };
            let items = std::slice::from_ref(item);
            replay.group(
                &FoundGroup { header, items, bytes, slot: 0, file_offset: 0 },
                &mut |_| None,
                &mut &[][..],
            );
        }
        let found = replay.finish().0.remove(&TP).unwrap();
        assert_eq!(found.fenced, None);
        PartitionLog::new(found.with_other_replicas().log).unwrap()
    }
}

fn ends(log: &PartitionLog) -> (Offset, Option<i32>, Offset) {
    (log.log_end(), log.last_epoch().map(|epoch| epoch.0), log.high_watermark())
}

#[test]
fn a_crash_leaves_the_log_before_the_truncation_or_after_it() {
    const OLD: (Offset, Option<i32>, Offset) = (10, Some(1), 2);
    for copied in [0, 2, 4, 6, 10] {
        let mut disk = Disk::with(5);
        disk.replica.copied(copied).unwrap();
        let before = disk.checkpoint();
        disk.replica.follow(LeaderEpoch(2)).unwrap();
        assert_eq!(disk.write(EntryKind::Truncate, (4, 4), 2, &[]), Effect::Truncated);
        let refused = disk.replica.replicate(&batch(4, 2), 0);
        assert_eq!(refused, Err(ReplicationError::NotFollowing), "not in a checkpoint yet");
        assert!(disk.replica.log.clone().become_leader(LeaderEpoch(3)).is_err());
        assert_eq!(ends(&disk.replica.log), (4, Some(1), 2));
        // Segments beyond the new end are cut with the checkpoint. Otherwise the rest must be copied first.
        let meanwhile = disk.checkpoint();
        assert_eq!(ends(&disk.restarted(&before)), OLD, "copied to {copied}");
        let cut = if copied < 4 { OLD } else { (4, Some(1), 2) };
        assert_eq!(ends(&disk.restarted(&meanwhile)), cut, "copied to {copied}");
        assert_eq!(disk.replica.log.checkpointed(meanwhile.truncated_at), copied >= 4);
        disk.replica.copied(4).unwrap();
        let after = disk.checkpoint();
        assert_eq!(ends(&disk.restarted(&after)), (4, Some(1), 2));
        assert_eq!(disk.replica.log.checkpointed(after.truncated_at), copied < 4);

        disk.replicate(&batch(4, 2));
        assert_eq!(ends(&disk.restarted(&after)), (6, Some(2), 2), "the old entries do not count");
        disk.replica.copied(6).unwrap();
        assert_eq!(ends(&disk.restarted(&disk.checkpoint())), (6, Some(2), 2), "although they reach further");
    }
}

#[test]
fn a_truncation_that_another_election_has_overtaken_has_no_effect() {
    let mut disk = Disk::with(3);
    disk.replica.follow(LeaderEpoch(3)).unwrap();
    assert_eq!(disk.write(EntryKind::Truncate, (2, 2), 2, &[]), Effect::None);
    disk.replica.log.become_leader(LeaderEpoch(4)).unwrap();
    assert_eq!(disk.write(EntryKind::Truncate, (2, 2), 4, &[]), Effect::None);
    assert_eq!((disk.replica.log.log_end(), disk.replica.log.is_truncating()), (6, false));
    assert_eq!(ends(&disk.restarted(&disk.checkpoint())), (6, Some(1), 2));
}

/// The leader has deleted everything that the follower has, and more.
#[test]
fn a_log_begins_anew_where_its_leader_begins() {
    let mut disk = Disk::with(3);
    disk.replica.log.replace_at(20, &Default::default(), 0).unwrap();
    assert_eq!(disk.write(EntryKind::Truncate, (20, 20), 1, &[]), Effect::Truncated);
    let state = disk.checkpoint();
    assert!(disk.replica.log.checkpointed(state.truncated_at));
    disk.replicate(&batch(20, 1));
    let log = disk.restarted(&state);
    assert_eq!((log.log_start(), ends(&log)), (20, (22, Some(1), 20)));
}

#[test]
fn a_replica_that_is_discarded_during_a_truncation_keeps_nothing() {
    let mut disk = Disk::with(3);
    disk.write(EntryKind::Truncate, (4, 4), 1, &[]);
    disk.replica.copied(4).unwrap();
    disk.replica.discard(LeaderEpoch(2)).unwrap();
    disk.replica.checkpointed(disk.checkpoint().truncated_at);
    assert_eq!(disk.write(EntryKind::Truncate, (0, 0), 2, &[]), Effect::Truncated);
    let state = disk.checkpoint();
    assert_eq!(ends(&disk.restarted(&state)), (0, None, 0));
    disk.replica.checkpointed(state.truncated_at);
    disk.replica.follow(LeaderEpoch(3)).unwrap();
    disk.replicate(&batch(0, 1));
    assert_eq!(ends(&disk.restarted(&state)), (2, Some(1), 0), "it is back, without its old entries");
}

#[test]
fn a_truncation_restores_a_producer_however_many_batches_it_cuts() {
    for (copied, restarts) in [(0, false), (0, true), (8, true), (24, true)] {
        let mut disk = Disk::with(1);
        let before = disk.replica.log.producers().clone();
        (1..10).for_each(|n| disk.replicate(&batch(2 * n, 1)));
        let renewed = BatchBuilder::new().at(20, LeaderEpoch(1)).producer(ProducerId(1), ProducerEpoch(1), 0);
        disk.replicate(&(0..4).fold(renewed, |batch, _| batch.record(0, None, None)).build());
        disk.replica.copied(copied).unwrap();
        let log = if restarts { disk.restarted(&disk.checkpoint()) } else { disk.replica.log.clone() };
        let after = log.producers_at(2);
        assert_eq!(Vec::from_iter(after.active()), Vec::from_iter(before.active()), "copied to {copied}");
    }
}

#[test]
fn a_deletion_does_not_apply_to_the_log_that_has_replaced_its_own() {
    let mut disk = Disk::with(1);
    disk.write(EntryKind::LogStart, (2, 2), -1, &[]);
    disk.replica.discard(LeaderEpoch(2)).unwrap();
    disk.write(EntryKind::Truncate, (0, 0), 2, &[]);
    disk.replica.checkpointed(disk.checkpoint().truncated_at);
    disk.replicate(&batch(0, 2));
    disk.replica.copied(2).unwrap();
    assert_eq!(disk.restarted(&disk.checkpoint()).log_start(), 0);
}

/// A marker may be in a segment before it is committed.
#[test]
fn a_restart_decides_on_no_transaction_that_may_be_taken_back() {
    let mut disk = Disk::with(0);
    let transactional = batch_of_a_transaction();
    let (producer_id, producer_epoch) = (ProducerId(1), ProducerEpoch(0));
    let marker = EndMarker { producer_id, producer_epoch, coordinator_epoch: 7, commit: true };
    let mut marker = marker.batch(5);
    patch_base(&mut marker, 2, LeaderEpoch(1)).unwrap();
    disk.replicate(&transactional);
    disk.replicate(&marker);
    disk.replica.copied(3).unwrap();
    assert_eq!((disk.replica.log.high_watermark(), disk.replica.log.last_stable_offset()), (2, 0));
    let state = disk.checkpoint();
    let mut log = disk.restarted(&state);
    assert_eq!((log.high_watermark(), log.last_stable_offset(), log.segment_end()), (2, 0, 3));
    assert!(!log.has_ongoing(producer_id, producer_epoch));
    let producers = log.producers_at(2);
    log.truncate_to(2, producers).unwrap();
    assert!(log.has_ongoing(producer_id, producer_epoch), "its marker is gone");
}

fn batch_of_a_transaction() -> Vec<u8> {
    let builder = BatchBuilder::new().at(0, LeaderEpoch(1)).transactional();
    let builder = builder.producer(ProducerId(1), ProducerEpoch(0), 0);
    builder.record(1, None, None).record(2, None, None).build()
}
