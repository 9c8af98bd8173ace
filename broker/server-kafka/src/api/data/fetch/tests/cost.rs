//! What Fetch and searches by time cost, by counts, for logs and requests of any shape.

use bytes::Bytes;
use chronik_base_protocol::ids::TopicIdPartition;
use chronik_base_protocol::record_batch::{BatchBuilder, Batches, Crc};
use chronik_store_disk::testing::TestStorage;
use proptest::prelude::*;

use super::*;

/// Each of the three places gets batches up to this many bytes, and a last one.
const PLACE_BYTES: usize = 3 << 20;
/// The most that a connection gets until it has shown how fast it reads. Those of these tests never do.
const FIRST_RESPONSE_BYTES: usize = 4 << 20;
/// A consumer stops after it has asked for this many partitions in all.
const PARTITION_READS_MAX: usize = 3000;

#[derive(Clone, Debug)]
struct Shape {
    partitions: i32,
    /// The sizes of the batches, which repeat.
    sizes: Vec<usize>,
    /// The number of batches in segments, only in the write-ahead log, and in memory.
    batches: [usize; 3],
    batches_per_flush: usize,
    segment_bytes: usize,
    partition_max_bytes: usize,
    max_bytes: usize,
    min_bytes: usize,
    read_committed: bool,
}

/// Each order of magnitude is equally likely.
fn between(min: usize, max: usize) -> impl Strategy<Value = usize> {
    ((min as f64).ln()..(max as f64).ln()).prop_map(|exponent| exponent.exp().round() as usize)
}

prop_compose! {
    fn shapes()(
        partitions in between(1, 1000),
        sizes in prop::collection::vec(between(100, 5_000_000), 1..4),
        batches in prop::array::uniform3(between(1, 1000).prop_map(|count| count - 1)),
        batches_per_flush in between(1, 1000),
        segment_bytes in between(10_000, 100 << 20),
        partition_max_bytes in between(100, 10 << 20),
        max_bytes in between(1000, 50 << 20),
        min_bytes in between(1, 5 << 20),
        read_committed in any::<bool>(),
    ) -> Shape {
        let partitions = partitions as i32;
        Shape { partitions, sizes, batches, batches_per_flush, segment_bytes, partition_max_bytes, max_bytes, min_bytes, read_committed }
    }
}

/// A topic whose batches have one record each, with its offset as the timestamp.
struct Topic {
    storage: TestStorage,
    ids: Vec<TopicIdPartition>,
    /// The size of each batch, by partition and offset.
    sizes: Vec<Vec<usize>>,
}

impl Topic {
    fn new(shape: &Shape) -> Topic {
        let mut storage = TestStorage::with_sizes(16 << 20, 64 << 20);
        let ids = storage.create_partitions("a", shape.partitions);
        for id in &ids {
            storage.configure(*id, |config| config.segment_bytes = shape.segment_bytes.try_into().unwrap());
        }
        let mut topic = Topic { storage, sizes: vec![Vec::new(); ids.len()], ids };

        let [in_segments, in_wal, in_memory] = shape.batches;
        topic.append(shape, in_segments);
        topic.storage.checkpoint(true).unwrap();
        topic.append(shape, in_wal);
        topic.evict();
        topic.append(shape, in_memory);
        topic
    }

    fn append(&mut self, shape: &Shape, batches: usize) {
        let mut bytes = 0;
        for (number, size) in shape.sizes.iter().cycle().take(batches).enumerate() {
            let index = number % self.ids.len();
            let offset = self.sizes[index].len() as i64;
            let batch = BatchBuilder::new().record(offset, None, Some(&vec![0; *size])).build();
            self.sizes[index].push(batch.len());
            self.storage.append(&self.storage.partition(self.ids[index]).unwrap(), &batch.into()).unwrap();

            bytes += size;
            if bytes > PLACE_BYTES {
                break;
            }
            if number % shape.batches_per_flush == 0 {
                self.storage.settle();
            }
        }
        self.storage.settle();
    }

    fn evict(&self) {
        for id in &self.ids {
            self.storage.evict(*id);
        }
    }

    /// Reads from the start, checks each response, and returns their number.
    async fn consume(&self, shape: &Shape) -> usize {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", shape.partitions).await;
        for id in &self.ids {
            fixture.store_in("a", self.storage.partition(*id).unwrap());
        }
        let (mut offsets, mut responses) = (vec![0; self.ids.len()], 0);
        while self.backlogs(&offsets).next().is_some() && responses * offsets.len() < PARTITION_READS_MAX {
            self.fetch(&fixture, shape, &mut offsets).await;
            responses += 1;
        }
        responses
    }

    /// The sizes of the unread batches of each partition that has any.
    fn backlogs(&self, offsets: &[usize]) -> impl Iterator<Item = &[usize]> {
        self.sizes
            .iter()
            .zip(offsets)
            .map(|(sizes, offset)| &sizes[*offset..])
            .filter(|unread| !unread.is_empty())
    }

