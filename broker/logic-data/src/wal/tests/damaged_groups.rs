//! What recovery can still read of a damaged group.

use super::*;
use crate::store::damaged_group::divide;

/// A disk with one block of its first file that cannot be read.
pub(super) struct BadBlock(pub Disk, pub u64);

impl Media for BadBlock {
    fn files(&mut self) -> Vec<(u32, u64)> {
        self.0.files()
    }
    fn header_backups(&mut self) -> HeaderBackups {
        self.0.header_backups()
    }
    fn read(&mut self, slot: u32, at: u64, buf: &mut [u8]) -> Result<(), Unreadable> {
        let is_bad = slot == 0 && (at..at + buf.len() as u64).contains(&self.1);
        if is_bad { Err(Unreadable) } else { self.0.read(slot, at, buf) }
    }
}

/// A group of four blocks with a batch of 1,500 bytes for each of ten partitions, and a group that records it as durable.
fn write_group(mut log: Log, filling: u8) -> Disk {
    for partition in 0..10 {
        log.push(partition, 0, &[filling; 1430]);
    }
    log.drain();
    log.push(0, 0, b"later");
    log.drain();
    log.disk
}

/// The partitions that have lost their batch in the only hole, which must have a directory.
fn lost_partitions(media: &mut dyn Media, checkpoint: u64) -> Vec<i32> {
    let mut lost = Vec::new();
    let recovered =
        recover(media, WAL, Some(WalPosition(checkpoint).into()), PlantedBugs::default(), &mut |event| {
            if let Event::Hole(hole, remains) = event {
                let parts = divide(hole.named.as_ref().unwrap(), remains);
                lost.extend(parts.iter().filter(|part| !part.is_intact).map(|part| part.item.tp.partition));
            }
        });
    assert_eq!(recovered.unwrap().holes.len(), 1);
    lost
}

#[test]
fn an_unreadable_block_costs_only_the_batches_in_it() {
    let disk = write_group(Log::new(), 0);
    for (block, lost) in (0..).zip([0..3, 2..6, 5..8, 7..10]) {
        let mut media = BadBlock(disk.clone(), FILE_HEADER_LEN + block * BLOCK as u64);
        assert_eq!(lost_partitions(&mut media, 0), lost.collect::<Vec<_>>(), "block {block}");
    }
}

/// The earlier batches have the same places, offsets and epochs.
#[test]
fn the_first_block_of_an_earlier_group_gives_no_batch() {
    let mut earlier = Log::new();
    let file = earlier.disk.open(0, 9, WalPosition(1 << 20), WalPosition(0));
    earlier.commit = GroupCommit::new(file, &[profile(PolicyKind::Pipelined)], 1, 0);
    let earlier = write_group(earlier, 1);

    let mut disk = write_group(Log::new(), 2);
    disk.write(0, FILE_HEADER_LEN, &earlier.0[&0][2 * BLOCK..3 * BLOCK]);
    assert_eq!(lost_partitions(&mut disk, 0), [0, 1, 2]);
}

/// Records that a start has found in a damaged group are still needed at the next one.
#[test]
fn a_checkpoint_within_a_group_without_a_header_begins_with_that_group() {
    let mut disk = write_group(Log::new(), 1);
    disk.write(0, FILE_HEADER_LEN, b"rot");
    for checkpoint in [0, 700, BLOCK as u64, 2 * BLOCK as u64 + 1] {
        assert!(lost_partitions(&mut disk, checkpoint).is_empty(), "from {checkpoint}");
    }
}
