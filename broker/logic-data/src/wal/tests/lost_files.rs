//! Files that are missing, too short, or without their header, and what the backups of the headers make of that.

use super::*;
use crate::wal::headers::FileState;

fn back_up_headers(disk: &mut Disk) {
    disk.1 = disk.0.keys().filter_map(|slot| Some((*slot, disk.header(*slot)?))).collect();
}

/// Several files, of which the newest has more than one group.
fn long_log() -> Log {
    let mut log = Log::new();
    for n in 0..12 {
        log.push(0, n, &[n as u8; 30_000]);
        log.drain();
    }
    back_up_headers(&mut log.disk);
    log
}

fn damaged_files(r: &Recovered) -> Vec<(u32, FileState)> {
    r.damaged_files().map(|file| (file.slot, file.state)).collect()
}

fn recovered_from(disk: &mut Disk, checkpoint: Option<WalPosition>) -> Recovered {
    recover(disk, WAL, checkpoint.map(Into::into), PlantedBugs::default(), &mut |_| {}).unwrap()
}

#[test]
fn a_file_without_its_header_is_read_with_the_backup() {
    let mut log = long_log();
    let (whole, all_runs) = recovered(&mut log.disk, PlantedBugs::default());
    let newest = log.commit.file();

    for (slot, filling) in [(0, 0xFF), (1, 0), (newest.slot, 0), (newest.slot, 0xFF)] {
        let mut disk = log.disk.clone();
        disk.write(slot, 0, &[filling; 2 * BLOCK]);
        let (r, runs) = recovered(&mut disk, PlantedBugs::default());
        assert_eq!((&runs, r.end, r.holes.len()), (&all_runs, whole.end, 0), "file {slot}");
        assert_eq!((damaged_files(&r), r.blank), (vec![(slot, FileState::Headerless)], vec![]));

        // The next start finds it again, behind the generation that this one begins.
        disk.1 = r.needed_headers;
        disk.open(newest.slot + 1, newest.generation + 1, r.end, r.end);
        assert_eq!(recovered(&mut disk, PlantedBugs::default()).1, all_runs, "file {slot}");
    }
}

#[test]
fn the_loss_of_the_newest_file_is_a_hole_as_large_as_the_file() {
    let log = long_log();
    let newest = log.commit.file();
    let file_end = WalPosition(newest.base.0 + FileHeader::capacity(FILE_BYTES));
    let within = WalPosition(newest.base.0 + 8 * BLOCK as u64);
    assert!(within < log.commit.next_position());

    let remains = [
        (None, FileState::Missing),
        (Some(Vec::new()), FileState::Shortened),
        (Some(log.disk.0[&newest.slot][..3 * BLOCK].to_vec()), FileState::Shortened),
        (Some(vec![0; FILE_BYTES as usize]), FileState::Headerless),
        // An older file has taken its place.
        (Some(log.disk.0[&0].clone()), FileState::Headerless),
    ];
    for (content, state) in remains {
        for checkpoint in [WalPosition(0), within] {
            let mut disk = log.disk.clone();
            disk.0.remove(&newest.slot);
            disk.0.extend(content.clone().map(|content| (newest.slot, content)));

            let r = recovered_from(&mut disk, Some(checkpoint));
            let lost = |r: &Recovered| (r.holes[0].start, r.holes.last().unwrap().end);
            assert_eq!((lost(&r), r.end), ((checkpoint.max(newest.base), file_end), file_end));
            assert_eq!(damaged_files(&r), [(newest.slot, state)]);
            assert_eq!(r.previous.unwrap().generation, newest.generation);

            // A crash during the start, or before the next checkpoint, does not hide the loss.
            disk.1 = r.needed_headers.clone();
            assert_eq!(lost(&recovered_from(&mut disk, Some(checkpoint))), lost(&r));
            disk.open(newest.slot + 1, newest.generation + 1, r.end, r.end);
            assert_eq!(lost(&recovered_from(&mut disk, Some(checkpoint))), lost(&r));
            assert!(recovered_from(&mut disk, Some(r.end)).holes.is_empty());
        }
    }
}

#[test]
fn a_checkpoint_within_a_group_shows_that_files_without_backups_are_lost() {
    let mut log = long_log();
    let newest = log.commit.file();
    log.disk.0.clear();
    log.disk.1.clear();
    let (within, block_end) = (WalPosition(newest.base.0 + 100), WalPosition(newest.base.0 + BLOCK as u64));

    let r = recovered_from(&mut log.disk, Some(within));
    assert_eq!((r.holes[0].start, r.holes[0].end, r.end), (within, block_end, block_end));

    // Earlier programs began the next file at the checkpoint.
    log.disk.open(newest.slot, newest.generation, within, within);
    assert!(recovered_from(&mut log.disk, Some(within)).end >= within);
}

#[test]
fn a_file_without_a_header_or_a_backup_is_not_read() {
    let mut log = long_log();
    let (_, own_runs) = recovered(&mut log.disk, PlantedBugs::default());

    // Groups do not say which log they belong to.
    let mut other = long_log();
    other.disk.write(0, 0, &[0; 2 * BLOCK]);
    log.disk.0.insert(50, other.disk.0[&0].clone());
    log.disk.1.insert(50, FileHeader { wal: DiskUuid::default(), ..other.disk.1[&0] });

    let (r, runs) = recovered(&mut log.disk, PlantedBugs::default());
    assert_eq!((runs, r.holes.len(), r.blank), (own_runs, 0, vec![50]));
}

