use bytes::Bytes;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, Offset, PartitionEpoch};
use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::replication::{Answer, Fetch, FetchResult};

use super::*;
use crate::flow::fair_queue::Size;
use crate::testing::{Obstacles, TestStorage};

const LEADER: BrokerId = BrokerId(2);

fn values(storage: &TestStorage, partition: &Partition) -> Vec<String> {
    let (reader, mut values) = (storage.reader(partition.id), Vec::new());
    while (values.len() as Offset) < partition.high_watermark() {
        let read =
            reader.read(values.len() as Offset, partition.high_watermark(), 1 << 20, FirstBatch::Always);
        let read = storage.runtime.block_on(read).unwrap();
        let batches = chronik_client::batches(read.pieces.concat().into());
        let records = batches.flat_map(|batch| batch.unwrap().records().unwrap());
        values.extend(records.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()));
    }
    values
}

fn batch(offset: Offset, epoch: LeaderEpoch, value: &str) -> Bytes {
    BatchBuilder::new().at(offset, epoch).record(0, None, Some(value.as_bytes())).build().into()
}

/// What is not committed has to leave the log that all partitions share.
#[test]
fn a_partition_without_its_replicas_does_not_fill_the_log() {
    let mut storage = TestStorage::new();
    let (stuck, other) = (storage.create_topic("stuck"), storage.create_topic("other"));
    storage.set_commit_limit(stuck, 0);
    let partition = storage.partition(stuck).unwrap();
    let value = "x".repeat(30_000);
    let log_bytes: u64 = 4 * storage.wal_file_bytes()[0];
    let mut written = 0;
    while written < 2 * log_bytes {
        storage.append(&partition, &batch(0, LeaderEpoch(0), &value)).unwrap();
        storage.settle();
        written += value.len() as u64;
    }
    let end = partition.state().log.durable_end();
    assert_eq!((partition.high_watermark(), end), (0, written as Offset / 30_000));
    let partition = storage.partition(other).unwrap();
    storage.append(&partition, &batch(0, LeaderEpoch(0), "a")).unwrap();
    storage.settle();
    assert_eq!(values(&storage, &partition), ["a"]);
    storage.set_commit_limit(stuck, end);
    let partition = storage.partition(stuck).unwrap();
    assert_eq!(values(&storage, &partition).len() as Offset, end, "nothing is lost");
}

#[test]
fn only_the_leader_applies_retention() {
    for (replicas, log_start) in [([BrokerId(1), LEADER], 1), ([LEADER, BrokerId(1)], 0)] {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let partition = storage.partition(id).unwrap();
        storage.append(&partition, &batch(0, LeaderEpoch(0), "of 1970")).unwrap();
        storage.settle();
        storage.move_to(id, &replicas);
        storage.apply_retention();
        storage.settle();
        assert_eq!(partition.log_start(), log_start);
    }
}

/// This broker follows another one from now on.
fn follow(partition: &Partition) -> PartitionImage {
    let image = PartitionImage {
        reassignment: None,
        replicas: vec![BrokerId(1), LEADER],
        isr: vec![LEADER],
        elr: Vec::new(),
        early_acks: Default::default(),
        crashes: Default::default(),
        leader: LEADER,
        leader_epoch: LeaderEpoch(partition.state().log.epoch().0 + 1),
        partition_epoch: PartitionEpoch(9),
        last_leader: None,
        unclean_epoch: None,
        is_loss_accepted: false,
        is_manual: false,
    };
    partition.replication().apply_assignment(&Arc::new(ReplicaQueues::new(BrokerId(1))), &image, 1);
    image
}

