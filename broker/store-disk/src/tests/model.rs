//! The model of one partition: a list of batches, which only retention, DeleteRecords and compaction can remove.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc, NO_TIMESTAMP, RecordIter};
use chronik_logic_data::log::EndMarker;
use chronik_logic_data::log::retention::Stretch;
use chronik_logic_data::metadata::TopicConfig;

use crate::segments::records_of;

/// The number of batches of a producer for which duplicates are recognized.
const RECOGNISED: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub timestamp: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
}

/// A batch as stored in the log.
#[derive(Clone, Debug)]
pub struct Batch {
    pub header: BatchHeader,
    pub bytes: Bytes,
    pub records: BTreeMap<Offset, Record>,
    /// The marker in a control batch, unless compaction has removed it.
    pub marker: Option<EndMarker>,
}

impl Batch {
    fn of(header: BatchHeader, bytes: Bytes) -> Batch {
        let opened = records_of(&header, &bytes).unwrap();
        let records = RecordIter::decompressed(&header, &opened).map(Result::unwrap).map(|r| {
            let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
            (r.offset, Record { timestamp: r.timestamp, key: owned(r.key), value: owned(r.value) })
        });
        Batch { header, records: records.collect(), marker: EndMarker::of(&header, &bytes), bytes }
    }

    /// Parses complete batches, and verifies their checksums.
    pub fn all_in(bytes: &Bytes) -> Vec<Batch> {
        let found = Batches::new(bytes, Crc::Check).map(Result::unwrap);
        found.map(|(header, range)| Batch::of(header, bytes.slice(range))).collect()
    }

    pub fn base(&self) -> Offset {
        self.header.base_offset
    }

    fn has_tombstones(&self) -> bool {
        self.records.values().any(|r| r.value.is_none())
    }
}

/// The expected result of sending a batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Expected {
    New,
    Duplicate(Offset),
    Refused(i16),
}

/// A compaction pass, which collected the keys from `dirty_from` on, and rewrote everything before `end`.
pub struct Pass {
    pub dirty_from: Offset,
    pub end: Offset,
    pub now_ms: i64,
    pub delete_retention_ms: i64,
    /// Whether the pass was completed.
    pub is_complete: bool,
}

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Log {
    pub start: Offset,
    /// The expected contents, including deleted batches.
    batches: Vec<Batch>,
    /// All batches that were ever accepted, as they were sent.
    sent: Vec<Batch>,
    /// The contents of the segments at the last checkpoint, and their end.
    checkpointed: Vec<Batch>,
    checkpointed_end: Offset,
}

impl Log {
    pub fn end(&self) -> Offset {
        self.sent.last().map_or(0, |last| last.header.next_offset())
    }

    /// The batches that are not completely deleted.
    pub fn visible(&self) -> impl Iterator<Item = &Batch> {
        self.batches.iter().filter(|b| b.header.next_offset() > self.start)
    }

    /// The bytes that a reader gets from `from` on, batch by batch.
    pub fn read(&self, from: Offset) -> Vec<Bytes> {
        self.visible().filter(|b| b.header.next_offset() > from).map(|b| b.bytes.clone()).collect()
    }

    /// The first record with this timestamp or a later one, below the offset `end`.
    pub fn search(&self, timestamp: i64, end: Offset) -> Option<(Offset, i64)> {
        let mut records = self.records().map(|(offset, record)| (*offset, record.timestamp));
        records.find(|(_, time)| *time >= timestamp).filter(|(offset, _)| *offset < end)
    }

    /// The first record with the latest timestamp, below the offset `end`.
    pub fn latest(&self, end: Offset) -> Option<(Offset, i64)> {
        let records = self.records().filter(|(offset, _)| **offset < end);
        let latest = records.map(|(_, record)| record.timestamp).filter(|time| *time >= 0).max()?;
        self.search(latest, end)
    }

    fn records(&self) -> impl Iterator<Item = (&Offset, &Record)> {
        self.visible().flat_map(|b| &b.records).filter(|(offset, _)| **offset >= self.start)
    }

    /// The base offsets of the batches that are not in a segment.
    pub fn bases_from(&self, segment_end: Offset) -> Vec<Offset> {
        self.sent.iter().map(Batch::base).filter(|base| *base >= segment_end).collect()
    }

    /// One of the batches ever sent, as its producer sent it. `None` for a marker, which clients do not send.
    pub fn again(&self, which: usize) -> Option<Vec<u8>> {
        let sent = self.sent.get(which.checked_rem(self.sent.len())?)?;
        sent.marker.is_none().then_some(())?;
        let mut bytes = sent.bytes.to_vec();
        bytes[..8].fill(0);
        bytes[12..16].fill(0xff);
        Some(bytes)
    }

