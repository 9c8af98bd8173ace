//! What replay keeps of a damaged group.

use std::ops::Range;

use chronik_base_protocol::record_batch::{Batches, CRC_COVERS_FROM, Crc, HEADER_LEN};

use super::*;
use crate::store::bypass_item::BypassItem;
use crate::store::damaged_group::divide;
use crate::store::replay::Replayed;
use crate::wal::format::{Entry, Layout};

const EPOCH: LeaderEpoch = LeaderEpoch(3);

fn batch_with(offset: i64, value: &[u8]) -> Vec<u8> {
    BatchBuilder::new().at(offset, EPOCH).record(10, None, Some(value)).build()
}

fn batches(offsets: &[i64]) -> Vec<u8> {
    offsets.iter().flat_map(|offset| batch_with(*offset, b"value")).collect()
}

/// An entry from offset 0 on, as a follower writes it.
fn entry(partition: i32, body: Vec<u8>) -> Entry<()> {
    let headers: Vec<_> = Batches::new(&body, Crc::Check).map(|batch| batch.unwrap().0).collect();
    Entry {
        kind: EntryKind::Append,
        tp: tp(partition),
        first: 0,
        last: headers.last().unwrap().last_offset(),
        leader_epoch: EPOCH,
        records: headers.iter().map(|header| header.record_count as u32).sum(),
        patch: false,
        body: body.into(),
        profile: 0,
        is_from_leader: true,
        is_quiet: false,
        client: (),
    }
}

/// The entry for a run that is the whole of its segment.
fn bypassed(partition: i32, run: &[u8]) -> Entry<()> {
    let entry = entry(partition, run.to_vec());
    let segment =
        SegmentState { bytes: run.len() as u64, end_offset: entry.last + 1, ..SegmentState::empty(0) };
    let body = BypassItem::new(Vec::new(), segment, run).encode().into();
    Entry { kind: EntryKind::SegmentAppend, body, ..entry }
}

#[derive(Clone)]
struct Group {
    items: Vec<Item>,
    remains: Remains,
}

impl Group {
    fn of(entries: &[Entry<()>]) -> Group {
        let mut layout = Layout::default();
        layout.plan(entries);
        let mut bytes = Vec::new();
        let header = layout.encode(entries, 1, WalPosition(0), WalPosition(0), &mut bytes);
        Group {
            items: layout.items,
            remains: Remains { bytes, unusable: Vec::new(), payload_crc: header.payload_crc },
        }
    }

    fn body(&self, item: usize) -> Range<usize> {
        let Item { body_at, body_len, .. } = self.items[item];
        body_at as usize..(body_at + body_len) as usize
    }

    /// The bytes of the batches of an item.
    fn batches(&self, item: usize) -> Vec<Range<usize>> {
        let body = self.body(item);
        let found = Batches::new(&self.remains.bytes[body.clone()], Crc::Check).map(|batch| batch.unwrap().1);
        found.map(|range| body.start + range.start..body.start + range.end).collect()
    }

    fn flipped(&self, at: usize, bit: u8) -> Group {
        let mut group = self.clone();
        group.remains.bytes[at] ^= 1 << bit;
        group
    }

    fn overwritten(&self, at: usize, bytes: &[u8]) -> Group {
        let mut group = self.clone();
        group.remains.bytes[at..at + bytes.len()].copy_from_slice(bytes);
        group
    }

    /// The partitions and offsets of the lost parts. Checks that the others have the bytes of the `written` group.
    fn lost(&self, written: &Group) -> Vec<(i32, Range<i64>)> {
        let (intact, lost): (Vec<_>, Vec<_>) =
            divide(&self.items, &self.remains).into_iter().partition(|part| part.is_intact);
        for part in intact {
            assert_eq!(self.remains.body(&part.item), written.remains.body(&part.item), "{part:?}");
        }
        lost.into_iter().map(|part| (part.item.tp.partition, part.item.first..part.item.last + 1)).collect()
    }

    fn replay(&self, checkpoint: Checkpoint, segment: &[u8]) -> BTreeMap<TopicIdPartition, Replayed> {
        let hole = Hole {
            start: WalPosition(8192),
            end: WalPosition(12288),
            named: Some(self.items.clone()),
            row: Row::CorruptNamedByHead,
            place: Some((0, 8192)),
        };
        let mut replay = Replay::new(checkpoint, 10);
        replay.hole(&hole, &self.remains, &mut |_| None, &mut { segment });
        replay.finish().0
    }
}

#[test]
fn any_flipped_bit_costs_only_the_batch_that_has_it() {
    let group =
        Group::of(&[entry(0, batches(&[0])), entry(1, batches(&[0, 1, 2, 3])), entry(2, batches(&[0, 1]))]);
    assert_eq!(group.flipped(0, 0).lost(&group), [], "only the header is damaged");

    for item in 0..3 {
        for (offset, batch) in (0..).zip(group.batches(item)) {
            for (at, bit) in batch.flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                let lost = group.flipped(at, bit).lost(&group);
                assert_eq!(lost, [(item as i32, offset..offset + 1)], "bit {bit} of byte {at}");
            }
        }
    }
}

