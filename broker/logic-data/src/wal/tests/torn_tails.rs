//! What recovery reports of the bytes after the end of the log.

use super::damaged_groups::BadBlock;
use super::*;
use crate::wal::commit::SEAL_AFTER_US;
use crate::wal::format::Layout;

const LAST_GROUP: u64 = FILE_HEADER_LEN + BLOCK as u64;
const SEAL: u64 = LAST_GROUP + 3 * BLOCK as u64;

/// An idle log in a file that an earlier generation has filled: a group of one block, one of three, and a seal.
fn idle_log() -> Disk {
    let mut log = Log::new();
    for _ in 0..10 {
        log.push(9, 0, &[7; 9000]);
        log.drain();
    }
    let file = log.disk.open(0, 2, WalPosition(0), WalPosition(0));
    log.commit = GroupCommit::new(file, &[profile(PolicyKind::Pipelined)], 1, 0);

    log.push(0, 0, b"first");
    log.drain();
    log.push(0, 0, &[1; 9000]);
    log.push(1, 0, b"last");
    log.drain();
    log.now_us = SEAL_AFTER_US;
    assert!(log.drain()[0].is_seal);
    log.disk
}

/// The blocks of the torn tail, and the partitions and first offsets that it names.
fn torn_tail(media: &mut dyn Media) -> Option<(u64, Vec<(i32, i64)>)> {
    let recovered =
        recover(media, WAL, Some(WalPosition(0).into()), PlantedBugs::default(), &mut |_| {}).unwrap();
    assert_eq!(recovered.holes, []);
    let tail = recovered.torn_tail?;
    assert_eq!(tail.positions.start, recovered.end);
    let named = tail.items.iter().map(|(_, item)| (item.tp.partition, item.first)).collect();
    Some(((tail.positions.end.0 - recovered.end.0) / BLOCK as u64, named))
}

/// Changes the position in the header of the group at `at`, and in the trailer of the one that ends at `end`.
fn damage_both_ends(disk: &mut Disk, at: u64, end: u64) {
    disk.write(0, at + 20, &[0xff]);
    disk.write(0, end - 44, &[0xff]);
}

#[test]
fn stale_bytes_and_a_torn_seal_are_no_torn_tail() {
    let mut disk = idle_log();
    assert_eq!(torn_tail(&mut disk), None);
    damage_both_ends(&mut disk, SEAL, SEAL + BLOCK as u64);
    assert_eq!(torn_tail(&mut disk), None);
}

#[test]
fn damage_to_the_last_group_and_its_seal_is_a_torn_tail() {
    let mut without_seal = idle_log();
    damage_both_ends(&mut without_seal, SEAL, SEAL + BLOCK as u64);
    let with = |at, bytes: &[u8]| {
        let mut disk = without_seal.clone();
        disk.write(0, at, bytes);
        torn_tail(&mut disk)
    };

    let named = Some((4, vec![(0, 1), (1, 0)]));
    assert_eq!(with(LAST_GROUP + 5000, b"rot"), named);
    assert_eq!(with(LAST_GROUP, &[0; BLOCK]), named);
    assert_eq!(with(LAST_GROUP + BLOCK as u64, &[0; 3 * BLOCK]), Some((3, vec![(0, 1), (1, 0)])));
    assert_eq!(with(LAST_GROUP, &[0; 3 * BLOCK]), Some((4, Vec::new())), "only the seal shows it");
    assert_eq!(torn_tail(&mut BadBlock(without_seal.clone(), LAST_GROUP)), named);

    damage_both_ends(&mut without_seal, LAST_GROUP, SEAL);
    assert_eq!(torn_tail(&mut without_seal), Some((4, Vec::new())));
}

#[test]
fn a_torn_tail_includes_later_files_and_is_reported_once() {
    let mut log = Log::new();
    log.push(0, 0, &[1; 6000]);
    let torn = log.commit.take(0, Vec::with_capacity);
    log.disk.write(0, torn.file_offset, &torn.buf[..BLOCK]);
    let file = log.disk.open(1, 2, WalPosition(2 * BLOCK as u64), WalPosition(0));
    let mut whole = Vec::new();
    let entries = [log.entry(1, 0, b"in flight")];
    let mut layout = Layout::default();
    layout.plan(&entries);
    layout.encode(&entries, 2, file.base, WalPosition(0), &mut whole);
    log.disk.write(1, FILE_HEADER_LEN, &whole);
    assert_eq!(torn_tail(&mut log.disk), Some((3, vec![(0, 0), (1, 0)])));

    log.disk.open(2, 3, WalPosition(0), WalPosition(0));
    assert_eq!(torn_tail(&mut log.disk), None);
}