    fn all_of(&self, id: ProducerId) -> impl DoubleEndedIterator<Item = &Batch> {
        self.sent.iter().filter(move |sent| sent.header.producer_id == id)
    }

    fn epoch_of(&self, id: ProducerId) -> Option<ProducerEpoch> {
        self.all_of(id).next_back().map(|last| last.header.producer_epoch)
    }

    /// All batches of records that a producer ever sent with its latest epoch.
    fn batches_of(&self, id: ProducerId) -> Vec<&BatchHeader> {
        let newest = self.epoch_of(id);
        let records = self.all_of(id).map(|sent| &sent.header).filter(|header| !header.is_control());
        records.filter(|header| Some(header.producer_epoch) == newest).collect()
    }

    /// A producer's epoch, and its next sequence.
    pub fn next_of(&self, producer: i64) -> Option<(i16, i32)> {
        let id = ProducerId(producer);
        let epoch = self.epoch_of(id)?;
        Some((epoch.0, self.batches_of(id).pop().map_or(0, |newest| newest.last_sequence() + 1)))
    }

    /// The coordinator epoch in a producer's last marker.
    pub fn coordinator_of(&self, producer: i64) -> Option<i32> {
        self.all_of(ProducerId(producer)).rev().find_map(|sent| sent.marker).map(|m| m.coordinator_epoch)
    }

    /// The outcome of each transactional batch, by base offset: committed, aborted, or `None` if not decided yet.
    pub fn outcomes(&self) -> BTreeMap<Offset, Option<bool>> {
        let mut outcomes = BTreeMap::new();
        let mut open: HashMap<ProducerId, Vec<Offset>> = HashMap::new();
        for Batch { header, marker, .. } in &self.sent {
            match marker {
                Some(marker) => {
                    let ended = open.remove(&header.producer_id).unwrap_or_default();
                    outcomes.extend(ended.into_iter().map(|base| (base, Some(marker.commit))));
                }
                None if header.is_transactional() => {
                    outcomes.insert(header.base_offset, None);
                    open.entry(header.producer_id).or_default().push(header.base_offset);
                }
                None => {}
            }
        }
        outcomes
    }

    /// The last stable offset.
    pub fn last_stable(&self) -> Offset {
        let undecided = self.outcomes().into_iter().find(|(_, outcome)| outcome.is_none());
        undecided.map_or(self.end(), |(first, _)| first.max(self.start))
    }

    /// The committed ones of some batches.
    pub fn decided(&self, batches: &[Batch]) -> Vec<Offset> {
        let outcomes = self.outcomes();
        let records = batches.iter().filter(|b| !b.header.is_control());
        let committed =
            records.filter(|b| outcomes.get(&b.base()).is_none_or(|outcome| *outcome == Some(true)));
        committed.map(Batch::base).collect()
    }

    /// The expected result of sending a batch, by the rules for idempotent and transactional producers.
    pub fn expected(&self, header: &BatchHeader, marker: Option<EndMarker>) -> Expected {
        if !header.has_producer() {
            return Expected::New;
        }
        let id = header.producer_id;
        let (epoch, known) = (self.epoch_of(id), self.batches_of(id));
        let same = |old: &&&BatchHeader| {
            (old.producer_epoch, old.base_sequence, old.record_count)
                == (header.producer_epoch, header.base_sequence, header.record_count)
        };
        if let Some(first) = known.iter().rev().take(RECOGNISED).find(same).filter(|_| marker.is_none()) {
            return Expected::Duplicate(first.base_offset);
        }
        let next = known.last().filter(|last| last.producer_epoch == header.producer_epoch);
        let next = next.map_or(0, |last| last.last_sequence() + 1);
        let coordinator = self.coordinator_of(id.0);
        match marker {
            _ if epoch.is_some_and(|epoch| header.producer_epoch < epoch) => Expected::Refused(47),
            Some(marker) if coordinator.is_some_and(|known| marker.coordinator_epoch < known) => {
                Expected::Refused(52)
            }
            Some(_) => Expected::New,
            None if epoch.is_some() && header.base_sequence != next => Expected::Refused(45),
            None if !header.is_transactional() && self.is_open(id) => Expected::Refused(48),
            None => Expected::New,
        }
    }