#[test]
fn only_the_partition_of_a_damaged_batch_is_fenced_and_it_keeps_its_other_batches() {
    let group = Group::of(&[entry(0, batches(&[0, 1, 2])), entry(1, batches(&[0, 1]))]);
    let damaged = group.flipped(group.batches(0)[1].end - 2, 0);
    let partitions = damaged.replay(Checkpoint::default(), &[]);

    let served = &partitions[&tp(1)];
    assert_eq!((&served.fenced, served.log.log_end), (&None, 2));
    let fenced = &partitions[&tp(0)];
    assert!(fenced.fenced.as_ref().unwrap().contains("offsets 1 to 1 were durable"), "{:?}", fenced.fenced);
    assert_eq!(fenced.loss.as_ref().unwrap().holes, [crate::log::Hole { offsets: 1..2, has_epoch: true }]);
    let spans =
        fenced.salvaged.iter().map(|run| (run.span.position.0 as usize - 8192, run.span.len as usize));
    let intact = [0, 2].map(|batch| group.batches(0)[batch].clone());
    assert!(spans.map(|(at, len)| at..at + len).eq(intact));

    let in_segments = damaged.replay(checkpoint(2), &[]).remove(&tp(0)).unwrap();
    assert_eq!((in_segments.fenced, in_segments.log.log_end), (None, 3));
    crate::log::PartitionLog::new(in_segments.log).unwrap();
}

#[test]
fn batches_between_two_damaged_ones_count_if_their_frames_are_proven() {
    let group = Group::of(&[entry(0, batches(&[0, 1, 2, 3, 4]))]);
    let at = group.batches(0);
    let in_records = group.flipped(at[1].end - 2, 0).flipped(at[3].end - 2, 0);
    assert_eq!(in_records.lost(&group), [(0, 1..2), (0, 3..4)]);
    assert_eq!(in_records.flipped(at[1].start, 0).lost(&group), [(0, 1..4)]);
}

#[test]
fn a_batch_in_an_unreadable_block_is_lost_even_if_zeros_match_its_checksum() {
    let group = Group::of(&[entry(0, [batches(&[0]), batch_with(1, &[0; 9000]), batches(&[2])].concat())]);
    let mut damaged = group.clone();
    damaged.remains.unusable.push(4096..8192);
    assert_eq!(damaged.lost(&group), [(0, 1..2)]);
}

#[test]
fn batches_of_an_earlier_generation_do_not_count() {
    let group = Group::of(&[entry(0, batches(&[0, 1, 2])), entry(1, batches(&[0]))]);
    let at = group.batches(0)[1].start;
    let with = |offset, epoch| {
        let stale = BatchBuilder::new().at(offset, epoch).record(10, None, Some(b"stale")).build();
        group.overwritten(at, &stale).lost(&group)
    };
    for (offset, epoch) in [(0, EPOCH), (2, EPOCH), (7, EPOCH), (1, LeaderEpoch(2))] {
        assert_eq!(with(offset, epoch), [(0, 1..2)]);
    }
    assert_eq!(with(1, EPOCH), [(0, 0..3), (1, 0..1)], "nothing shows which batch is the wrong one");
}

#[test]
fn what_looks_like_a_batch_within_a_record_does_not_count() {
    // A record ends with the number of its headers, and so the outer batch ends with the whole inner one.
    let inner = batch_with(2, b"forged");
    let outer = BatchBuilder::new().at(1, EPOCH).record(10, None, None);
    let outer = outer.record(10, None, Some(&inner[..inner.len() - 1])).build();
    assert!(outer.ends_with(&inner));

    let group = Group::of(&[entry(0, [batches(&[0]), outer].concat())]);
    let checksum_at = group.batches(0)[1].start + CRC_COVERS_FROM - 1;
    assert_eq!(group.flipped(checksum_at, 0).lost(&group), [(0, 1..3)]);
    assert_eq!(group.flipped(group.body(0).start, 0).lost(&group), [(0, 0..1)]);
}

#[test]
fn a_compacted_run_keeps_the_batches_whose_offsets_are_certain() {
    let group = Group::of(&[entry(0, batches(&[1, 3, 4, 7, 9])), entry(1, batches(&[0]))]);
    let at = group.batches(0);
    assert_eq!(group.flipped(group.body(1).end - 2, 0).lost(&group), [(1, 0..1)]);
    assert_eq!(group.flipped(at[2].start + HEADER_LEN, 0).lost(&group), [(0, 4..7)]);

    // Many of these offsets fit into a gap, and some close one.
    for (batch, bit) in at.iter().flat_map(|batch| (0..8).map(move |bit| (batch, bit))) {
        assert_eq!(group.flipped(batch.start + 7, bit).lost(&group), [(0, 0..10)]);
    }
}

#[test]
fn the_item_of_a_bypassed_run_counts_unless_it_has_the_damage() {
    let segment = batches(&[0, 1]);
    let group = Group::of(&[bypassed(0, &segment), entry(1, batches(&[0]))]);
    let fenced = |group: Group, segment: &[u8]| {
        let partitions = group.replay(Checkpoint::default(), segment);
        [0, 1].map(|partition| partitions[&tp(partition)].fenced.is_some())
    };

    for at in group.body(1) {
        assert_eq!(fenced(group.flipped(at, 0), &segment), [false, true], "byte {at}");
    }
    for at in group.body(0) {
        assert_eq!(fenced(group.flipped(at, 0), &segment), [true, false], "byte {at}");
    }
    assert_eq!(fenced(group.flipped(group.body(1).start, 0), &batches(&[2, 3])), [true, true]);
}

#[test]
fn the_rebuild_learns_where_a_bypassed_run_continues_after_a_damaged_length() {
    let mut segment = batches(&[0, 1, 2]);
    let batch_bytes = segment.len() / 3;
    let group = Group::of(&[bypassed(0, &segment)]);
    segment[batch_bytes + 10] ^= 1;

    let mut feed = Feed(Replay::new(Checkpoint::default(), 10));
    feed.items_with(&group.items, &group.remains.bytes, &segment);
    let loss = feed.0.finish().0.remove(&tp(0)).unwrap().loss.unwrap();
    assert_eq!(loss.run_starts, [crate::log::SegmentsEnd { offset: 2, bytes: 2 * batch_bytes as u64 }]);
}
