//! What damage in the write-ahead log costs. A file in which it was found is replaced, since a bad block may stay bad when it is
//! overwritten.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::{TopicIdPartition, WalPosition};
use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_logic_data::flow::profile::{PolicyKind, WalProfile};
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::wal::format::BLOCK;

use crate::directory::durable;
use crate::testing::{Obstacles, TestStorage};
use crate::upkeep::checkpoints;
use crate::wal::{files, header_backups, torn_tails};

const NEEDLE: &[u8] = b"needle";

fn append(storage: &mut TestStorage, id: TopicIdPartition, value: &[u8]) {
    let batch = BatchBuilder::new().record(0, None, Some(value)).build();
    storage.append(&storage.partition(id).unwrap(), &batch.into()).unwrap();
    storage.settle();
}

fn first_wal_file(storage: &TestStorage, id: TopicIdPartition) -> PathBuf {
    storage.partition(id).unwrap().disk.data_dir.join("../wal/00000.wal")
}

/// Writes twice as much as all files hold, and returns the number of records.
fn write_through_all_files(storage: &mut TestStorage, id: TopicIdPartition) -> i64 {
    let capacity = storage.partition(id).unwrap().disk.wal.capacity();
    let records = 2 * capacity / 30_000;
    for _ in 0..records {
        append(storage, id, &[7; 30_000]);
    }
    storage.checkpoint(true).unwrap();
    records as i64
}

/// Writes a batch for each of these partitions and values, all in one group, and then a group that records it as durable.
fn append_in_one_group(storage: &mut TestStorage, batches: &[(TopicIdPartition, &str)]) {
    storage.settle();
    let disk = storage.partition(batches[0].0).unwrap().disk.clone();
    let usual = disk.flow.profiles.definitions();
    let waiting = |profile: &WalProfile| WalProfile {
        policy: PolicyKind::Fixed,
        max_delay_us: 60_000_000,
        ..profile.clone()
    };
    disk.wal.set_profiles(usual.iter().map(waiting).collect());

    for (id, value) in batches {
        let batch = BatchBuilder::new().record(0, None, Some(value.as_bytes())).build();
        storage.append(&storage.partition(*id).unwrap(), &batch.into()).unwrap();
    }
    disk.wal.set_profiles(usual);
    // The first of these entries may still join the group.
    storage.settle();
    storage.settle();
}

fn position_in(path: &Path, bytes: &[u8]) -> Option<u64> {
    std::fs::read(path).unwrap().windows(bytes.len()).position(|window| window == bytes).map(|at| at as u64)
}

#[test]
fn damage_to_one_batch_costs_no_other_batch_of_its_group() {
    let mut storage = TestStorage::new();
    storage.may_be_fenced = true;
    let [damaged, intact] = ["damaged", "intact"].map(|name| storage.create_topic(name));
    let batches =
        [(damaged, "before"), (intact, "one"), (damaged, "needle"), (intact, "two"), (damaged, "after")];
    append_in_one_group(&mut storage, &batches);
    let path = first_wal_file(&storage, intact);
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"N", position_in(&path, NEEDLE).unwrap()).unwrap();

    // The records are read from the damaged group, also with a checkpoint that points into it, and at last from segments.
    for writes_segments in [false, true, true] {
        let durable = storage.delivered();
        storage.crash(Default::default(), durable);
        assert!(storage.partition(damaged).unwrap().status().fenced().unwrap().contains("offsets 1 to 1 "));
        assert_eq!(storage.partition(intact).unwrap().status().fenced(), None);

        storage.evict(intact);
        let read = storage.runtime.block_on(storage.reader(intact).read(0, 2, 1 << 20, FirstBatch::Always));
        assert_eq!(chronik_client::batches(read.unwrap().pieces.concat().into()).flatten().count(), 2);
        storage.checkpoint(writes_segments).unwrap();
    }

    let mut segments = storage.files();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    for value in ["before", "after", "one", "two"] {
        assert!(segments.iter().any(|path| position_in(path, value.as_bytes()).is_some()), "{value}");
    }
}

#[test]
fn a_log_that_ends_before_a_checkpointed_truncation_has_lost_records() {
    let mut storage = TestStorage::new();
    storage.may_be_fenced = true;
    let id = storage.create_topic("t");
    append(&mut storage, id, NEEDLE);

    // The groups up to the truncation read as zeros.
    let truncated_at = WalPosition(storage.delivered().0 + 8 * BLOCK as u64);
    storage.restart_after(|data_dir| {
        let mut checkpoint = checkpoints::read(data_dir).unwrap().unwrap();
        checkpoint.partitions.get_mut(&id).unwrap().truncated_at = truncated_at;
        durable::replace(data_dir, checkpoints::CHECKPOINT_FILE, &checkpoint.encode()).unwrap();
    });
    assert!(storage.partition(id).unwrap().status().fenced().is_some());
    storage.settle();
    assert!(storage.delivered() > truncated_at);
}