    /// The marker for a transaction that the producer of this new batch has left open in an earlier epoch.
    pub fn abort_before(&self, header: &BatchHeader) -> Option<EndMarker> {
        let producer_id = header.producer_id;
        let producer_epoch = self.epoch_of(producer_id).filter(|epoch| *epoch < header.producer_epoch)?;
        let coordinator_epoch = self.coordinator_of(producer_id.0).unwrap_or(-1);
        self.is_open(producer_id).then_some(EndMarker {
            producer_id,
            producer_epoch,
            coordinator_epoch,
            commit: false,
        })
    }

    /// Whether a producer has an open transaction.
    fn is_open(&self, id: ProducerId) -> bool {
        let last = self.all_of(id).rev().find(|sent| sent.header.is_transactional());
        last.is_some_and(|last| last.marker.is_none())
    }

    /// The batch that preserves the state of each producer: its last one with records, or else its last marker.
    fn last_of(&self) -> HashMap<ProducerId, Offset> {
        let ids: HashSet<ProducerId> = self.sent.iter().map(|sent| sent.header.producer_id).collect();
        let last = |id: ProducerId| match self.batches_of(id).pop() {
            Some(records) => records.base_offset,
            None => self.all_of(id).next_back().map_or(-1, Batch::base),
        };
        ids.into_iter().map(|id| (id, last(id))).collect()
    }

    /// Adds batches to which offsets have been assigned.
    pub fn append(&mut self, bytes: &Bytes) {
        for batch in Batch::all_in(bytes) {
            assert_eq!(batch.base(), self.end(), "offsets are dense");
            self.sent.push(batch.clone());
            self.batches.push(batch);
        }
    }

    /// Notes a checkpoint with this end of the segments.
    pub fn checkpointed(&mut self, segment_end: Offset) {
        let below = self.batches.iter().filter(|b| b.base() < segment_end);
        (self.checkpointed, self.checkpointed_end) = (below.cloned().collect(), segment_end);
    }

    /// Notes a crash. Compaction since the last checkpoint is undone, and unacknowledged batches from `end` on are lost.
    pub fn crashed(&mut self, acknowledged: Offset, end: Offset) {
        assert!(end >= acknowledged, "acknowledged records are lost: {acknowledged} to {end}");
        self.sent.retain(|b| b.base() < end);
        assert_eq!(self.end(), end, "a batch was cut in two");
        let later = self.sent.iter().filter(|b| b.base() >= self.checkpointed_end).cloned();
        self.batches = self.checkpointed.iter().cloned().chain(later).collect();
    }

    /// The expected start of the log after retention, given the parts of the log (`stretches`) to which it applies.
    pub fn retained_from(&self, stretches: &[Stretch], config: &TopicConfig, now_ms: i64) -> Offset {
        if !config.cleanup.delete {
            return self.start;
        }
        let is_old = |s: &Stretch| {
            let time = if s.max_timestamp == NO_TIMESTAMP { s.written_ms } else { Some(s.max_timestamp) };
            config.retention_ms >= 0 && time.is_some_and(|time| now_ms - time > config.retention_ms)
        };
        let bytes_from = |n: usize| stretches[n..].iter().map(|s| s.bytes as i64).sum::<i64>();
        let may_go = |n: &usize| {
            let by_age = stretches[..*n].iter().all(is_old);
            let by_size = config.retention_bytes >= 0
                && (config.retention_bytes == 0 || stretches[..*n].iter().all(|s| s.is_closed_segment))
                && bytes_from(*n) >= config.retention_bytes;
            by_age || by_size
        };
        let most = (1..=stretches.len()).filter(may_go).max();
        most.map_or(self.start, |n| stretches[n - 1].end_offset.max(self.start))
    }

    /// The expected size and latest timestamp of a segment. `None` if a part of it is deleted.
    pub fn stretch(&self, base: Offset, end: Offset) -> Option<(u64, i64)> {
        if base < self.start {
            return None;
        }
        let inside = self.batches.iter().filter(|b| b.base() >= base && b.base() < end);
        let latest = inside.clone().map(|b| b.header.max_timestamp).max().unwrap_or(NO_TIMESTAMP);
        Some((inside.map(|b| b.bytes.len() as u64).sum(), latest))
    }