#[test]
fn a_replica_that_moves_away_and_back_has_only_its_new_records_after_any_crash() {
    for crash_at in 0..4 {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let step = |storage: &mut TestStorage, number| {
            storage.settle();
            if number == crash_at {
                let durable = storage.delivered();
                storage.crash(Default::default(), durable);
                storage.settle();
            }
            storage.partition(id).unwrap()
        };
        // A deleted segment whose file waits for its delay, and records that are only in the WAL.
        storage.configure(id, |config| config.file_delete_delay_ms = 3_600_000);
        let partition = storage.partition(id).unwrap();
        storage.append(&partition, &batch(0, LeaderEpoch(0), "old")).unwrap();
        storage.settle();
        storage.checkpoint(true).unwrap();
        partition.deleter().delete_before(1).unwrap();
        storage.append(&partition, &batch(0, LeaderEpoch(0), "old")).unwrap();
        storage.settle();
        storage.checkpoint(false).unwrap();

        storage.move_to(id, &[LEADER]);
        step(&mut storage, 0);
        storage.checkpoint(false).unwrap();
        assert_eq!(storage.files(), Vec::<std::path::PathBuf>::new(), "crash at {crash_at}");
        step(&mut storage, 1);
        let epoch = storage.move_to(id, &[LEADER, BrokerId(1)]);
        let partition = step(&mut storage, 2);
        let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
        let found = FetchResult::Records {
            batches: batch(0, epoch, "new"),
            high_watermark: 1,
            log_start: 0,
            held_from: None,
        };
        partition.follower().fetch_answered(Answer { to, found }).unwrap();
        let partition = step(&mut storage, 3);
        storage.move_to(id, &[BrokerId(1)]);
        assert_eq!(values(&storage, &partition), ["new"], "crash at {crash_at}");
    }
}

/// Otherwise, two brokers could wait for each other.
#[test]
fn records_for_other_brokers_do_not_wait_behind_producers() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let partition = storage.partition(id).unwrap();
    let epoch = follow(&partition).leader_epoch;
    partition.disk.flow.queue.force(u64::MAX / 2, u64::MAX / 2);
    assert!(
        partition
            .appender()
            .try_reserve(&partition.settings().profile, Size { records: 1, bytes: 1 })
            .is_none(),
        "producers have to wait"
    );
    let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
    let found = FetchResult::Records {
        batches: batch(0, epoch, "a"),
        high_watermark: 9,
        log_start: 0,
        held_from: None,
    };
    let held = partition.disk.flow.queue.held();
    assert_eq!(partition.follower().fetch_answered(Answer { to, found }), Ok(Appended::Records));
    assert_eq!(partition.disk.flow.queue.held(), held, "they take none of the producers' room");
    storage.settle();
    assert_eq!(
        partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).map(|next| next.flushed),
        Some(1)
    );
    storage.settle();
    assert_eq!(partition.disk.flow.queue.held(), held, "and release none");
}

#[test]
fn a_replica_is_behind_until_it_has_all_that_is_committed() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let partition = storage.partition(id).unwrap();
    let epoch = follow(&partition).leader_epoch;
    for (offset, taken) in [(0, Appended::Records), (1, Appended::Records), (2, Appended::NothingToWaitFor)] {
        assert_eq!(partition.follower().is_behind(), Some((LEADER, false)));
        let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
        let batches = batch(offset, epoch, "a");
        let found = FetchResult::Records { batches, high_watermark: 3, log_start: 0, held_from: None };
        assert_eq!(partition.follower().fetch_answered(Answer { to, found }), Ok(taken));
        storage.settle();
    }
    assert_eq!(
        (partition.follower().is_behind(), partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp)),
        (None, None)
    );
    assert_eq!(
        partition.follower().next_fetch(LEADER, FetchedBy::Following).map(|next| next.flushed),
        Some(3)
    );
}

#[test]
fn the_producers_of_copied_history_can_be_forgotten() {
    use chronik_base_clock::now_ms;
    use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
    use chronik_logic_data::log::RETRY_WINDOW_MS;

    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let partition = storage.partition(id).unwrap();
    let epoch = follow(&partition).leader_epoch;
    for (offset, by, timestamp) in
        [(0, FetchedBy::CatchingUp, 0), (1, FetchedBy::CatchingUp, now_ms()), (2, FetchedBy::Following, 0)]
    {
        let to = partition.follower().next_fetch(LEADER, by).unwrap();
        let batch = BatchBuilder::new().at(offset, epoch).producer(ProducerId(offset), ProducerEpoch(0), 0);
        let batches = batch.record(timestamp, None, None).build().into();
        let found = FetchResult::Records { batches, high_watermark: 2, log_start: 0, held_from: None };
        partition.follower().fetch_answered(Answer { to, found }).unwrap();
        storage.settle();
    }

    let producers = partition.producer_states();
    assert_eq!(producers.expire(&now_ms().into(), 2 * RETRY_WINDOW_MS), 0);
    assert_eq!(producers.expire(&now_ms().into(), RETRY_WINDOW_MS), 1);
    assert!(producers.active().iter().all(|producer| producer.id != ProducerId(0)));
}