    async fn fetch(&self, fixture: &Fixture, shape: &Shape, offsets: &mut [usize]) {
        let available: usize = self.backlogs(offsets).flatten().sum();
        let limit = shape.partition_max_bytes as i32;
        let partitions = (0..)
            .zip(&*offsets)
            .map(|(index, offset)| part(index, *offset as i64).with_partition_max_bytes(limit));
        let request = ask(fixture, 12, partitions.collect())
            .with_max_bytes(shape.max_bytes as i32)
            .with_min_bytes(shape.min_bytes as i32)
            .with_isolation_level(shape.read_committed.into())
            .with_max_wait_ms(if available >= shape.min_bytes { i32::MAX } else { 0 });

        let read_before = self.storage.read_bytes();
        let responded =
            tokio::time::timeout(Duration::from_secs(60), settle(fixture.start(12, &request).await));
        let frame = responded.await.expect("it waits although its minimum is available").unwrap();
        let partitions = decode::<FetchResponse>(&frame, 12).responses.remove(0).partitions;

        let (sent, read) =
            (partitions.iter().map(bytes).sum::<usize>(), self.storage.read_bytes() - read_before);
        assert!(
            read <= sent + sent / 5 + self.backlogs(offsets).count() * (8 << 10),
            "read {read} bytes to send {sent}"
        );

        // Other pieces are parts of the tail, which has its own limit.
        let charged = fixture.broker.fetch_memory.used().max(64 << 10);
        let own_buffers: Vec<_> = frame.pieces.into_iter().map(Bytes::try_into_mut).collect();
        let held: usize = own_buffers.iter().flatten().map(|buffer| buffer.capacity()).sum();
        assert!(
            sent <= charged && held <= sent + sent / 8,
            "held {held} bytes to send {sent}, charged {charged}"
        );

        let first = self.backlogs(offsets).next().unwrap();
        let limit = shape.partition_max_bytes.min(shape.max_bytes).min(FIRST_RESPONSE_BYTES);
        let fitting = bytes_that_fit(first, limit);
        assert_eq!(partitions.iter().map(bytes).find(|bytes| *bytes > 0), Some(fitting), "across all places");
        assert!(sent <= shape.max_bytes.max(first[0]));

        for (partition, offset) in partitions.iter().zip(offsets) {
            for batch in Batches::new(partition.records.as_ref().unwrap(), Crc::Check) {
                assert_eq!(batch.unwrap().0.base_offset, *offset as i64);
                *offset += 1;
            }
        }
    }

    /// Searches the first partition for some of its records, and for the latest one.
    async fn search(&self) {
        let (log, sizes) = (self.storage.reader(self.ids[0]), &self.sizes[0]);
        let end = sizes.len() as i64;
        let by_time = (0..end)
            .step_by(sizes.len() / 10 + 1)
            .map(|offset| (offset, log.offset_for_timestamp(offset, end)));
        for (offset, search) in by_time.chain((end > 0).then(|| (end - 1, log.max_timestamp(end)))) {
            let read_before = self.storage.read_bytes();
            assert_eq!(search.await.unwrap().unwrap().offset, offset);
            let read = self.storage.read_bytes() - read_before;
            assert!(
                read <= (128 << 10) + sizes[offset as usize],
                "read {read} bytes to find offset {offset}"
            );
        }
    }
}

/// The size of the first batch, and of the following ones within the limit.
fn bytes_that_fit(sizes: &[usize], limit: usize) -> usize {
    let mut total = sizes[0];
    for size in &sizes[1..] {
        if total + size > limit {
            break;
        }
        total += size;
    }
    total
}

/// Returns the number of responses.
fn check(shape: &Shape) -> usize {
    let mut topic = Topic::new(shape);
    let responses = topic.storage.runtime.block_on(topic.consume(shape));
    // Runs in the write-ahead log have no index, so a search may read a whole one.
    topic.storage.checkpoint(true).unwrap();
    topic.evict();
    topic.storage.runtime.block_on(topic.search());
    responses
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20, ..ProptestConfig::with_cases(chronik_rig::level::cases(96)) })]

    #[test]
    fn a_read_costs_what_it_returns(shape in shapes()) {
        check(&shape);
    }
}

/// A consumer with the defaults of most clients.
fn usual(partitions: i32, size: usize, batches: [usize; 3]) -> Shape {
    Shape {
        partitions,
        sizes: vec![size],
        batches,
        batches_per_flush: 1,
        segment_bytes: 1 << 30,
        partition_max_bytes: 1 << 20,
        max_bytes: 50 << 20,
        min_bytes: 1,
        read_committed: false,
    }
}

#[test]
fn one_response_has_the_records_of_many_segments_and_flushes() {
    assert_eq!(check(&Shape { segment_bytes: 1000, min_bytes: 10_000, ..usual(1, 100, [50, 300, 50]) }), 1);
}

#[test]
fn a_full_response_reads_no_further_batches() {
    assert_eq!(check(&Shape { max_bytes: 700_000, ..usual(6, 500_000, [6, 0, 0]) }), 6);
}

#[test]
fn a_new_connection_gets_a_large_backlog_in_parts() {
    assert_eq!(check(&Shape { partition_max_bytes: 8 << 20, ..usual(1, 500_000, [0, 6, 6]) }), 2);
}

#[test]
fn single_records_of_many_partitions_hold_only_their_own_bytes() {
    assert_eq!(check(&Shape { batches_per_flush: 1000, ..usual(1000, 100, [1000, 0, 0]) }), 1);
}

#[test]
fn small_batches_after_an_oversized_one_are_charged_too() {
    let shape = Shape { sizes: vec![2_000_000, 100], partition_max_bytes: 3000, ..usual(2, 0, [0, 0, 2]) };
    assert_eq!(check(&shape), 1);
}
