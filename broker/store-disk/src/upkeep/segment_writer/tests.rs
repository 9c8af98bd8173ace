use chronik_base_protocol::ids::TopicIdPartition;
use chronik_client::{BatchBuilder, NewRecord, Producer};
use chronik_logic_data::log::FirstBatch;

use super::turn::WRITE_RETRY_PERIOD;
use super::*;
use crate::partition::Acknowledge;
use crate::testing::{Debris, TestStorage};

fn produce(storage: &mut TestStorage, id: TopicIdPartition) {
    let mut batch = BatchBuilder::new();
    batch.push(NewRecord { timestamp: 0, key: None, value: Some(&[7; 50_000]), headers: &[] });
    storage.append(&storage.partition(id).unwrap(), &batch.build()).unwrap();
    storage.settle();
}

/// Puts a file in the place of the topic's directory, so that nothing can be created below it.
fn make_unwritable(storage: &TestStorage, id: TopicIdPartition) {
    let dir = storage.partition(id).unwrap().on_disk_for_test().segments.dir().to_path_buf();
    let topic_dir = dir.parent().unwrap();
    std::fs::create_dir_all(topic_dir.parent().unwrap()).unwrap();
    std::fs::write(topic_dir, "").unwrap();
}

#[test]
fn a_partition_that_cannot_write_its_directory_frees_the_wal_and_keeps_its_records() {
    let mut storage = TestStorage::new();
    let [broken, other] = ["broken", "other"].map(|name| storage.create_topic(name));
    make_unwritable(&storage, broken);
    produce(&mut storage, broken);
    while !storage.is_nearly_full() {
        produce(&mut storage, other);
    }
    storage.partition(broken).unwrap().on_disk_for_test().failing_since =
        Instant::now().checked_sub(WRITE_RETRY_PERIOD);
    storage.checkpoint(true).unwrap_err();
    // Several times the size of the log.
    for _ in 0..30 {
        storage.checkpoint(true).unwrap();
        produce(&mut storage, broken);
        produce(&mut storage, other);
    }
    let durable = storage.delivered();
    storage.crash(Debris::default(), durable);
    for offset in 0..=30 {
        let read =
            storage.runtime.block_on(storage.reader(broken).read(offset, offset + 1, 1, FirstBatch::Always));
        assert!(read.unwrap().len() > 50_000, "{offset}");
    }
    // The directory that cannot be removed does not prevent a start.
    let [_, fallback] = storage.partition(broken).unwrap().on_disk_for_test().segments.dirs();
    assert!(fallback.is_dir());
    storage.delete_topic("broken");
    storage.restart();
    assert!(!fallback.exists());
}

#[test]
fn a_long_pass_gives_way_to_a_truncation() {
    let mut storage = TestStorage::new();
    let ids = ["a", "b", "c"].map(|name| storage.create_topic(name));
    ids.into_iter().for_each(|id| produce(&mut storage, id));
    let (partitions, end) = (ids.map(|id| storage.partition(id).unwrap()), storage.delivered());
    let unwritten = || partitions.iter().filter(|partition| partition.wal_only_bytes() > 0).count();
    storage.writer().truncating = true;
    assert_eq!((storage.writer().write_partitions(&partitions, end, 0).unwrap(), unwritten()), (false, 3));
    storage.writer().truncating = false;
    assert_eq!((storage.writer().write_partitions(&partitions, end, 0).unwrap(), unwritten()), (true, 0));
}