#[test]
fn a_damaged_replica_is_replaced_by_its_leaders_records() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.add_replica(id);
    let partition = storage.partition(id).unwrap();
    for value in ["a", "b", "c"] {
        storage.append(&partition, &batch(0, LeaderEpoch(0), value)).unwrap();
        storage.settle();
    }
    storage.checkpoint(true).unwrap();
    drop(partition);
    storage.damage_segment();
    storage.restart();
    let partition = storage.partition(id).unwrap();
    assert!(!partition.is_open() && !storage.reader(id).is_whole());
    assert_eq!(storage.damaged(), [id]);
    let epoch = follow(&partition).leader_epoch;
    let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
    assert_eq!((to.from, to.flushed), (0, -1));
    let found = |batches| FetchResult::Records { batches, high_watermark: 1, log_start: 0, held_from: None };
    let answer = Answer { to, found: found(batch(0, epoch, "whole")) };
    assert_eq!(partition.follower().fetch_answered(answer), Ok(Appended::Mismatch));
    storage.settle();
    storage.checkpoint(false).unwrap();
    assert!(partition.is_open() && storage.reader(id).is_whole());
    assert_eq!(storage.damaged(), []);
    let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
    let answer = Answer { to, found: found(batch(0, epoch, "whole")) };
    assert_eq!(partition.follower().fetch_answered(answer), Ok(Appended::NothingToWaitFor));
    storage.settle();
    drop(partition);
    for _ in 0..2 {
        let partition = storage.partition(id).unwrap();
        assert_eq!(values(&storage, &partition), ["whole"]);
        drop(partition);
        storage.restart();
    }
}

/// An incomplete replica with a to d in a segment, where b is damaged, and e in the WAL. Another one was elected uncleanly.
fn damaged_after_unclean_election() -> (TestStorage, Arc<Partition>, PartitionImage) {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.set_commit_limit(id, 5);
    let partition = storage.partition(id).unwrap();
    for value in ["a", "b", "c", "d", "e"] {
        storage.append(&partition, &batch(0, LeaderEpoch(0), value)).unwrap();
        storage.settle();
        if value == "d" {
            storage.checkpoint(true).unwrap();
        }
    }
    partition.state().log.evict(usize::MAX);
    overwrite(
        storage.files().iter().find(|path| path.extension().is_some_and(|e| e == "log")).unwrap(),
        1,
        30,
        9,
    );
    partition.withdrawing().fence_and_resynchronize("damaged".to_string());
    let image = follow(&partition);
    (storage, partition, PartitionImage { unclean_epoch: Some(image.leader_epoch), ..image })
}

#[test]
fn a_damaged_replica_sets_aside_the_intact_records_that_an_unclean_leader_lacks() {
    let (mut storage, partition, mut image) = damaged_after_unclean_election();
    let queues = Arc::new(ReplicaQueues::new(BrokerId(1)));
    let empty =
        FetchResult::Records { batches: Bytes::new(), high_watermark: 0, log_start: 0, held_from: None };
    partition.replication().apply_assignment(&queues, &image, 1);
    for found in [FetchResult::restart_at(0), empty] {
        let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
        partition.follower().fetch_answered(Answer { to, found }).unwrap();
        storage.settle();
        storage.checkpoint(false).unwrap();
    }

    image.isr.push(BrokerId(1));
    partition.replication().apply_assignment(&queues, &image, 1);
    storage.compare_kept();
    assert_eq!(storage.set_aside_values().concat(), "acde");
}

#[test]
fn a_replica_with_unreadable_records_in_the_wal_is_resynchronized_before_that_is_full() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let partition = storage.partition(id).unwrap();
    storage.append(&partition, &batch(0, LeaderEpoch(0), "needle")).unwrap();
    storage.settle();
    partition.state().log.evict(usize::MAX);
    let path = partition.disk.data_dir.join("../wal/00000.wal");
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(6).position(|it| it == b"needle").unwrap();
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
    let queues = Arc::new(ReplicaQueues::new(BrokerId(1)));
    partition.replication().apply_assignment(&queues, &follow(&partition), 1);
    for is_incomplete in [false, true] {
        assert!(storage.checkpoint(true).unwrap_err().to_string().contains("write-ahead log cannot be read"));
        assert_eq!(partition.state().log.is_incomplete(), is_incomplete);
    }
}

