//! Writes a partition's durable batches from the write-ahead log to its segments, one chunk at a time. Records may be
//! appended and deleted between any two chunks.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::NO_TIMESTAMP;
use chronik_logic_data::log::{self, Run, SegmentBatches, WalSpan};
use chronik_logic_data::store::bypass_item::BypassItem;

use super::read_back::ReadBack;
use crate::partition::Partition;
use crate::segments::{Chunk, Limits};

/// Marks an error as one of the WAL, so that the fallback directory would not help.
#[derive(Debug, thiserror::Error)]
#[error("its records in the write-ahead log cannot be read: {0}")]
pub struct UnreadableWal(io::Error);

pub struct SegmentWrite<'a> {
    partition: &'a Arc<Partition>,
    limits: Limits,
    state: log::SegmentWriteProgress,
    read_back: Arc<ReadBack>,
    /// The offset at which this write began.
    first: Offset,
}

impl<'a> SegmentWrite<'a> {
    /// The caller must hold the partition's [lock for appends](crate::partition::upkeep::SegmentWriting::lock_appends) until the write has ended.
    pub fn begin(partition: &'a Arc<Partition>) -> SegmentWrite<'a> {
        let divides_chunks = partition.disk.live.load().divides_runs;
        let limits = Limits { divides_chunks, ..Limits::of(&partition.settings().topic) };
        let (producers, next) = partition.producer_states().segment_producers_and_end();
        let synced_end = partition.segment_writing().synced_end();
        SegmentWrite {
            partition,
            limits,
            state: log::SegmentWriteProgress::begin(producers, next, synced_end),
            read_back: Arc::default(),
            first: next,
        }
    }

    /// Takes the runs that are not in memory from this range of the log.
    pub fn with_read_back(self, read_back: Arc<ReadBack>) -> SegmentWrite<'a> {
        SegmentWrite { read_back, ..self }
    }

    /// The next runs of about `max_bytes`. Evicted ones beyond the range that was read back are left for the next range,
    /// except the first of this write, so that each write makes progress.
    fn next_runs(&self, max_bytes: usize) -> Vec<Run> {
        let writing = self.partition.segment_writing();
        let is_available = |run: &Run| run.bytes.is_some() || !self.read_back.ends_before(run.span.position);
        let runs = writing.runs_from(self.state.next(), max_bytes, is_available);
        if runs.is_empty() && self.state.next() == self.first {
            return writing.runs_from(self.first, 1, |_| true);
        }
        runs
    }

    /// Whether there are runs left to write.
    pub fn has_more(&self) -> bool {
        !self.next_runs(1).is_empty()
    }

    /// Writes runs of about `max_bytes`, and returns their size: 0 if there was nothing to write. After an error, the caller must
    /// abandon the unsynced part of the segments.
    pub fn chunk(&mut self, max_bytes: usize, now_ms: i64) -> io::Result<usize> {
        let max_bytes = max_bytes.min(usize::try_from(self.limits.bytes / 2).unwrap_or(max_bytes)).max(1);
        let runs = self.next_runs(max_bytes);
        let run_bytes = runs.iter().map(|run| run.span.len as usize).sum();

        // One write for the whole chunk, since a run may be as small as a record.
        let mut batches = SegmentBatches::for_runs(&runs);
        for run in runs {
            let bytes = self.bytes_of(&run)?;
            self.state.take(&run, bytes, &mut batches, |offset| {
                self.partition.producer_states().producers_at(offset)
            });
        }

        // The records also name the producers that the log has forgotten since.
        let states = self.partition.producer_states();
        self.state.forget_producers(states.count(), || states.current());

        if let Some(first) = batches.first {
            let chunk = Chunk { pieces: &batches.into_pieces(), first, next: self.state.next(), now_ms };
            self.partition.segment_writing().append_chunk(&chunk, &self.limits)?;
            self.partition.disk.wal.signals().note_copied(run_bytes as u64);
        }
        Ok(run_bytes)
    }

    /// The batches of a run: from memory, or else from the write-ahead log.
    fn bytes_of(&self, run: &Run) -> io::Result<Bytes> {
        if let Some(bytes) = &run.bytes {
            return Ok(bytes.clone());
        }

        let reader = self.partition.reader();
        let unreadable = |e| io::Error::other(UnreadableWal(e));
        if let Some(bytes) = self.read_back.get(run.span) {
            return reader.verify_span(run.span, bytes).map_err(unreadable);
        }

        self.partition.disk.metrics.saturation.read_back_bytes.inc_by(u64::from(run.span.len));
        let read = reader.read_span(run.span).map_err(unreadable)?;
        let position = run.span.position;
        read.ok_or_else(|| {
            io::Error::other(format!("WAL position {position} was reused before it reached a segment"))
        })
    }

    /// Syncs the segments. From then on, the written batches are read from there.
    pub fn finish(self) -> io::Result<()> {
        let (producers, end) = self.state.finish();
        self.partition.segment_writing().flush_segments()?;

        self.partition.segment_writing().sync_segments(producers)?;
        self.partition.segment_writing().in_segments(end).map_err(io::Error::other)
    }