#[test]
fn expired_producers_leave_the_checkpoint() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let append = |storage: &mut TestStorage, producer| {
        let mut batch = BatchBuilder::new().producer(Producer { id: producer, epoch: 0 }, 0);
        // By this timestamp, every producer would have expired.
        batch.push(NewRecord { timestamp: 0, key: None, value: None, headers: &[] });
        let is_new = storage.append(&storage.partition(id).unwrap(), &batch.build()).unwrap().1.queued;
        storage.settle();
        is_new
    };
    (0..100).for_each(|producer| assert!(append(&mut storage, producer)));
    storage.pass_time(10_000);
    append(&mut storage, 100);
    storage.checkpoint(true).unwrap();
    let partition = storage.partition(id).unwrap();
    assert_eq!(partition.producer_states().expire(&partition.disk.now(), 5_000), 100);
    assert!(partition.disk.work.lock().checkpoint_soon);
    drop(partition);
    storage.checkpoint(false).unwrap();
    storage.restart();
    assert_eq!(storage.partition(id).unwrap().producer_states().segment_producers_and_end().0.len(), 1);
    assert!(!append(&mut storage, 100), "a retry is still recognized");
}

#[test]
fn producers_are_refused_as_soon_as_a_segment_finds_no_space() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    produce(&mut storage, id);
    let partition = storage.partition(id).unwrap();
    let dir = partition.on_disk_for_test().segments.dir().to_path_buf();
    std::fs::create_dir_all(&dir).unwrap();
    std::os::unix::fs::symlink("/dev/full", dir.join(format!("{:020}.log", 0))).unwrap();
    partition.disk.space.check_now();
    partition.disk.fill(true);
    assert!(is_disk_full(&storage.checkpoint(true).unwrap_err()));
    assert!(partition.disk.space.refuses_produce().is_some());
}

#[test]
fn coordinators_leave_room_for_deletions_on_a_disk_without_a_free_byte() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let partition = storage.partition(id).unwrap();
    partition.disk.fill(true);
    partition.disk.space.check_now();
    let mut batch = BatchBuilder::new();
    batch.push(NewRecord { timestamp: 0, key: Some(b"k"), value: Some(&[7; 10_000]), headers: &[] });
    let batch = batch.build();
    while let Ok(committed) = partition.appender().append_own(batch.clone(), 0) {
        assert!(!storage.wait(committed), "the log is full");
    }
    assert!(!storage.wait(partition.deleter().delete_before(1).unwrap().unwrap()), "the log is full");
    partition.disk.fill(false);
    partition.disk.space.check_now();
    storage.wait(partition.appender().append_own(batch, 0).unwrap());
}

#[test]
fn partitions_that_are_not_compacted_are_not_looked_at_every_second() {
    let mut storage = TestStorage::new();
    let [first, second, _] = ["a", "b", "c"].map(|name| storage.create_topic(name));
    assert_eq!(storage.closing_early(), 0);
    for (id, expected) in [(first, 1), (second, 2)] {
        storage.configure(id, |config| {
            config.cleanup.compact = true;
            config.compaction.max_lag_ms = 100;
        });
        assert_eq!(storage.closing_early(), expected);
    }
    storage.configure(first, |config| config.cleanup.compact = false);
    assert_eq!(storage.closing_early(), 1);
}

/// Retention is checked every five minutes by default, which would be late for a topic whose segments are closed after
/// half a second.
#[test]
fn compaction_does_not_wait_for_a_retention_check() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.configure(id, |config| {
        config.cleanup.compact = true;
        config.segment_ms = 500;
        config.compaction.max_lag_ms = 100;
    });
    let partition = storage.partition(id).unwrap();
    for value in [b"old", b"new"] {
        let mut batch = BatchBuilder::new();
        let timestamp = storage.now_ms();
        batch.push(NewRecord { timestamp, key: Some(b"k"), value: Some(value), headers: &[] });
        match storage.append(&partition, &batch.build()).unwrap().1.acknowledge {
            Acknowledge::When(durable) => _ = storage.wait(durable),
            Acknowledge::Now => panic!("acknowledged before it was durable"),
        }
    }
    let offsets = |storage: &TestStorage| {
        let read =
            storage.runtime.block_on(storage.reader(id).read(0, 2, 1 << 20, FirstBatch::Always)).unwrap();
        let batches = chronik_client::batches(read.pieces.concat().into());
        batches.map(|batch| batch.unwrap().base_offset).collect::<Vec<_>>()
    };
    for expected in [&[0, 1][..], &[1]] {
        storage.prepare_compaction();
        storage.compact();
        assert_eq!(offsets(&storage), expected);
        storage.pass_time(101);
    }
}

