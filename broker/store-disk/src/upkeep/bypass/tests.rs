use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, TopicIdPartition};
use chronik_base_protocol::record_batch::{BatchSummary, Batches, Crc, patch_base};
use chronik_client::{BatchBuilder, NewRecord, Producer};
use chronik_logic_data::log::FirstBatch;

use super::*;
use crate::partition::Acknowledge;
use crate::testing::{Debris, Obstacles, TestStorage};

const SMALL: usize = 100;
const LARGE: usize = 20_000;
const POWER_LOSS: Debris =
    Debris { behind_segments: true, unknown_files: true, indexes_lost: false, wal_filled_with: Some(0) };

/// One partition with an idempotent producer, and the sizes of the values that it has acknowledged.
struct Fixture {
    storage: TestStorage,
    id: TopicIdPartition,
    sizes: Vec<usize>,
}

impl Fixture {
    fn new(mut storage: TestStorage) -> Fixture {
        storage.bypass_from(LARGE);
        let id = storage.create_topic("t");
        Fixture { storage, id, sizes: Vec::new() }
    }

    fn partition(&self) -> Arc<Partition> {
        self.storage.partition(self.id).unwrap()
    }

    fn batch(sequence: usize, bytes: usize) -> Bytes {
        let mut builder = BatchBuilder::new().producer(Producer { id: 1, epoch: 0 }, sequence as i32);
        builder.push(NewRecord {
            timestamp: 0,
            key: None,
            value: Some(&vec![sequence as u8; bytes]),
            headers: &[],
        });
        builder.build()
    }

    /// Sends all batches before it waits for the first.
    fn produce(&mut self, sizes: &[usize]) -> BatchSummary {
        let mut sent = Vec::new();
        for bytes in sizes {
            sent.push(
                self.storage.append(&self.partition(), &Fixture::batch(self.sizes.len(), *bytes)).unwrap(),
            );
            self.sizes.push(*bytes);
        }
        let last = sent.last().unwrap().0;
        for (_, accepted) in sent {
            let Acknowledge::When(durable) = accepted.acknowledge else { panic!("not durable yet") };
            self.storage.wait(durable);
        }
        last
    }

    fn bypassed_batches(&self) -> usize {
        self.partition().settings().profile.metrics.bypassed_bytes.get() as usize / LARGE
    }

    fn lose_power(&mut self) {
        self.storage.settle();
        let durable = self.storage.delivered();
        self.storage.crash(POWER_LOSS, durable);
    }

    fn check(&self) {
        let reader = self.storage.reader(self.id);
        let end = self.sizes.len() as i64;
        assert_eq!(reader.offsets().log_end, end);
        for (offset, bytes) in self.sizes.iter().enumerate() {
            let read = reader.read(offset as i64, end, 1, FirstBatch::Always);
            let read = self.storage.runtime.block_on(read).unwrap().pieces.concat();
            let (header, _) = Batches::new(&read, Crc::Check).next().unwrap().unwrap();
            assert_eq!(header.base_offset, offset as i64);
            assert!(read[17..] == Fixture::batch(offset, *bytes)[17..], "offset {offset}");
        }

        let last = self.sizes.len() - 1;
        let (_, retry) =
            self.storage.append(&self.partition(), &Fixture::batch(last, self.sizes[last])).unwrap();
        assert!(!retry.queued, "a retry is stored again");
    }
}

#[test]
fn items_keep_segments_that_no_checkpoint_lists_over_crashes_and_failed_writes() {
    let mut log = Fixture::new(TestStorage::new());
    log.storage.configure(log.id, |config| config.segment_bytes = 2 * LARGE as i32);
    for sizes in [&[SMALL, LARGE][..], &[LARGE], &[SMALL], &[LARGE], &[SMALL]] {
        log.produce(sizes);
    }
    assert_eq!(log.bypassed_batches(), 3);
    log.lose_power();
    log.check();

    // The next file cannot be created.
    log.storage.configure(log.id, |config| config.segment_bytes = LARGE as i32 + 1000);
    let dir = log.partition().on_disk_for_test().segments.dir().to_path_buf();
    let obstacles = Obstacles::at(vec![dir.join(format!("{:020}.log", log.sizes.len()))]);
    log.produce(&[LARGE]);
    drop(obstacles);
    assert_eq!(log.bypassed_batches(), 3, "it went through the log");
    log.lose_power();
    log.check();
}