    /// Checks the result of a compaction pass, where `found` are the batches that can be read now. The newest record of each
    /// key must be there, and all records that had to be removed must be gone.
    pub fn compacted(&mut self, pass: &Pass, found: Vec<Batch>) {
        let outcomes = self.outcomes();
        let is_aborted = |batch: &Batch| outcomes.get(&batch.base()) == Some(&Some(false));
        let mut latest: HashMap<&[u8], Offset> = HashMap::new();
        let dirty = self.visible().filter(|b| b.base() >= pass.dirty_from && b.base() < pass.end);
        let dirty = dirty.filter(|b| !b.header.is_control() && !is_aborted(b));
        for (offset, record) in dirty.flat_map(|b| &b.records) {
            if let Some(key) = &record.key {
                latest.insert(key, *offset);
            }
        }
        let mut found_by_base: HashMap<Offset, &Batch> = found.iter().map(|b| (b.base(), b)).collect();
        let last_of = self.last_of();
        assert!(pass.end <= self.last_stable(), "open transactions must not be compacted");
        for old in self.visible() {
            let new = found_by_base.remove(&old.base());
            if old.header.is_control() {
                self.marker_compacted(pass, old, new, last_of[&old.header.producer_id] == old.base());
                continue;
            }
            let horizon = old.header.delete_horizon_ms();
            for (offset, record) in &old.records {
                let superseded = match &record.key {
                    None => true,
                    Some(key) => latest.get(&key[..]).is_some_and(|newest| newest > offset),
                };
                let expired = record.value.is_none() && horizon.is_some_and(|horizon| pass.now_ms >= horizon);
                let goes = *offset < pass.end && (superseded || expired || is_aborted(old));
                match new.and_then(|new| new.records.get(offset)) {
                    Some(kept) => {
                        assert_eq!(kept, record, "offset {offset}");
                        assert!(!goes || !pass.is_complete, "offset {offset} should be gone: {record:?}");
                    }
                    None => assert!(goes, "offset {offset} is lost: {record:?}"),
                }
            }
            let Some(new) = new else {
                let stays = old.header.has_producer() && last_of[&old.header.producer_id] == old.base();
                assert!(!stays, "the last batch of producer {} is gone", old.header.producer_id);
                continue;
            };
            let facts = |b: &Batch| {
                let h = &b.header;
                (h.last_offset(), h.leader_epoch, h.producer_id, h.producer_epoch, h.base_sequence)
            };
            assert_eq!(facts(new), facts(old));
            assert!(new.records.keys().all(|offset| old.records.contains_key(offset)));
            if new.has_tombstones() && old.base() < pass.end && pass.is_complete {
                let now = pass.now_ms + pass.delete_retention_ms;
                assert_eq!(new.header.delete_horizon_ms(), horizon.or(Some(now)));
            }
            if new.records.len() == old.records.len() && new.header.delete_horizon_ms() == horizon {
                assert_eq!(new.bytes, old.bytes, "the batch of offset {} was touched", old.base());
            }
        }
        assert!(found_by_base.is_empty(), "batches that nobody sent: {found_by_base:?}");
        let start = self.start;
        self.batches.retain(|b| b.header.next_offset() <= start);
        self.batches.extend(found);
    }

    /// Checks the marker of a transaction. It must be kept as long as records of its transaction exist, and after that as
    /// long as a tombstone.
    fn marker_compacted(&self, pass: &Pass, old: &Batch, new: Option<&Batch>, is_last: bool) {
        let base = old.base();
        let before = self.all_of(old.header.producer_id).rev().filter(|sent| sent.base() < base);
        let records = before.take_while(|sent| sent.marker.is_none()).filter(|b| b.header.is_transactional());
        let records: HashSet<Offset> = records.map(Batch::base).collect();
        let left: Vec<&Batch> = self.batches.iter().filter(|b| records.contains(&b.base())).collect();
        let horizon = old.header.delete_horizon_ms();
        let is_over = horizon.is_some_and(|horizon| pass.now_ms >= horizon);
        let is_empty = old.records.is_empty();
        let Some(new) = new else {
            // Deleted batches may still exist in a segment, which the model does not know.
            let deleted = left.iter().all(|b| b.header.next_offset() <= self.start);
            assert!(base < pass.end && deleted && !is_last, "the marker at {base} is lost");
            assert!(is_over || is_empty, "the marker at {base} went too early");
            return;
        };
        if new.bytes == old.bytes {
            let had_to_change = pass.is_complete && base < pass.end && left.is_empty();
            let waits = horizon.is_some() && !is_over || is_empty;
            assert!(!had_to_change || waits, "the marker at {base} should have been changed");
        } else if new.records.is_empty() {
            assert!(is_over, "the marker at {base} was emptied too early");
        } else {
            assert_eq!((new.records.clone(), new.marker), (old.records.clone(), old.marker));
            let now = pass.now_ms + pass.delete_retention_ms;
            assert_eq!((horizon, new.header.delete_horizon_ms()), (None, Some(now)));
        }
    }
}