/// Regression test: a compacted segment that took new records after a restart was never closed by its age.
#[test]
fn compaction_continues_after_a_restart() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    for end in [2, 4] {
        storage.configure(id, |config| {
            config.cleanup.compact = true;
            config.compaction.max_lag_ms = 100;
        });
        let partition = storage.partition(id).unwrap();
        for _ in 0..2 {
            let mut batch = BatchBuilder::new();
            batch.push(NewRecord {
                timestamp: storage.now_ms(),
                key: Some(b"k"),
                value: Some(b"v"),
                headers: &[],
            });
            storage.append(&partition, &batch.build()).unwrap();
            storage.settle();
        }
        for _ in 0..3 {
            storage.pass_time(101);
            storage.prepare_compaction();
            storage.compact();
        }
        assert_eq!(partition.compaction().cleaned_to(), end);

        drop(partition);
        storage.checkpoint(true).unwrap();
        storage.restart();
    }
}

#[test]
fn a_deleted_topic_leaves_no_directory() {
    let mut storage = TestStorage::new();
    let ids = storage.create_partitions("t", 2);
    produce_single_records(&mut storage, &ids, 1);
    storage.checkpoint(true).unwrap();
    let partitions: Vec<_> = ids.iter().map(|id| storage.partition(*id).unwrap()).collect();
    let topics = partitions[0].disk.data_dir.join("topics");
    assert_eq!(topics.read_dir().unwrap().count(), 1);

    storage.delete_topic("t");
    remove_deleted(&partitions);
    assert_eq!(topics.read_dir().unwrap().count(), 0);
}

/// Writes a single record to each partition in turn, each in a group of its own.
fn produce_single_records(storage: &mut TestStorage, ids: &[TopicIdPartition], rounds: u8) {
    for round in 0..rounds {
        for id in ids {
            let mut batch = BatchBuilder::new();
            batch.push(NewRecord { timestamp: 0, key: None, value: Some(&[round; 300]), headers: &[] });
            storage.append(&storage.partition(*id).unwrap(), &batch.build()).unwrap();
            storage.settle();
        }
    }
}

fn assert_has_single_records(storage: &TestStorage, ids: &[TopicIdPartition], rounds: u8) {
    for id in ids {
        let reader = storage.reader(*id);
        let read =
            storage.runtime.block_on(reader.read(0, rounds.into(), 1 << 20, FirstBatch::Always)).unwrap();
        let records = chronik_client::batches(read.pieces.concat().into())
            .flat_map(|batch| batch.unwrap().records().unwrap());
        assert!(records.map(|record| record.value.unwrap()[0]).eq(0..rounds), "{id}");
    }
}

fn read_back_bytes(storage: &mut TestStorage) -> u64 {
    storage.writer().disk.metrics.saturation.read_back_bytes.get()
}

/// The bytes that this thread has read from files, and in how many calls.
fn reads_of_this_thread() -> (u64, u64) {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let count =
        |name| counts.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap();
    (count("rchar:"), count("syscr:"))
}

#[test]
fn evicted_records_are_read_back_once_and_together() {
    let mut storage = TestStorage::with_sizes(1 << 20, 1 << 20);
    let ids = storage.create_partitions("t", 3);
    produce_single_records(&mut storage, &ids, 50);
    ids.iter().for_each(|id| storage.evict(*id));

    let (bytes_before, calls_before) = reads_of_this_thread();
    storage.checkpoint(true).unwrap();
    let (bytes, calls) = reads_of_this_thread();
    assert!(calls - calls_before < 20, "{} reads for 150 runs", calls - calls_before);
    // The first look at the counters is a read of this thread, too.
    let counters_bytes_max = 1_000;
    assert!(bytes - bytes_before <= storage.delivered().0 + counters_bytes_max);
    assert!((150 * 300..=storage.delivered().0).contains(&read_back_bytes(&mut storage)));

    storage.restart();
    assert_has_single_records(&storage, &ids, 50);
}