#[test]
fn a_replica_that_has_missed_the_comparison_sets_aside_what_it_cuts() {
    // The cut is above the replica's high watermark, or below it.
    for high_watermark in [1, 3] {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        storage.set_commit_limit(id, high_watermark);
        let partition = storage.partition(id).unwrap();
        for value in ["a", "b", "c"] {
            storage.append(&partition, &batch(0, LeaderEpoch(0), value)).unwrap();
        }
        storage.settle();
        let own = partition.state().log.epoch();
        let mut image = follow(&partition);
        image.crashes.note_uncompared([BrokerId(1)], 1);
        partition.replication().apply_assignment(&Arc::new(ReplicaQueues::new(BrokerId(1))), &image, 1);

        while partition.state().log.log_end() > 1 {
            let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
            let found = FetchResult::Diverges { epoch: own, end: 1 };
            partition.follower().fetch_answered(Answer { to, found }).unwrap();
            storage.runtime.block_on(set_aside_pending(&partition));
            storage.settle();
            storage.checkpoint(false).unwrap();
        }
        assert_eq!(values(&storage, &partition), ["a"]);
        assert_eq!(storage.set_aside_values(), ["b", "c"]);
    }
}

#[test]
fn a_file_that_was_set_aside_is_not_replaced() {
    let (storage, partition, _) = damaged_after_unclean_election();
    (0..2).for_each(|_| _ = storage.runtime.block_on(set_aside::save_from(&partition, 0, "same")).unwrap());
    assert_eq!(storage.set_aside_values().concat(), "acdeacde");
}

#[test]
fn a_damaged_replica_that_moves_away_is_kept_until_its_intact_records_are_saved() {
    let (mut storage, partition, image) = damaged_after_unclean_election();
    let image = PartitionImage { replicas: vec![LEADER], ..image };
    for (is_full, log_end, saved) in [(true, 5, ""), (false, 0, "acde")] {
        partition.disk.fill(is_full);
        partition.disk.space.check_now();
        partition.removal().moved_away(&Arc::new(ReplicaQueues::new(BrokerId(1))), &image);
        storage.runtime.block_on(set_aside_pending(&partition));
        storage.settle();
        storage.checkpoint(false).unwrap();
        assert_eq!(partition.state().log.log_end(), log_end);
        assert_eq!(storage.set_aside_values().concat(), saved);
    }
}

#[test]
fn a_replica_that_has_missed_the_comparison_and_moves_away_saves_what_follows_the_elected_log() {
    for (elected_end, saved) in [(3, "de"), (5, "")] {
        let (mut storage, partition, image) = damaged_after_unclean_election();
        let mut image = PartitionImage { replicas: vec![LEADER], unclean_epoch: None, ..image };
        image.crashes.note_uncompared([BrokerId(1)], elected_end);
        partition.removal().moved_away(&Arc::new(ReplicaQueues::new(BrokerId(1))), &image);
        storage.runtime.block_on(set_aside_pending(&partition));
        storage.settle();
        storage.checkpoint(false).unwrap();
        assert_eq!(
            (partition.state().log.log_end(), storage.set_aside_values().concat()),
            (0, saved.to_owned())
        );
    }
}

/// The records that it lacks may be in the middle of a segment, or fill whole ones, whose names are used again.
#[test]
fn a_follower_replaces_what_its_leader_does_not_have() {
    for segment_bytes in [1 << 30, 1] {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        storage.configure(id, |config| config.segment_bytes = segment_bytes);
        storage.set_commit_limit(id, 0);
        let partition = storage.partition(id).unwrap();
        for value in ["a", "b", "c", "d", "e"] {
            storage.append(&partition, &batch(0, LeaderEpoch(0), value)).unwrap();
            storage.settle();
            storage.checkpoint(true).unwrap();
        }
        let own = partition.state().log.epoch();
        let image = follow(&partition);
        let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
        assert_eq!((to.from, to.flushed, to.last_epoch), (5, 5, Some(own)));
        let found = FetchResult::Diverges { epoch: own, end: 2 };
        assert_eq!(partition.follower().fetch_answered(Answer { to, found }), Ok(Appended::Mismatch));
        storage.settle();
        assert_eq!(
            partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp),
            None,
            "no checkpoint says so yet"
        );
        storage.checkpoint(false).unwrap();

        let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
        assert_eq!(to.from, 2);
        let batches = batch(2, image.leader_epoch, "new");
        let found = FetchResult::Records { batches, high_watermark: 3, log_start: 0, held_from: None };
        assert_eq!(
            partition.follower().fetch_answered(Answer { to, found }),
            Ok(Appended::NothingToWaitFor),
            "it has caught up"
        );
        storage.settle();
        assert_eq!(values(&storage, &partition), ["a", "b", "new"]);
        storage.checkpoint(true).unwrap();
        drop(partition);
        storage.restart();
        let partition = storage.partition(id).unwrap();
        assert_eq!(values(&storage, &partition), ["a", "b", "new"], "segments of {segment_bytes} bytes");
    }
}