    /// Whether a run with these offsets can bypass the write-ahead log next. Its item can only point into one file.
    pub fn can_finish_with(&self, Range { start: first, end: next }: Range<Offset>, bytes: &Bytes) -> bool {
        let chunk = Chunk { pieces: std::slice::from_ref(bytes), first, next, now_ms: 0 };
        self.partition.segment_writing().takes_in_one_file(&chunk, &self.limits)
    }

    /// Appends a run with these offsets that bypasses the write-ahead log, after all earlier records, and syncs the segments.
    /// Returns its item, which must be logged. After an error, the caller must abandon the unsynced part of the segments.
    pub fn finish_with(
        mut self,
        offsets: Range<Offset>,
        bytes: &Bytes,
        is_quiet: bool,
        now_ms: i64,
    ) -> io::Result<BypassItem> {
        let writing = self.partition.segment_writing();
        let Range { start: first, end: next } = offsets;
        if self.state.next().max(writing.synced_end()) > first {
            return Err(io::Error::other(format!("the segments have records beyond offset {first} already")));
        }

        let producers_at = |offset| self.partition.producer_states().producers_at(offset);
        self.state.skip_to(first, producers_at);
        let (producers_before, _) = self.state.clone().finish();
        let span = WalSpan { position: WalPosition(0), len: bytes.len() as u32 };
        let run =
            Run { base_offset: first, last_offset: next - 1, span, max_timestamp: NO_TIMESTAMP, bytes: None };
        let mut batches = SegmentBatches::default();
        self.state.take(&run, bytes.clone(), &mut batches, producers_at);
        let (producers, _) = self.state.finish();

        writing.append_chunk(&Chunk { pieces: &batches.into_pieces(), first, next, now_ms }, &self.limits)?;
        writing.flush_bypassing(is_quiet)?;
        writing.sync_bypassing(first, bytes, [producers_before, producers])
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_client::{BatchBuilder, NewRecord, Producer};

    use super::*;
    use crate::partition::Acknowledge;
    use crate::testing::{Debris, TestStorage};

    const PRODUCERS: i64 = 4;
    /// The number of records in each batch.
    const RECORDS: i64 = 3;

    fn batch(storage: &TestStorage, producer: i64) -> Bytes {
        let mut builder = BatchBuilder::new().producer(Producer { id: producer, epoch: 0 }, 0);
        for _ in 0..RECORDS {
            let timestamp = storage.now_ms();
            builder.push(NewRecord { timestamp, key: None, value: Some(&[7; 400]), headers: &[] });
        }
        builder.build()
    }

    /// Appends one batch of a producer, and waits until it is durable in a run of its own.
    fn produce(storage: &mut TestStorage, partition: &Arc<Partition>, producer: i64) {
        let (_, accepted) = storage.append(partition, &batch(storage, producer)).unwrap();
        match accepted.acknowledge {
            Acknowledge::When(durable) => _ = storage.wait(durable),
            Acknowledge::Now => panic!("acknowledged before it was durable"),
        }
    }

    /// Records may be deleted at any time during a write, and up to any offset, also within a batch. Afterwards the state of
    /// all producers is complete, both in the checkpoint and after a recovery from checkpoint and log.
    #[test]
    fn deletion_during_a_write_keeps_the_producers_state() {
        let mut storage = TestStorage::new();
        for chunks in 0..=PRODUCERS {
            for up_to in 1..=PRODUCERS * RECORDS {
                for all in [false, true] {
                    let case = format!("{chunks} chunks, deleted up to {up_to}, copied {all}");
                    let id = storage.create_topic("t");
                    let partition = storage.partition(id).unwrap();
                    // Makes each chunk a single run.
                    storage.configure(id, |config| config.segment_bytes = 1000);
                    for producer in 0..PRODUCERS {
                        produce(&mut storage, &partition, producer);
                    }
                    let mut write = SegmentWrite::begin(&partition);
                    for _ in 0..chunks {
                        assert!(write.chunk(1 << 20, 0).unwrap() > 0, "{case}");
                    }
                    storage.wait(partition.deleter().delete_before(up_to).unwrap().unwrap());
                    while all && write.chunk(1 << 20, 0).unwrap() > 0 {}
                    let copied = partition.state_for_test().log.producers().clone();
                    assert_eq!(copied.len() as i64, PRODUCERS);
                    // A batch that is appended too late to be copied.
                    produce(&mut storage, &partition, PRODUCERS);
                    write.finish().unwrap();
                    if all {
                        let late = batch(&storage, PRODUCERS).len() as u64;
                        assert_eq!(partition.wal_only_bytes(), late, "{case}");
                        assert_eq!(
                            partition.producer_states().segment_producers_and_end().0,
                            copied,
                            "{case}"
                        );
                    }
                    let known = partition.state_for_test().log.producers().clone();
                    storage.checkpoint(false).unwrap();
                    let durable = storage.delivered();
                    drop(partition);
                    storage.crash(Debris::default(), durable);
                    let again = storage.partition(id).unwrap();
                    assert_eq!(*again.state_for_test().log.producers(), known, "{case}");
                    assert!(!storage.append(&again, &batch(&storage, 0)).unwrap().1.queued, "{case}");
                    storage.delete_topic("t");
                }
            }
        }
    }
}