#[test]
fn replay_keeps_the_newest_records_in_memory() {
    for (cache_bytes, fits) in [(128 << 10, true), (16 << 10, false)] {
        let mut storage = TestStorage::with_sizes(1 << 20, cache_bytes);
        let ids = storage.create_partitions("t", 3);
        produce_single_records(&mut storage, &ids, 30);
        let durable = storage.delivered();
        storage.crash(Debris::default(), durable);

        let in_memory = |storage: &TestStorage| -> usize {
            ids.iter()
                .map(|id| storage.partition(*id).unwrap().state_for_test().log.tail().memory_bytes())
                .sum()
        };
        assert!((cache_bytes.min(90 * 300) - 400..=cache_bytes).contains(&in_memory(&storage)));
        storage.checkpoint(true).unwrap();
        assert_eq!(read_back_bytes(&mut storage) == 0, fits);
        assert_has_single_records(&storage, &ids, 30);

        let other = storage.create_topic("other");
        (0..3).for_each(|_| produce(&mut storage, other));
        assert_eq!(in_memory(&storage), 0, "newer records take their place");
    }
}

#[test]
fn files_are_released_during_a_long_pass() {
    let mut storage = TestStorage::new();
    let ids = storage.create_partitions("t", 12);
    let mut produced = ids.iter();
    while !storage.is_nearly_full() {
        produce(&mut storage, *produced.next().unwrap());
    }

    let more = storage.create_partitions("more", 1);
    produce_single_records(&mut storage, &more, 1);

    // In two parts, since the last turn could otherwise overlap with the first ones.
    let end = storage.delivered();
    for part in [ids, more] {
        let partitions: Vec<_> = part.iter().map(|id| storage.partition(*id).unwrap()).collect();
        assert!(storage.writer().write_partitions(&partitions, end, usize::MAX).unwrap());
    }
    assert!(!storage.is_nearly_full());
}

#[test]
fn a_partition_that_cannot_be_written_does_not_brake_the_others() {
    let mut storage = TestStorage::new();
    let [broken, other] = ["broken", "other"].map(|name| storage.create_topic(name));
    make_unwritable(&storage, broken);
    produce(&mut storage, broken);
    (0..4).for_each(|_| produce(&mut storage, other));
    assert_eq!(storage.writer().backlog().len(), 2);

    storage.checkpoint(true).unwrap_err();
    assert_eq!(storage.writer().backlog().len(), 0);
    assert_eq!(storage.writer().planner.load(), 0.0);

    // A further attempt reads its first runs, and not the whole range of the log in which they are.
    for _ in 0..2 {
        produce_single_records(&mut storage, &[broken], 1);
        produce(&mut storage, other);
    }
    storage.evict(broken);
    let before = read_back_bytes(&mut storage);
    storage.checkpoint(true).unwrap_err();
    assert!(read_back_bytes(&mut storage) - before < 52_000);
}

#[test]
fn metrics_show_the_rates_and_limits_of_flow_control() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let disk = storage.partition(id).unwrap().disk.clone();
    let metrics = &disk.metrics.saturation;
    disk.flow.brake.fix_at(None);
    storage.writer().update_brake();
    assert_eq!((metrics.brake_rate.get(), metrics.device_limit.get()), (0, 0));

    // The first batch of any topic is quiet.
    produce(&mut storage, id);
    produce(&mut storage, id);
    disk.flow.brake.fix_at(Some(5e6));
    storage.writer().update_brake();
    assert_eq!(metrics.brake_rate.get(), 5_000_000);
    assert!(metrics.device_limit.get() >= 512 << 10 && metrics.estimated_rate.get() > 0, "{metrics:?}");
}