/// A follower with ten committed records and one more in a segment, which its leader tells to cut the last one.
fn cut_after(damage: impl FnOnce(&std::path::Path)) -> (TestStorage, Arc<Partition>) {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.set_commit_limit(id, 10);
    let partition = storage.partition(id).unwrap();
    for _ in 0..11 {
        storage.append(&partition, &batch(0, LeaderEpoch(0), "a")).unwrap();
    }
    storage.settle();
    storage.checkpoint(true).unwrap();
    damage(storage.files().iter().find(|path| path.extension().is_some_and(|e| e == "log")).unwrap());
    let own = partition.state().log.epoch();
    follow(&partition);
    let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
    partition
        .follower()
        .fetch_answered(Answer { to, found: FetchResult::Diverges { epoch: own, end: 10 } })
        .unwrap();
    storage.settle();
    storage.checkpoint(true).expect("other partitions get their checkpoint");
    (storage, partition)
}

fn overwrite(path: &std::path::Path, batch_number: usize, at: usize, byte: u8) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[batch_number * batch(0, LeaderEpoch(0), "a").len() + at] = byte;
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn a_cut_that_cannot_be_verified_has_the_replica_resynchronized() {
    let damages: [fn(&std::path::Path); 4] = [
        |path| overwrite(path, 3, 16, 0),
        // The offset of a batch, which its checksum does not cover.
        |path| overwrite(path, 8, 7, 9),
        |path| std::fs::write(path, [0; 10]).unwrap(),
        |path| std::fs::remove_file(path).unwrap(),
    ];
    for damage in damages {
        let (mut storage, partition) = cut_after(damage);
        assert_eq!((storage.damaged(), partition.is_open()), (vec![partition.id], false));
        assert_eq!(
            partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp),
            None,
            "the leader may still count its reports"
        );
        assert!(partition.withdrawing().withdrawal().is_some());
        follow(&partition);
        assert_eq!(partition.withdrawing().withdrawal(), None);
        let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
        partition.follower().fetch_answered(Answer { to, found: FetchResult::restart_at(0) }).unwrap();
        storage.settle();
        storage.checkpoint(false).unwrap();
        assert!(partition.is_open() && storage.damaged().is_empty());
        assert!(storage.files().iter().all(|path| path.parent().unwrap().ends_with("0.kept-1")));
    }
}

#[test]
fn damage_in_the_part_that_is_cut_does_not_matter() {
    let (storage, partition) = cut_after(|path| overwrite(path, 10, 16, 0));
    assert_eq!(values(&storage, &partition).len(), 10);
    assert_eq!(
        partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).map(|next| next.from),
        Some(10)
    );
}

#[test]
fn a_partition_that_cannot_write_segments_does_not_hold_up_others() {
    let mut storage = TestStorage::new();
    let [broken, other] =
        ["broken", "other"].map(|name| storage.create_topic(name)).map(|id| storage.partition(id).unwrap());
    let _obstacle = Obstacles::at(vec![broken.on_disk().segments.dir().join(format!("{:020}.log", 0))]);
    for partition in [&broken, &other] {
        storage.append(partition, &batch(0, LeaderEpoch(0), "a")).unwrap();
        storage.settle();
    }
    assert!(storage.checkpoint(true).unwrap_err().to_string().starts_with("broken-0: "));
    assert_eq!(other.wal_only_bytes(), 0);
}

