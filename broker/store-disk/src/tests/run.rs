//! Applies a sequence of operations to the storage and to the model, and compares them after each one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::compression::Codec;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicIdPartition};
use chronik_base_protocol::record_batch::{BatchHeader, patch_base};
use chronik_client::{BatchBuilder, NewRecord as Record, Producer};
use chronik_logic_data::log::retention::Stretch;
use chronik_logic_data::log::{AbortedTransaction, EndMarker, FirstBatch};
use chronik_logic_data::metadata::TopicConfig;

use super::model::{Batch, Expected, Log, Pass};
use super::{Kind, NewBatch, Op, TOPICS};
use crate::handle::PartitionHandle;
use crate::partition::waiting::Confirmation;
use crate::partition::{Acknowledge, DeleteRefused, Partition, ReadError, Refused};
use crate::segments::files_of;
use crate::testing::{Debris, Obstacles, TestStorage};
use crate::upkeep::segment_writer::writing::SegmentWrite;

const DELETE_RETENTION_MS: i64 = 300_000;

struct Topic {
    id: TopicIdPartition,
    kind: Kind,
    log: Log,
}

pub struct ModelRun {
    storage: TestStorage,
    topics: Vec<Topic>,
    /// A counter that makes every value unique.
    values: u64,
    /// Whether an operation has failed since the start, so that files may be left behind until the next start.
    files_may_be_left: bool,
    step: usize,
}

/// An append that was accepted, and the receiver of its acknowledgement.
struct Sent {
    acknowledge: Option<Confirmation>,
}