#[test]
fn only_a_file_with_damage_is_replaced() {
    for is_damaged in [false, true] {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        append(&mut storage, id, NEEDLE);
        storage.evict(id);
        let path = first_wal_file(&storage, id);
        let file = File::options().write(true).open(&path).unwrap();

        if is_damaged {
            let at = std::fs::read(&path)
                .unwrap()
                .windows(NEEDLE.len())
                .position(|bytes| bytes == NEEDLE)
                .unwrap();
            file.write_all_at(b"N", at as u64).unwrap();
            storage.checkpoint(true).unwrap_err();
            file.write_all_at(b"n", at as u64).unwrap();
        }
        let records = 1 + write_through_all_files(&mut storage, id);
        assert_eq!(file.metadata().unwrap().nlink() == 0, is_damaged);

        // What is written to the new file is not read from the old one.
        for _ in 0..30 {
            append(&mut storage, id, &[8; 30_000]);
            storage.evict(id);
            storage.checkpoint(true).unwrap();
        }
        storage.restart();
        assert_eq!(storage.partition(id).unwrap().high_watermark(), records + 30);
    }
}

#[test]
fn a_file_in_which_recovery_finds_damage_is_replaced() {
    let mut storage = TestStorage::new();
    let (damaged, intact) = (storage.create_topic("damaged"), storage.create_topic("intact"));
    storage.add_replica(damaged);
    append(&mut storage, damaged, NEEDLE);
    append(&mut storage, intact, b"later");
    let path = first_wal_file(&storage, intact);
    let at = std::fs::read(&path).unwrap().windows(NEEDLE.len()).position(|bytes| bytes == NEEDLE).unwrap();
    File::options().write(true).open(&path).unwrap().write_all_at(b"N", at as u64).unwrap();

    let durable = storage.delivered();
    storage.crash(Default::default(), durable);
    assert_eq!(storage.damaged(), [damaged]);
    let file = File::open(first_wal_file(&storage, intact)).unwrap();
    let records = 1 + write_through_all_files(&mut storage, intact);
    assert_eq!(file.metadata().unwrap().nlink(), 0);
    assert_eq!(storage.partition(intact).unwrap().high_watermark(), records);
}

#[test]
fn the_newest_file_is_replayed_without_its_headers_and_then_replaced() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    append(&mut storage, id, NEEDLE);
    let file = File::options().write(true).open(first_wal_file(&storage, id)).unwrap();
    file.write_all_at(&[0; 8192], 0).unwrap();

    for _ in 0..2 {
        let durable = storage.delivered();
        storage.crash(Default::default(), durable);
        assert_eq!((storage.partition(id).unwrap().high_watermark(), storage.damaged().len()), (1, 0));
    }

    let file = File::open(first_wal_file(&storage, id)).unwrap();
    write_through_all_files(&mut storage, id);
    assert_eq!(file.metadata().unwrap().nlink(), 0);
}

#[test]
fn the_loss_of_the_newest_file_fences_the_partitions() {
    let damages: [fn(&Path); 3] = [
        |path| std::fs::remove_file(path).unwrap(),
        |path| File::options().write(true).open(path).unwrap().set_len(8192).unwrap(),
        |path| File::options().write(true).open(path).unwrap().write_all_at(&[0; 100_000], 0).unwrap(),
    ];
    for damage in damages {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        storage.add_replica(id);
        append(&mut storage, id, NEEDLE);
        let durable = storage.delivered();
        damage(&first_wal_file(&storage, id));

        for _ in 0..2 {
            storage.crash(Default::default(), durable);
            assert_eq!(storage.damaged(), [id]);
        }

        // The loss is reported once, and does not concern later topics.
        let later = storage.create_topic("later");
        let records = write_through_all_files(&mut storage, later);
        storage.restart();
        assert_eq!(storage.partition(later).unwrap().high_watermark(), records);
        assert!(!storage.damaged().contains(&later));
    }
}