/// It stayed queued behind the other one, so that two threads copied it after its next truncation.
#[test]
fn a_log_that_is_truncated_twice_beside_a_stuck_one_is_written_once() {
    let mut storage = TestStorage::new();
    let [stuck, other] =
        ["stuck", "other"].map(|name| storage.create_topic(name)).map(|id| storage.partition(id).unwrap());
    let _obstacle = Obstacles::at(vec![stuck.on_disk().segments.dir().join(format!("{:020}.log", 0))]);
    let cut_off_one_of_two = |storage: &mut TestStorage, partition: &Arc<Partition>| {
        let epoch = follow(partition).leader_epoch;
        let to = partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap();
        let batches = [batch(to.from, epoch, "k"), batch(to.from + 1, epoch, "x")].concat().into();
        let found = FetchResult::Records { batches, high_watermark: 0, log_start: 0, held_from: None };
        partition.follower().fetch_answered(Answer { to, found }).unwrap();
        storage.settle();
        follow(partition);
        let (end, to) =
            (to.from + 1, partition.follower().next_fetch(LEADER, FetchedBy::CatchingUp).unwrap());
        partition
            .follower()
            .fetch_answered(Answer { to, found: FetchResult::Diverges { epoch, end } })
            .unwrap();
        storage.settle();
    };
    cut_off_one_of_two(&mut storage, &stuck);
    for kept in 1..=3 {
        cut_off_one_of_two(&mut storage, &other);
        storage.checkpoint(false).unwrap_err();
        assert_eq!(other.size_bytes(), kept * batch(0, LeaderEpoch(0), "k").len() as u64);
    }
}

#[test]
fn compaction_keeps_a_tombstone_for_a_replica_that_is_away_but_not_for_ever() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.configure(id, |config| {
        (config.cleanup.compact, config.segment_ms) = (true, 10);
        (config.compaction.delete_retention_ms, config.compaction.min_dirty_ratio) = (10, 0);
    });
    storage.set_commit_limit(id, Offset::MAX);
    let partition = storage.partition(id).unwrap();
    let mut exact_from = |value: Option<&[u8]>, key: &[u8], pass_ms| {
        let batch = BatchBuilder::new().record(storage.now_ms(), Some(key), value).build();
        storage.append(&partition, &batch.into()).unwrap();
        storage.settle();
        storage.checkpoint(true).unwrap();
        storage.pass_time(pass_ms);
        storage.prepare_compaction();
        storage.compact();
        partition.state().log.removals().exact_from
    };
    assert_eq!([exact_from(None, b"gone", 100), exact_from(Some(b"v"), b"k", 100)], [0, 0]);
    assert_eq!(exact_from(Some(b"v"), b"k", 86_400_000), 1);
    let removals = partition.state().log.removals();
    storage.restart();
    assert_eq!(storage.partition(id).unwrap().state().log.removals(), removals);
}

#[test]
fn a_leader_that_lacks_committed_records_takes_none_until_the_controller_has_decided() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    let partition = storage.partition(id).unwrap();
    let append = |storage: &mut TestStorage| {
        let is_taken = storage.append(&partition, &batch(0, LeaderEpoch(0), "a")).is_ok();
        storage.settle();
        (is_taken, partition.high_watermark())
    };
    assert_eq!(append(&mut storage), (true, 1));
    let last_epoch = partition.state().log.last_epoch();
    let leader_epoch = storage.move_to(id, &[BrokerId(1), LEADER]);
    let ahead =
        Fetch { leader_epoch, from: 5, last_epoch, flushed: 5, high_watermark: 5, ..Fetch::default() };
    assert_eq!(partition.leader().fetched((LEADER, BrokerEpoch(7)), &ahead, 0), None);
    assert_eq!(append(&mut storage), (false, 1));

    // It is elected again before its request has reached the controller.
    let leader_epoch = storage.move_to(id, &[BrokerId(1), LEADER]);
    assert_eq!(append(&mut storage), (false, 1));
    let withdrawal = partition.withdrawing().withdrawal().unwrap();
    assert_eq!(
        (withdrawal.leader_epoch, withdrawal.successor),
        (leader_epoch, Some((LEADER, BrokerEpoch(7))))
    );

    // The successor is gone, and the controller leaves the partition to this broker.
    storage.move_to(id, &[BrokerId(1), LEADER]);
    partition.withdrawing().withdrawn(&withdrawal);
    assert_eq!((append(&mut storage), partition.withdrawing().withdrawal()), ((true, 2), None));
}
