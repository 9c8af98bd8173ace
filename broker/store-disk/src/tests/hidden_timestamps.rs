//! Compressed batches that an earlier version has stored without a latest timestamp in their header.

use std::io;

use chronik_base_protocol::compression::Codec;
use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_base_protocol::record_batch::{BatchBuilder, NO_TIMESTAMP, patch_max_timestamp};

use crate::metrics::ScrubMetrics;
use crate::partition::Acknowledge;
use crate::segments::index;
use crate::testing::{Debris, TestStorage};
use crate::upkeep::scrub::verify_segment;

const RETENTION_MS: i64 = 30_000;
/// The time between the two batches of a [`Log`].
const LATER_MS: i64 = 25_000;

/// An ordinary batch at offset 0, and a later one without a timestamp in its header at the offsets 1 and 2.
struct Log {
    storage: TestStorage,
    id: TopicIdPartition,
    begun_ms: i64,
}

impl Log {
    fn new() -> Log {
        let mut storage = TestStorage::new();
        let (id, begun_ms) = (storage.create_topic("t"), storage.now_ms());
        let mut log = Log { storage, id, begun_ms };
        log.append(BatchBuilder::new().record(begun_ms, None, Some(&vec![0; 100_000])).build());
        log.storage.pass_time(LATER_MS);
        let hidden = BatchBuilder::new().record(begun_ms, None, None).record(begun_ms + LATER_MS, None, None);
        log.append(hidden.build_without_max_timestamp(Codec::Gzip).unwrap());
        log
    }

    fn append(&mut self, batch: Vec<u8>) {
        let (_, accepted) =
            self.storage.append(&self.storage.partition(self.id).unwrap(), &batch.into()).unwrap();
        if let Acknowledge::When(stored) = accepted.acknowledge {
            self.storage.wait(stored);
        }
    }

    /// Gives the only segment the state that an earlier version has written, and closes it.
    fn forget_hidden_timestamps(&self) {
        let partition = self.storage.partition(self.id).unwrap();
        let segments = &mut partition.on_disk_for_test().segments;
        let mut states = segments.states();
        (states[0].max_timestamp, states[0].has_all_timestamps) = (self.begun_ms, false);
        assert!(segments.replace(&states, &states));
        segments.seal();
    }

    /// The log start offset after retention, this long after the first batch.
    fn start_after(&mut self, ms: i64) -> Offset {
        self.storage.configure(self.id, |config| config.retention_ms = RETENTION_MS);
        self.storage.pass_time(self.begun_ms + ms - self.storage.now_ms());
        self.storage.apply_retention();
        let partition = self.storage.partition(self.id).unwrap();
        self.storage.wait_for_deletions(&partition);
        partition.log_start()
    }

    fn assert_searches_find_the_last_record(&self) {
        let (reader, runtime) = (self.storage.reader(self.id), &self.storage.runtime);
        let by_time = runtime.block_on(reader.offset_for_timestamp(self.begun_ms + 1, 3)).unwrap();
        let latest = runtime.block_on(reader.max_timestamp(3)).unwrap();
        for found in [by_time, latest] {
            assert_eq!(
                found.map(|found| (found.offset, found.timestamp)),
                Some((2, self.begun_ms + LATER_MS))
            );
        }
    }

    fn assert_expires_with_the_last_record(&mut self) {
        assert!(self.start_after(LATER_MS + RETENTION_MS) <= 1);
        assert_eq!(self.start_after(LATER_MS + RETENTION_MS + 1), 3);
    }
}

#[test]
fn they_count_in_the_write_ahead_log_and_in_new_segments() {
    let mut log = Log::new();
    log.storage.settle();
    let durable = log.storage.delivered();
    log.storage.crash(Debris::default(), durable);
    log.assert_searches_find_the_last_record();

    log.storage.restart();
    log.assert_searches_find_the_last_record();
    log.assert_expires_with_the_last_record();
}

#[test]
fn an_old_segment_is_as_old_as_its_last_write() {
    let mut log = Log::new();
    log.storage.restart();
    log.forget_hidden_timestamps();
    log.storage.restart();
    log.assert_expires_with_the_last_record();
}

#[test]
fn the_scrub_adds_them_to_an_old_segment_and_its_index() {
    let mut log = Log::new();
    // Enough for an entry of the index after the hidden timestamp.
    for _ in 0..2 {
        log.append(BatchBuilder::new().record(NO_TIMESTAMP, None, Some(&vec![0; 100_000])).build());
    }
    // The segment is written long after its records.
    log.storage.pass_time(RETENTION_MS);
    log.storage.restart();
    log.forget_hidden_timestamps();
    let partition = log.storage.partition(log.id).unwrap();
    let (_, path) = partition.on_disk_for_test().segments.closed_at(0).unwrap();
    let entries = index::entries(&path);
    assert_eq!(entries.last().unwrap().latest_before, log.begun_ms + LATER_MS);
    let old_entries: Vec<_> =
        entries.iter().map(|entry| index::Entry { latest_before: log.begun_ms, ..*entry }).collect();
    index::replace(&path, &old_entries).unwrap();

    let verified_ms = || partition.on_disk_for_test().segments.to_verify().next().unwrap().verified_ms;
    assert_eq!(verified_ms(), -1, "due at once");
    verify_segment::<io::Error>(&partition, 0, &ScrubMetrics::default(), &mut |_| Ok(())).unwrap();
    assert_eq!(verified_ms(), log.storage.now_ms());
    assert_eq!(index::entries(&path), entries);
    log.assert_searches_find_the_last_record();
    index::rebuild(&path, std::fs::metadata(&path).unwrap().len()).unwrap();
    assert_eq!(index::entries(&path), entries, "rebuilt from the file");
    assert_eq!(log.start_after(LATER_MS + RETENTION_MS + 1), 5);
}

#[test]
fn the_scrub_corrects_a_timestamp_that_is_too_low() {
    let mut log = Log::new();
    let late =
        BatchBuilder::new().record(log.begun_ms, None, None).record(log.begun_ms + 2 * LATER_MS, None, None);
    let mut late = late.build_without_max_timestamp(Codec::Gzip).unwrap();
    patch_max_timestamp(&mut late, log.begun_ms).unwrap();
    log.append(late);
    log.storage.restart();
    log.forget_hidden_timestamps();

    let partition = log.storage.partition(log.id).unwrap();
    verify_segment::<io::Error>(&partition, 0, &ScrubMetrics::default(), &mut |_| Ok(())).unwrap();
    assert_eq!(log.start_after(2 * LATER_MS + RETENTION_MS), 0);
    assert_eq!(log.start_after(2 * LATER_MS + RETENTION_MS + 1), 5);
}
