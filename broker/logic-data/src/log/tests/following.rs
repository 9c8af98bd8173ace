//! A follower appends what its leader sends, and nothing else.

use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchBuilder, BatchError, BatchHeader, Verified};

use crate::log::*;

/// A batch of two records, whose sequences are their offsets.
fn batch(offset: Offset, epoch: i32) -> Vec<u8> {
    let builder = BatchBuilder::new().at(offset, LeaderEpoch(epoch));
    let builder = builder.producer(ProducerId(1), ProducerEpoch(0), offset as i32);
    builder.record(offset, None, None).record(offset, None, None).build()
}

fn follower(epoch: i32) -> PartitionLog {
    let mut log = PartitionLog::empty(10);
    log.follow(LeaderEpoch(epoch)).unwrap();
    log
}

#[test]
fn batches_are_appended_as_the_leader_has_stored_them() {
    let mut log = follower(3);
    let sent = [batch(0, 1), batch(2, 1), batch(4, 3)].concat();
    let entries = log.replicate(&sent, 7).unwrap();
    let places: Vec<_> =
        entries.iter().map(|e| (e.first, e.last_offset, e.leader_epoch.0, e.records)).collect();
    assert_eq!(places, [(0, 3, 1, 4), (4, 5, 3, 2)], "one entry for each epoch");
    assert_eq!(entries.iter().map(|e| e.max_timestamp).collect::<Vec<_>>(), [2, 4]);
    assert_eq!((entries[0].bytes.start, entries[0].bytes.end), (0, entries[1].bytes.start));
    assert_eq!((log.log_end(), log.last_epoch(), log.durable_end()), (6, Some(LeaderEpoch(3)), 0));
    // A retry after an election finds the original.
    let again = BatchHeader::parse(&batch(2, 1)).unwrap();
    let known =
        Checked::Duplicate { base_offset: 2, last_offset: 3, append_time_ms: 2, crc: Default::default() };
    assert_eq!(log.producers().check(&again, None, Verified::Not), Ok(known));
    // The leader has compacted its log.
    assert_eq!(log.replicate(&batch(10, 3), 7).unwrap()[0].first, 6);
    assert_eq!(log.replicate(&[], 7), Ok(vec![]));
}

#[test]
fn what_does_not_fit_is_refused_as_a_whole() {
    let mut log = follower(3);
    log.replicate(&batch(0, 2), 7).unwrap();
    let refused = |log: &mut PartitionLog, second: Vec<u8>| {
        let error = log.replicate(&[batch(2, 2), second].concat(), 7).unwrap_err();
        assert_eq!((log.log_end(), log.producers().end_offset()), (2, 2), "{error}");
        error
    };
    let (min, max) = (LeaderEpoch(2), LeaderEpoch(3));
    assert_eq!(refused(&mut log, batch(3, 2)), ReplicationError::Offset { found: 3, expected: 4 });
    for found in [LeaderEpoch(1), LeaderEpoch(4)] {
        assert_eq!(refused(&mut log, batch(4, found.0)), ReplicationError::Epoch { found, min, max });
    }
    let mut damaged = batch(4, 2);
    *damaged.last_mut().unwrap() ^= 1;
    assert!(matches!(refused(&mut log, damaged), ReplicationError::Batch(_)));
    assert!(matches!(refused(&mut log, batch(4, 2)[..70].to_vec()), ReplicationError::Batch(_)));
    log.become_leader(LeaderEpoch(4)).unwrap();
    assert_eq!(log.replicate(&batch(2, 2), 7), Err(ReplicationError::NotFollowing));
}

#[test]
fn a_batch_that_ends_before_it_begins_does_not_move_the_log_end_back() {
    let mut log = follower(3);
    log.replicate(&batch(0, 2), 7).unwrap();
    for last_offset_delta in [-1, -2, i32::MIN] {
        let mut backwards = batch(2, 2);
        backwards[23..27].copy_from_slice(&last_offset_delta.to_be_bytes());
        let crc = crc32c::crc32c(&backwards[21..]);
        backwards[17..21].copy_from_slice(&crc.to_be_bytes());

        let error = BatchError::Offsets { base_offset: 2, last_offset_delta };
        assert_eq!(log.replicate(&backwards, 7), Err(ReplicationError::Batch(error)));
        assert_eq!((log.log_end(), log.producers().end_offset()), (2, 2));
    }
}

#[test]
fn only_newer_leaders_are_followed() {
    let mut log = follower(3);
    assert!(log.follow(LeaderEpoch(2)).is_err());
    log.follow(LeaderEpoch(3)).unwrap();
    log.become_leader(LeaderEpoch(5)).unwrap();
    assert!(log.follow(LeaderEpoch(5)).is_err(), "there is one leader in an epoch");
    log.follow(LeaderEpoch(6)).unwrap();
    // Epoch 5 has no records, so those of older epochs can follow.
    log.replicate(&batch(0, 4), 7).unwrap();
    assert_eq!((log.leading(), log.last_epoch()), (None, Some(LeaderEpoch(4))));
}