#[test]
fn a_log_that_continues_in_a_file_without_a_header_or_a_backup_is_refused() {
    let log = long_log();
    let newest = log.commit.file();
    let earlier_use = HeaderBackups::from([(newest.slot, log.disk.1[&0])]);

    for backups in [HeaderBackups::new(), earlier_use] {
        for (filling, blocks) in [(0, 2), (0xFF, 2), (0, 5), (0xFF, 5)] {
            let mut disk = Disk(log.disk.0.clone(), backups.clone());
            disk.write(newest.slot, 0, &vec![filling; blocks * BLOCK]);
            let result =
                recover(&mut disk, WAL, Some(newest.base.into()), PlantedBugs::default(), &mut |_| {});
            assert!(matches!(result, Err(RecoveryError::Unidentified { slot }) if slot == newest.slot));
        }
    }
}

#[test]
fn a_single_group_in_a_file_without_a_header_or_a_backup_is_not_dropped() {
    let mut log = Log::new();
    log.push(0, 0, b"acknowledged");
    log.drain();
    log.disk.write(0, 0, &[0; 2 * BLOCK]);

    let result =
        recover(&mut log.disk, WAL, Some(WalPosition(0).into()), PlantedBugs::default(), &mut |_| {});
    assert!(matches!(result, Err(RecoveryError::Unidentified { slot: 0 })));
}

/// A start may reuse the newest file, and a crash may then tear its new header.
#[test]
fn a_released_file_without_a_header_or_a_backup_is_blank() {
    let mut log = long_log();
    let (newest, end) = (log.commit.file(), log.commit.next_position());
    log.disk.1.clear();
    log.disk.write(newest.slot, 0, &[0xFF; 2 * BLOCK]);

    for checkpoint in [Some(end), None] {
        let r = recovered_from(&mut log.disk, checkpoint);
        assert_eq!((r.holes.len(), r.blank), (0, vec![newest.slot]));
    }
}

#[test]
fn an_empty_generation_before_a_file_without_its_header_is_no_loss() {
    let mut log = Log::new();
    log.push(0, 0, b"before");
    log.drain();
    let base = log.commit.next_position();
    let file = log.disk.open(1, 3, base, base);
    back_up_headers(&mut log.disk);
    log.disk.1.get_mut(&1).unwrap().previous = Some(PreviousFile { generation: 1, base: WalPosition(0) });

    log.commit = GroupCommit::new(file, &[profile(PolicyKind::Pipelined)], 1, 0);
    log.push(1, 1, b"after");
    log.drain();
    log.disk.write(1, 0, &[0; 2 * BLOCK]);

    let (r, runs) = recovered(&mut log.disk, PlantedBugs::default());
    assert_eq!((r.holes.len(), runs), (0, vec![(0, 0, 0), (1, 0, 0)]));
}

#[test]
fn backups_of_released_files_report_nothing() {
    let mut log = long_log();
    let checkpoint = log.disk.1[&2].base;
    log.disk.0.remove(&0);
    log.disk.write(1, 0, &[0; FILE_BYTES as usize]);

    for checkpoint in [Some(checkpoint), None] {
        let r = recovered_from(&mut log.disk, checkpoint);
        assert_eq!((r.holes.len(), damaged_files(&r), r.end), (0, vec![], log.commit.next_position()));
        assert_eq!((r.blank, r.needed_headers.into_keys().min()), (vec![1], Some(2)));
    }
}

/// An older program writes no backups, and leaves those that it finds.
#[test]
fn a_newer_header_counts_instead_of_its_backup() {
    let mut log = long_log();
    let (newest, end) = (log.commit.file(), log.commit.next_position());
    let file = log.disk.open(0, newest.generation + 1, end, end);
    log.commit = GroupCommit::new(file, &[profile(PolicyKind::Pipelined)], 1, 0);
    log.push(0, 0, b"without a backup");
    log.drain();
    log.disk.0.remove(&newest.slot);

    let r = recovered_from(&mut log.disk, Some(end));
    assert_eq!((r.holes.len(), damaged_files(&r), r.end), (0, vec![], log.commit.next_position()));
    assert_eq!(r.needed_headers, HeaderBackups::from([(0, log.disk.header(0).unwrap())]));
}

/// A start may reuse or remove it, and a crash may interrupt that.
#[test]
fn the_newest_file_needs_no_backup_if_it_is_empty_or_checkpointed() {
    let mut log = long_log();
    let (newest, end) = (log.commit.file(), log.commit.next_position());
    assert!(recovered_from(&mut log.disk, Some(end)).needed_headers.is_empty());

    log.disk.open(newest.slot + 1, newest.generation + 1, end, end);
    back_up_headers(&mut log.disk);
    let needed = recovered_from(&mut log.disk, Some(newest.base)).needed_headers;
    assert_eq!(needed.into_keys().collect::<Vec<_>>(), [newest.slot]);
}