/// Such a file would have to grow while it is written, which fails on a full disk.
#[test]
fn files_that_are_too_short_for_a_new_setting_are_replaced() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let mut records = write_through_all_files(&mut storage, id);
    append(&mut storage, id, NEEDLE);
    let old_bytes = *storage.wal_file_bytes().iter().max().unwrap();

    storage.set_wal_file_bytes(2 * old_bytes);
    storage.restart();
    let dir = first_wal_file(&storage, id).with_file_name("");
    let backups = header_backups::read(&dir).unwrap();
    let (slot, _) = backups.iter().max_by_key(|(_, header)| header.generation).unwrap();
    let active = std::fs::metadata(files::path_of(&dir, *slot)).unwrap();
    assert!(active.len() == 2 * old_bytes && active.blocks() * 512 >= active.len(), "{active:?}");

    records += 1 + write_through_all_files(&mut storage, id);
    storage.restart();
    assert_eq!((storage.partition(id).unwrap().high_watermark(), storage.damaged().len()), (records, 0));
}

/// A crash may interrupt the reuse or the removal of any file that is not needed.
#[test]
fn a_start_keeps_only_the_backups_of_needed_files() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    write_through_all_files(&mut storage, id);
    let backups = |storage: &TestStorage| header_backups::read(first_wal_file(storage, id).parent().unwrap());
    let before = backups(&storage).unwrap().len();
    assert!(before > 2, "{before}");

    storage.restart();
    let after = backups(&storage).unwrap().len();
    assert!(after <= 2, "the new file, and at most the one with the checkpoint: {after}");
}

#[test]
fn a_damaged_file_that_cannot_be_removed_is_not_reused() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    append(&mut storage, id, &[1; 100_000]);
    storage.checkpoint(true).unwrap();
    storage.partition(id).unwrap().disk.wal.mark_damaged(WalPosition(0));
    append(&mut storage, id, &[2; 100_000]);

    let path = first_wal_file(&storage, id);
    let (file, aside) = (File::open(&path).unwrap(), path.with_extension("aside"));
    std::fs::rename(&path, &aside).unwrap();
    let obstacle = Obstacles::at(vec![path.clone()]);
    storage.checkpoint(true).unwrap();
    drop(obstacle);
    std::fs::rename(&aside, &path).unwrap();

    let before = std::fs::read(&path).unwrap();
    write_through_all_files(&mut storage, id);
    let mut after = vec![0; before.len()];
    file.read_exact_at(&mut after, 0).unwrap();
    assert!(after == before);
    assert_eq!(file.metadata().unwrap().nlink(), 0, "the removal is tried again");
}

/// Appends a record, and starts from a log that ends with its group, which is damaged. Returns the WAL directory.
fn start_with_torn_tail(storage: &mut TestStorage, id: TopicIdPartition, value: &str) -> PathBuf {
    append(storage, id, format!("{value}!").as_bytes());
    let wal_dir = |storage: &TestStorage| first_wal_file(storage, id).with_file_name("");
    let dir = wal_dir(storage);
    storage.partition(id).unwrap().disk.wal.stop();
    for (slot, len) in files::list(&dir).unwrap() {
        let path = files::path_of(&dir, slot);
        let Some(at) = position_in(&path, format!("{value}!").as_bytes()) else { continue };
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(b"?", at + value.len() as u64).unwrap();
        let end = (at + 1).next_multiple_of(BLOCK as u64);
        file.write_all_at(&vec![0; (len - end) as usize], end).unwrap();
    }

    let durable = storage.delivered();
    storage.crash(Default::default(), durable);
    assert_eq!(storage.partition(id).unwrap().status().fenced(), None);
    wal_dir(storage)
}

#[test]
fn a_start_keeps_copies_of_the_newest_torn_tails() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let mut dir = PathBuf::new();
    for round in 0..10 {
        append(&mut storage, id, b"kept");
        storage.checkpoint(true).unwrap();
        dir = start_with_torn_tail(&mut storage, id, &format!("torn {round}"));
    }

    let copies = torn_tails::list(&dir).unwrap();
    assert_eq!((copies.len(), dir.join("torn-tails").read_dir().unwrap().count()), (8, 16));
    for (round, copy) in (2..).zip(copies) {
        let named = format!("{id} offsets {0} to {0}", round + 1);
        assert!(copy.description.contains(&named), "{}", copy.description);
        assert!(position_in(&copy.bytes.unwrap(), format!("torn {round}?").as_bytes()).is_some());
    }
}

#[test]
fn a_copy_of_a_torn_tail_that_cannot_be_written_does_not_prevent_the_start() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    std::fs::write(first_wal_file(&storage, id).with_file_name("torn-tails"), "no directory").unwrap();
    start_with_torn_tail(&mut storage, id, "torn");
    append(&mut storage, id, b"next");
    assert_eq!(storage.partition(id).unwrap().high_watermark(), 1);
}

#[test]
fn reused_files_give_no_torn_tail() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    write_through_all_files(&mut storage, id);
    storage.restart();
    append(&mut storage, id, b"small");
    storage.restart();
    assert!(!first_wal_file(&storage, id).with_file_name("torn-tails").exists());
}