/// Converts a batch into a transactional one.
fn in_transaction(batch: &Bytes) -> Bytes {
    let mut bytes = batch.to_vec();
    bytes[22] |= 0x10;
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

/// The batches that a consumer with `read_committed` returns to its user, determined like in Kafka's consumer.
fn consumed(batches: &[Batch], aborted: &[AbortedTransaction]) -> Vec<Offset> {
    let mut aborted: Vec<AbortedTransaction> = aborted.to_vec();
    aborted.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
    let mut aborting = BTreeSet::new();
    let mut consumed = Vec::new();
    for batch in batches {
        while let Some(begun) = aborted.pop_if(|t| t.first_offset <= batch.header.last_offset()) {
            aborting.insert(begun.producer_id);
        }
        let id = batch.header.producer_id;
        if batch.marker.is_some_and(|marker| !marker.commit) {
            aborting.remove(&id);
        } else if !(batch.header.is_control() || batch.header.is_transactional() && aborting.contains(&id)) {
            consumed.push(batch.base());
        }
    }
    consumed
}

fn name(topic: usize) -> String {
    format!("topic-{topic}")
}

fn set(config: &mut TopicConfig, kind: Kind) {
    config.segment_bytes = 2500;
    config.segment_ms = 400_000;
    config.file_delete_delay_ms = 0;
    config.cleanup.delete = kind != Kind::Compacted;
    config.cleanup.compact = matches!(kind, Kind::Compacted | Kind::Both);
    config.retention_ms = if kind == Kind::Sized { -1 } else { 600_000 };
    config.retention_bytes = if matches!(kind, Kind::Sized | Kind::Both) { 6000 } else { -1 };
    config.compaction.min_dirty_ratio = if kind == Kind::Both { 300_000 } else { 0 };
    config.compaction.min_lag_ms = 0;
    config.compaction.delete_retention_ms = DELETE_RETENTION_MS;
}

impl ModelRun {
    pub fn run(ops: &[Op]) {
        let mut storage = TestStorage::new();
        let kinds = [Kind::Aged, Kind::Compacted];
        let topics = (0..TOPICS).map(|n| {
            let id = storage.create_topic(&name(n));
            Topic { id, kind: kinds[n % kinds.len()], log: Log::default() }
        });
        let topics = topics.collect();
        let mut run = ModelRun { storage, topics, values: 0, files_may_be_left: false, step: 0 };
        run.configure_all();
        for op in ops {
            run.apply(op);
            run.step += 1;
            run.check();
        }
    }

    fn apply(&mut self, op: &Op) {
        match op {
            Op::Produce { topic, batches } => {
                let sent: Vec<Sent> =
                    batches.iter().filter_map(|batch| self.produce(*topic, batch)).collect();
                self.wait_for(sent);
            }
            Op::End { topic, producer, commit, epoch, coordinator } => {
                let log = &self.topics[*topic].log;
                let marker = EndMarker {
                    producer_id: ProducerId(*producer),
                    producer_epoch: ProducerEpoch(log.next_of(*producer).map_or(5, |next| next.0) + epoch),
                    coordinator_epoch: log.coordinator_of(*producer).unwrap_or(3) + coordinator,
                    commit: *commit,
                };
                self.end(*topic, marker);
            }
            Op::Retry { topic, which } => {
                if let Some(bytes) = self.topics[*topic].log.again(*which) {
                    let sent = self.append(*topic, bytes.into());
                    self.wait_for(sent);
                }
            }
            Op::DeleteRecords { topic, up_to } => self.delete_records(*topic, *up_to),
            Op::Evict { topic, bytes } => _ = self.partition(*topic).state_for_test().log.evict(*bytes),
            Op::Copy { topic, fails_after, meanwhile } => self.copy(*topic, *fails_after, *meanwhile),
            Op::Checkpoint { copies, fails: true } => self.storage.checkpoint_fails(*copies),
            Op::Checkpoint { copies, fails: false } => {
                self.storage.checkpoint(*copies).unwrap();
                self.note_checkpoint();
                if !self.files_may_be_left {
                    self.check_files();
                }
            }
            Op::Retain { after_ms } => self.apply_retention(*after_ms),
            Op::Compact { meanwhile, fails_at } => self.compact(*meanwhile, *fails_at),
            Op::Configure { topic, kind } => {
                self.topics[*topic].kind = *kind;
                self.configure_all();
            }
            Op::Bypass { bytes } => self.storage.bypass_from(*bytes),
            Op::Recreate { topic } => self.recreate(*topic),
            Op::Restart => {
                self.storage.restart();
                self.note_checkpoint();
                self.note_start();
            }
            Op::Crash { under_way, debris } => {
                if self.storage.settle() {
                    self.note_checkpoint();
                }
                let ends: Vec<Offset> = self.topics.iter().map(|t| t.log.end()).collect();
                for (topic, batch) in under_way {
                    // Without waiting for the acknowledgement.
                    self.produce(*topic, batch);
                }
                // The files are copied while they are being written, so remove everything that was not durable at the crash.
                let cut = debris.wal_filled_with.or((!under_way.is_empty()).then_some(0));
                let durable = self.storage.delivered();
                self.storage.crash(Debris { wal_filled_with: cut, ..*debris }, durable);
                for (n, end) in ends.into_iter().enumerate() {
                    let found = self.partition(n).state_for_test().log.log_end();
                    self.topics[n].log.crashed(end, found);
                }
                self.note_start();
            }
        }
    }

    fn partition(&self, topic: usize) -> Arc<Partition> {
        self.storage.partition(self.topics[topic].id).unwrap()
    }

    fn configure_all(&self) {
        for topic in &self.topics {
            self.storage.configure(topic.id, |config| set(config, topic.kind));
        }
    }

    /// Called after each start.
    fn note_start(&mut self) {
        self.configure_all();
        self.files_may_be_left = false;
        self.check_files();
    }

    /// Called after each checkpoint.
    fn note_checkpoint(&mut self) {
        for n in 0..TOPICS {
            let segment_end = self.partition(n).state_for_test().log.segment_end();
            self.topics[n].log.checkpointed(segment_end);
        }
    }

    fn wait(&mut self, receiver: Confirmation) {
        if self.storage.wait(receiver) {
            self.note_checkpoint();
        }
    }

    fn wait_for(&mut self, sent: impl IntoIterator<Item = Sent>) {
        for acknowledged in sent.into_iter().filter_map(|sent| sent.acknowledge) {
            self.wait(acknowledged);
        }
    }

    fn produce(&mut self, topic: usize, new: &NewBatch) -> Option<Sent> {
        let now_ms = self.storage.now_ms();
        let mut builder = BatchBuilder::new();
        if new.producer > 0 {
            let (epoch, next) = self.topics[topic].log.next_of(new.producer).unwrap_or((5, 0));
            let next = if new.epoch > 0 { 0 } else { next };
            let producer = Producer { id: new.producer, epoch: epoch + new.epoch };
            builder = builder.producer(producer, (next + new.sequence).max(0));
        }
        for record in &new.records {
            self.values += 1;
            let key = record.key.map(|key| vec![b'k', key]);
            let value = record.value_bytes.map(|len| {
                let mut value = self.values.to_be_bytes().to_vec();
                // Some of it is hard to compress.
                let noise = (0..u64::from(len)).map(|n| ((n * n * self.values) >> 3) as u8);
                value.extend(noise);
                value
            });
            let timestamp = record.age_ms.map_or(-1, |age| now_ms - age);
            builder.push(Record { timestamp, key: key.as_deref(), value: value.as_deref(), headers: &[] });
        }
        let codec = Codec::of(i16::from(new.codec)).unwrap();
        let batch = builder.build_compressed(codec).unwrap();
        let transactional = new.transactional && new.producer > 0;
        self.append(topic, if transactional { in_transaction(&batch) } else { batch })
    }

    /// Ends a transaction, and checks that the result is as in the model.
    fn end(&mut self, topic: usize, marker: EndMarker) {
        let partition = self.partition(topic);
        let epoch = partition.state_for_test().log.leading().unwrap();
        let now_ms = self.storage.now_ms();
        let mut bytes = marker.batch(now_ms);
        let log = &mut self.topics[topic].log;
        let expected = log.expected(&BatchHeader::parse(&bytes).unwrap(), Some(marker));
        match partition.appender().append_own(marker.batch(now_ms).into(), now_ms) {
            Ok(durable) => {
                assert_eq!(expected, Expected::New);
                patch_base(&mut bytes, log.end(), epoch).unwrap();
                log.append(&bytes.into());
                self.wait(durable);
            }
            Err(Refused::Log(e)) => assert_eq!(expected, Expected::Refused(e.response_error().code()), "{e}"),
            Err(e) => panic!("{e}"),
        }
    }

    /// Sends a batch, and checks that the result is as in the model. `None` if it was refused.
    fn append(&mut self, topic: usize, bytes: Bytes) -> Option<Sent> {
        let partition = self.partition(topic);
        let epoch = partition.state_for_test().log.leading().unwrap();
        let log = &mut self.topics[topic].log;
        let expected = log.expected(&BatchHeader::parse(&bytes).unwrap(), None);
        let (batch, accepted) = match self.storage.append(&partition, &bytes) {
            Ok(accepted) => accepted,
            Err(Refused::Log(e)) => {
                assert_eq!(expected, Expected::Refused(e.response_error().code()), "{e}");
                return None;
            }
            Err(e) => panic!("{e}"),
        };
        match accepted.queued {
            true => {
                if let Some(abort) = log.abort_before(&batch.header) {
                    let mut marker = abort.batch(self.storage.now_ms());
                    patch_base(&mut marker, log.end(), epoch).unwrap();
                    log.append(&marker.into());
                }
                assert_eq!((expected, accepted.base_offset), (Expected::New, log.end()));
                let mut stored = bytes.to_vec();
                batch.patch(&mut stored, accepted.base_offset, epoch).unwrap();
                log.append(&stored.into());
            }
            false => assert_eq!(expected, Expected::Duplicate(accepted.base_offset)),
        }
        assert_eq!(accepted.log_start, log.start);
        let acknowledge = match accepted.acknowledge {
            Acknowledge::When(durable) => Some(durable),
            Acknowledge::Now => None,
        };
        Some(Sent { acknowledge })
    }

    fn delete_records(&mut self, topic: usize, up_to: i64) {
        let partition = self.partition(topic);
        let log = &self.topics[topic].log;
        let to = up_to.rem_euclid(log.end() + 2);
        match partition.deleter().delete_before(to) {
            Err(e) => assert!(e == DeleteRefused::OutOfRange && to > log.end(), "{e}"),
            Ok(None) => assert!(to <= log.start),
            Ok(Some(deleted)) => {
                assert!(to > log.start && to <= log.end());
                self.wait(deleted);
                self.topics[topic].log.start = to;
            }
        }
    }

    fn copy(&mut self, topic: usize, fails_after: Option<usize>, meanwhile: Option<(usize, i64)>) {
        if self.storage.is_nearly_full() {
            // The segment writer cannot release files while this test copies, but a deletion may need one.
            self.storage.checkpoint(true).unwrap();
            self.note_checkpoint();
        }
        let partition = self.partition(topic);
        let segment_end = partition.state_for_test().log.segment_end();
        let dir = partition.on_disk_for_test().segments.dir().to_path_buf();
        let obstacles = fails_after.map(|n| {
            let bases = self.topics[topic].log.bases_from(segment_end).into_iter().skip(n);
            Obstacles::at(bases.map(|base| dir.join(format!("{base:020}.log"))).collect())
        });
        let copied = self.copy_chunks(topic, &partition, meanwhile);
        drop(obstacles);
        match copied {
            Ok(()) => assert_eq!(partition.state_for_test().log.segment_end(), self.topics[topic].log.end()),
            Err(e) => {
                assert!(fails_after.is_some(), "{e}");
                self.files_may_be_left = true;
                partition.on_disk_for_test().segments.abandon();
            }
        }
    }

    fn copy_chunks(
        &mut self,
        topic: usize,
        partition: &Arc<Partition>,
        meanwhile: Option<(usize, i64)>,
    ) -> io::Result<()> {
        let mut write = SegmentWrite::begin(partition);
        if let Some((chunks, up_to)) = meanwhile {
            for _ in 0..chunks {
                write.chunk(2 << 20, self.storage.now_ms())?;
            }
            self.delete_records(topic, up_to);
        }
        while write.chunk(2 << 20, self.storage.now_ms())? > 0 {}
        write.finish()
    }

    fn apply_retention(&mut self, after_ms: i64) {
        self.storage.pass_time(after_ms);
        let before: Vec<_> = (0..TOPICS).map(|n| self.stretches(n)).collect();
        self.storage.apply_retention();
        for (n, (bases, mut stretches)) in before.into_iter().enumerate() {
            let partition = self.partition(n);
            // Retention closes old segments first.
            let active = partition.on_disk_for_test().segments.active_base();
            for (stretch, base) in stretches.iter_mut().zip(&bases) {
                stretch.is_closed_segment = Some(*base) != active;
            }
            let config = partition.settings().topic.clone();
            let expected = self.topics[n].log.retained_from(&stretches, &config, self.storage.now_ms());
            if self.storage.wait_for_deletions(&partition) {
                self.note_checkpoint();
            }
            assert_eq!(partition.log_start(), expected, "{stretches:?}");
            self.topics[n].log.start = expected;
        }
    }

    /// The base offsets of a partition's segments, and the parts to which retention applies. Checks that the segments have
    /// the same contents as in the model.
    fn stretches(&self, topic: usize) -> (Vec<Offset>, Vec<Stretch>) {
        let partition = self.partition(topic);
        let states = partition.on_disk_for_test().segments.states();
        let log = &self.topics[topic].log;
        let synced_end = partition.state_for_test().log.segment_end();
        for state in states.iter().filter(|s| s.end_offset <= synced_end) {
            if let Some(expected) = log.stretch(state.base_offset, state.end_offset) {
                assert_eq!((state.bytes, state.max_timestamp), expected, "{state:?}");
            }
        }
        (states.iter().map(|s| s.base_offset).collect(), partition.retention().stretches())
    }

    fn compact(&mut self, meanwhile: Option<i64>, fails_at: Option<usize>) {
        let Some(work) = self.storage.cleaner().dirtiest() else { return };
        let topic = self.topics.iter().position(|t| t.id == work.partition.id).unwrap();
        assert!(matches!(self.topics[topic].kind, Kind::Compacted | Kind::Both));
        if let Some(up_to) = meanwhile {
            self.delete_records(topic, up_to);
            self.storage.checkpoint(false).unwrap();
            self.note_checkpoint();
        }
        let obstacles = fails_at.map(|n| {
            let on_disk = work.partition.on_disk_for_test();
            let dir = on_disk.segments.dir();
            let states = on_disk.segments.states();
            let highest = states.iter().map(|s| s.revision).max().unwrap_or(0) + 1;
            let names = states.iter().skip(n).flat_map(|s| {
                (1..=highest).map(|revision| dir.join(format!("{:020}.{revision}.log", s.base_offset)))
            });
            Obstacles::at(names.collect::<Vec<PathBuf>>())
        });
        let cleaned_to = work.partition.on_disk_for_test().cleaned_to;
        let cleaned = self.storage.cleaner().clean(&work);
        assert!(cleaned.is_ok() || meanwhile.is_some() || obstacles.is_some(), "{cleaned:?}");
        self.files_may_be_left |= cleaned.is_err();
        drop(obstacles);
        let pass = Pass {
            dirty_from: work.plan.dirty_from,
            end: work.plan.end,
            now_ms: self.storage.now_ms(),
            delete_retention_ms: DELETE_RETENTION_MS,
            is_complete: work.partition.on_disk_for_test().cleaned_to > cleaned_to,
        };
        let found = Batch::all_in(&self.read_all(topic));
        self.topics[topic].log.compacted(&pass, found);
    }

    fn recreate(&mut self, topic: usize) {
        let gone = self.partition(topic);
        self.storage.delete_topic(&name(topic));
        let reader = gone;
        let refused = self.storage.runtime.block_on(reader.read(0, 0, 1, FirstBatch::Always)).unwrap_err();
        assert_eq!(refused, ReadError::NotLeader);
        let id = self.storage.create_topic(&name(topic));
        self.topics[topic] = Topic { id, log: Log::default(), kind: self.topics[topic].kind };
        self.configure_all();
    }

    /// Reads everything that is visible to a consumer.
    fn read_all(&mut self, topic: usize) -> Bytes {
        let reader = self.partition(topic);
        let offsets = reader.offsets();
        let mut from = offsets.log_start;
        let mut all = Vec::new();
        while from < offsets.high_watermark {
            let read = reader.read(from, offsets.high_watermark, 1500, FirstBatch::Always);
            let bytes: Bytes = self.storage.runtime.block_on(read).unwrap().pieces.concat().into();
            let Some(last) = Batch::all_in(&bytes).pop() else { break };
            from = last.header.next_offset();
            all.extend_from_slice(&bytes);
        }
        all.into()
    }

    /// Checks that there are no unused files.
    fn check_files(&mut self) {
        let known = (0..TOPICS).flat_map(|n| {
            let partition = self.partition(n);
            let on_disk = partition.on_disk_for_test();
            let paths = on_disk.segments.states().into_iter().map(|s| on_disk.segments.path_of(&s));
            paths.flat_map(files_of).collect::<Vec<_>>()
        });
        let known: Vec<PathBuf> = known.collect();
        for path in self.storage.files() {
            assert!(known.contains(&path), "{} is left behind", path.display());
        }
    }

    fn check(&mut self) {
        self.storage.assert_not_failed();
        for n in 0..TOPICS {
            self.check_offsets(n);
            self.check_reads(n);
            self.check_committed(n);
            self.check_times(n);
            self.stretches(n);
        }
    }

    fn check_offsets(&self, topic: usize) {
        let partition = self.partition(topic);
        let log = &self.topics[topic].log;
        let offsets = partition.clone().offsets();
        let all = (offsets.log_start, offsets.last_stable, offsets.high_watermark, offsets.log_end);
        assert_eq!(all, (log.start, log.last_stable(), log.end(), log.end()));
        let epochs: BTreeMap<Offset, LeaderEpoch> =
            log.visible().map(|b| (b.base().max(log.start), b.header.leader_epoch)).collect();
        for (offset, epoch) in epochs {
            assert_eq!(
                partition.state_for_test().log.leader_epochs().epoch_for(offset),
                Some(epoch),
                "offset {offset}"
            );
        }
        let segment_end = partition.state_for_test().log.segment_end();
        let uncopied = log.visible().filter(|b| b.header.next_offset() > segment_end);
        let uncopied: usize = uncopied.map(|b| b.bytes.len()).sum();
        // A run that is partially deleted counts completely.
        assert!(partition.wal_only_bytes() >= uncopied as u64);
        if segment_end > log.start || log.start == 0 {
            assert_eq!(partition.wal_only_bytes(), uncopied as u64);
        }
    }

    fn check_reads(&mut self, topic: usize) {
        let reader = self.partition(topic);
        let log = &self.topics[topic].log;
        let runtime = &self.storage.runtime;
        for from in log.start - 1..=log.end() + 1 {
            let max_bytes = [1, 700, 4000, 1 << 20][(from as usize).wrapping_add(self.step) % 4];
            let first_batch =
                if (from + self.step as i64 / 4) % 3 > 0 { FirstBatch::Always } else { FirstBatch::IfItFits };
            let read = runtime.block_on(reader.read(from, log.end(), max_bytes, first_batch));
            if from < log.start || from > log.end() {
                assert!(matches!(read, Err(ReadError::OutOfRange { .. })), "{read:?} from {from}");
                continue;
            }
            let read = read.unwrap().pieces.concat();
            let wanted = log.read(from);
            let first = wanted.first().map_or(0, Bytes::len);
            let is_expected = first > 0 && (first_batch == FirstBatch::Always || first <= max_bytes);
            assert_eq!(read.is_empty(), !is_expected, "from {from}, {max_bytes} bytes, {first_batch:?}");
            assert!(read.len() <= max_bytes.max(first));
            let mut rest = &read[..];
            for batch in wanted {
                if rest.is_empty() {
                    break;
                }
                rest = rest.strip_prefix(&batch[..]).unwrap_or_else(|| {
                    panic!(
                        "from {from}: not {:?} but {:?}",
                        Batch::all_in(&batch),
                        Batch::all_in(&read.clone().into())
                    )
                });
            }
            assert_eq!(rest, b"", "more than expected");
        }
    }

    /// A consumer with `read_committed` gets all committed records and no others, from any offset and with any read size.
    fn check_committed(&mut self, topic: usize) {
        let reader = self.partition(topic);
        let log = &self.topics[topic].log;
        let (runtime, end) = (&self.storage.runtime, log.last_stable());
        for from in log.start..end {
            let max_bytes = [1, 700, 4000][(from as usize).wrapping_add(self.step) % 3];
            let read =
                runtime.block_on(reader.read_committed(from, end, max_bytes, FirstBatch::Always)).unwrap();
            let batches = Batch::all_in(&read.pieces.concat().into());
            assert!(
                batches.iter().all(|b| b.header.next_offset() <= end),
                "from {from}: beyond the last stable offset"
            );
            let first = log.visible().find(|b| b.header.next_offset() > from);
            let is_expected = first.is_some_and(|first| first.header.next_offset() <= end);
            assert_eq!(!batches.is_empty(), is_expected, "from {from}");
            assert_eq!(consumed(&batches, &read.aborted), log.decided(&batches), "from {from}");
        }
    }

    fn check_times(&mut self, topic: usize) {
        let reader = self.partition(topic);
        let (log, runtime) = (&self.topics[topic].log, &self.storage.runtime);
        let now_ms = self.storage.now_ms();
        for end in [log.end(), log.last_stable()] {
            for age_ms in
                [i64::MAX / 2, 1_000_000, 400_000 + self.step as i64 * 7_919, 0, -50_000, -1_000_000]
            {
                let timestamp = (now_ms.saturating_sub(age_ms)).max(0);
                let found = runtime.block_on(reader.offset_for_timestamp(timestamp, end)).unwrap();
                let found = found.map(|f| (f.offset, f.timestamp));
                assert_eq!(found, log.search(timestamp, end), "{timestamp} below {end}");
            }
            let latest = runtime.block_on(reader.max_timestamp(end)).unwrap();
            assert_eq!(latest.map(|f| (f.offset, f.timestamp)), log.latest(end), "below {end}");
        }
    }
}