#[test]
fn batches_of_both_kinds_keep_their_order() {
    let mut log = Fixture::new(TestStorage::new());
    for round in 0..20 {
        log.produce(&[0, 1, 2, 3, 4].map(|n| if (round >> n) % 2 == 0 { LARGE } else { SMALL }));
    }
    assert!(log.bypassed_batches() >= 20);
    log.check();
    log.lose_power();
    log.check();
}

#[test]
fn a_checkpoint_leaves_out_a_run_whose_item_is_not_durable() {
    for segment_bytes in [LARGE, 10 * LARGE] {
        let mut log = Fixture::new(TestStorage::new());
        log.storage.configure(log.id, |config| config.segment_bytes = segment_bytes as i32);
        let mut summary = log.produce(&[LARGE]);

        // The next batch reaches its segment, and its item never reaches the log.
        let partition = log.partition();
        summary.header.base_sequence = 1;
        partition.state_for_test().append(&summary, 0).unwrap();
        let mut lost = Fixture::batch(1, LARGE).to_vec();
        patch_base(&mut lost, 1, LeaderEpoch(0)).unwrap();
        SegmentWrite::begin(&partition).finish_with(1..2, &lost.into(), false, 0).unwrap();
        log.storage.checkpoint(true).unwrap();
        drop(partition);

        log.lose_power();
        log.produce(&[SMALL]);
        log.storage.restart();
        log.check();
    }
}

#[test]
fn a_partition_with_a_backlog_changes_over_in_steps() {
    let mut log = Fixture::new(TestStorage::with_sizes(4 << 20, 8 << 20));
    log.produce(&[LARGE / 2; 250]);
    let steps = [(); 3].map(|()| {
        log.produce(&[LARGE]);
        (log.partition().wal_only_bytes() as usize).div_ceil(EARLIER_BYTES_MIN)
    });
    assert!(steps[0] <= 2 && steps[2] == 0 && log.bypassed_batches() > 0, "{steps:?}");
    log.lose_power();
    log.check();
}

#[test]
fn bypassed_runs_do_not_push_unwritten_records_out_of_memory() {
    let mut log = Fixture::new(TestStorage::new());
    let other = log.storage.create_topic("small");
    let other = log.storage.partition(other).unwrap();
    log.storage.append(&other, &Fixture::batch(0, SMALL)).unwrap();
    log.storage.settle();

    for _ in 0..20 {
        log.produce(&[LARGE]);
    }
    // A run is acknowledged before it evicts older ones.
    log.storage.settle();
    let cached = log.partition().state_for_test().log.tail().memory_bytes();
    assert!((LARGE..other.disk.tail_bytes_max()).contains(&cached), "{cached}");
    assert!(other.wal_only_bytes() > 0 && other.segment_writing().oldest_if_evicted().is_none());
    assert!(other.disk.work.lock().checkpoint_soon, "a start would have too much to verify");
}

#[test]
fn retention_spares_young_records_in_a_segment_that_ends_beyond_the_high_watermark() {
    let mut log = Fixture::new(TestStorage::new());
    let partition = log.partition();
    let mut young = BatchBuilder::new();
    young.push(NewRecord { timestamp: log.storage.now_ms(), key: None, value: None, headers: &[] });
    log.storage.append(&partition, &young.build()).unwrap();
    log.storage.settle();
    log.storage.checkpoint(true).unwrap();

    // An old record is only in the log, and a run takes it along.
    let mut summary = log.produce(&[SMALL]);
    summary.header.base_sequence = 1;
    partition.state_for_test().append(&summary, 0).unwrap();
    let mut run = Fixture::batch(1, SMALL).to_vec();
    patch_base(&mut run, 2, LeaderEpoch(0)).unwrap();
    let mut write = SegmentWrite::begin(&partition);
    write.chunk(1 << 20, 0).unwrap();
    write.finish_with(2..3, &run.into(), false, 0).unwrap();

    log.storage.apply_retention();
    assert!(!partition.state_for_test().is_deleting() && partition.log_start() == 0);
}
