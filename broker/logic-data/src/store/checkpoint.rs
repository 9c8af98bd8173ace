//! The checkpoint: the write-ahead log is no longer needed below its position.
//!
//! Order of events (invariant 11): segments are synced, then the checkpoint that describes them is written and
//! synced, and only then are WAL files recycled. A checkpoint never refers to bytes that might be lost: whatever a
//! segment file holds beyond `bytes` is overwritten from the WAL, unless a later [item](super::bypass_item) vouches for it.
//!
//! A large checkpoint has only what differs from its *base*, a full checkpoint in a separate file, which is seldom replaced.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, TopicIdPartition, WalPosition,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::compaction::ClosedSegment;
use crate::log::retention::Stretch;
use crate::log::{
    AbortedTransaction, Ended, LeaderEpochs, Loss, PartitionLog, ProducerStateMap, Removals, SegmentsEnd,
    SnapshotError, UndoLog,
};
use crate::simulated_bug;

/// Version 1 had neither segment revisions nor compaction, version 2 no transactions, version 3 only partitions with one
/// replica.
const VERSION: u32 = 4;
/// The version of checkpoints that have a base.
const VERSION_OF_CHANGES: u32 = 5;

/// The synced part of a segment file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentState {
    pub base_offset: Offset,
    /// The synced length of the file, in whole batches.
    pub bytes: u64,
    /// The offset after its last batch.
    pub end_offset: Offset,
    /// The largest timestamp in it, ms since 1970; -1 for none.
    pub max_timestamp: i64,
    /// Whether `max_timestamp` and the index include records whose batch has no latest timestamp in its header. Earlier programs
    /// left them out. The scrub adds them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_all_timestamps: bool,
    /// The largest timestamp of its first batch, ms since 1970; -1 for none or unknown.
    #[serde(default = "unknown")]
    pub first_timestamp: i64,
    /// When it was created, ms since 1970; -1 if unknown.
    #[serde(default = "unknown")]
    pub begun_ms: i64,
    /// When it was last written to, ms since 1970; -1 if unknown.
    #[serde(default = "unknown")]
    pub written_ms: i64,
    /// When all of it was last read and verified, ms since 1970; -1 for never, 0 if damage was found since.
    #[serde(default = "unknown", skip_serializing_if = "is_unknown")]
    pub verified_ms: i64,
    /// How often the cleaner has rewritten it. Part of the file's name.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u32,
    /// Whether it was written without a gap between its offsets. Then a gap is damage: no checksum covers the offset of a batch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dense: bool,
    /// Whether the file is in the partition's fallback directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_fallback: bool,
}

impl SegmentState {
    /// An empty segment.
    pub fn empty(base_offset: Offset) -> SegmentState {
        SegmentState {
            base_offset,
            bytes: 0,
            end_offset: base_offset,
            max_timestamp: unknown(),
            has_all_timestamps: true,
            first_timestamp: unknown(),
            begun_ms: unknown(),
            written_ms: unknown(),
            verified_ms: unknown(),
            revision: 0,
            is_dense: false,
            in_fallback: false,
        }
    }

    /// The end of the last of these files that has nothing from `offset` on.
    pub fn end_before(files: &[SegmentState], offset: Offset) -> SegmentsEnd {
        let last = files.iter().rfind(|file| file.end_offset <= offset);
        last.map_or_else(SegmentsEnd::default, |file| SegmentsEnd {
            offset: file.end_offset,
            bytes: file.bytes,
        })
    }

    /// The time from which its age is counted. Records with an unknown timestamp are as old as the last write.
    fn newest_ms(&self) -> i64 {
        if self.has_all_timestamps { self.max_timestamp } else { self.max_timestamp.max(self.written_ms) }
    }

    /// What compaction needs to know about it.
    pub fn to_closed_segment(&self) -> ClosedSegment {
        ClosedSegment {
            base_offset: self.base_offset,
            end_offset: self.end_offset,
            bytes: self.bytes,
            first_timestamp: self.first_timestamp,
            max_timestamp: self.newest_ms(),
        }
    }

    /// What retention needs to know about it.
    pub fn stretch(&self, is_closed_segment: bool) -> Stretch {
        Stretch {
            end_offset: self.end_offset,
            bytes: self.bytes,
            max_timestamp: self.newest_ms(),
            written_ms: Some(self.written_ms).filter(|ms| *ms >= 0),
            is_closed_segment,
        }
    }
}

fn unknown() -> i64 {
    -1
}

fn is_unknown(ms: &i64) -> bool {
    *ms == unknown()
}

fn is_start(position: &u64) -> bool {
    *position == 0
}

fn is_zero(n: &u32) -> bool {
    *n == 0
}

/// The state of a partition at the checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionState {
    pub log_start: Offset,
    /// Everything below is in segments.
    pub segment_end: Offset,
    /// Oldest first.
    pub segments: Vec<SegmentState>,
    pub leader_epochs: LeaderEpochs,
    /// The producer state at `segment_end`, without a limit.
    pub producers: Option<ProducerStateMap>,
    /// The aborted transactions that the producer state covers, ordered by their markers.
    pub aborted: Vec<AbortedTransaction>,
    /// Everything below has been compacted.
    pub cleaned_to: Offset,
    /// Why the partition must not be served: records are known to be lost.
    pub fenced: Option<String>,
    /// What a fenced partition lacks, if a start has found the damage.
    pub loss: Option<Loss>,
    /// [`PartitionLog::is_incomplete`]
    pub incomplete: bool,
    /// `None` for a partition with one replica: everything in its log is committed.
    pub high_watermark: Option<Offset>,
    /// The transactions that the producer state covers and whose markers are not committed, ordered by their markers.
    pub uncommitted: Vec<Ended>,
    /// The undo entries for the batches that the producer state covers and that are not committed.
    pub undo: UndoLog,
    pub removals: Removals,
    /// Entries of the partition before this position of the WAL do not count: the log was truncated there.
    pub truncated_at: WalPosition,
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    pub position: WalPosition,
    pub partitions: BTreeMap<TopicIdPartition, PartitionState>,
}

/// A whole checkpoint that is in a file of its own.
pub struct Base {
    checkpoint: Checkpoint,
    crc: u32,
}

/// Why a checkpoint file cannot be read.
#[derive(Debug, Error)]
pub enum CheckpointError {
    #[error("the checkpoint is damaged: its checksum does not match")]
    Crc,
    #[error("the checkpoint has no checksum line")]
    NoCrc,
    #[error("the checkpoint is malformed: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the checkpoint has format version {0}, which is newer than this program supports")]
    Newer(u32),
    #[error("cannot read the producer state of {0}: {1}")]
    Producers(TopicIdPartition, SnapshotError),
    #[error("the producer state of {0} is not hexadecimal")]
    Hex(TopicIdPartition),
    #[error("the checkpoint needs the file {0} beside it, which is missing or damaged. Restore this file")]
    Base(String),
}

/// The file format: a line with the checksum, followed by JSON, so that it is readable for humans.
#[derive(Serialize, Deserialize)]
struct File<Rows> {
    version: u32,
    position: u64,
    /// The checksum of the base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base: Option<u32>,
    /// Partitions of the base that no longer exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removed: Vec<(TopicId, i32)>,
    partitions: Rows,
}

/// Rows that are made one at a time while they are written. Together they would take more memory than the file.
struct LazyRows<I>(I);

impl<I: Iterator<Item = Row> + Clone> Serialize for LazyRows<I> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

#[derive(Serialize, Deserialize)]
struct Row {
    topic_id: TopicId,
    partition: i32,
    log_start: Offset,
    segment_end: Offset,
    segments: Vec<SegmentState>,
    leader_epochs: Vec<(i32, Offset)>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    producers: String,
    /// If this is set, `producers` has only those that differ from the base, and these are gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    producers_gone: Option<Vec<ProducerId>>,
    /// Producer, first and last offset, last stable offset.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aborted: Vec<(ProducerId, Offset, Offset, Offset)>,
    #[serde(default)]
    cleaned_to: Offset,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fenced: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    loss: Option<Loss<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    high_watermark: Option<Offset>,
    /// As `aborted`, then the producer's epoch before the marker, and whether it committed the transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    uncommitted: Vec<(ProducerId, Offset, Offset, Offset, i16, bool)>,
    #[serde(default, skip_serializing_if = "is_start")]
    truncated_at: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    incomplete: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    undo: String,
    /// Missing if the log was never compacted, or if an earlier program has written the checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removals: Option<Removals>,
}

impl Checkpoint {
    /// The position that a checkpoint may record: that of the oldest entry that is not in a synced segment yet, or
    /// `delivered` if there is none. `delivered` must be read before the partitions are.
    pub fn position_for(
        delivered: WalPosition,
        oldest_needed: impl IntoIterator<Item = WalPosition>,
    ) -> WalPosition {
        oldest_needed.into_iter().fold(delivered, WalPosition::min)
    }

    /// Whether this is the file name of a base, or of one that was not written completely.
    pub fn is_base_name(name: &str) -> bool {
        let crc = name.trim_end_matches(".tmp").strip_prefix("checkpoint-");
        crc.is_some_and(|crc| crc.len() == 8 && crc.bytes().all(|digit| digit.is_ascii_hexdigit()))
    }

    pub fn encode(&self) -> Vec<u8> {
        seal(&File {
            version: VERSION,
            position: self.position.0,
            base: None,
            removed: Vec::new(),
            partitions: LazyRows(self.partitions.iter().map(|(id, p)| Row::of(id, p, None))),
        })
    }

    /// Encodes only what differs from `base`.
    pub fn encode_changes(&self, base: &Base) -> Vec<u8> {
        let old = &base.checkpoint.partitions;
        let changed = self.partitions.iter().filter(|(id, p)| old.get(id) != Some(p));
        let removed = old.keys().filter(|id| !self.partitions.contains_key(id));
        seal(&File {
            version: VERSION_OF_CHANGES,
            position: self.position.0,
            base: Some(base.crc),
            removed: removed.map(|id| (id.topic_id, id.partition)).collect(),
            partitions: LazyRows(changed.map(|(id, p)| Row::of(id, p, old.get(id)))),
        })
    }

    /// `read_base` returns the file of a name, if the checkpoint has a base.
    pub fn decode(
        bytes: &[u8],
        read_base: &mut dyn FnMut(&str) -> Option<Vec<u8>>,
    ) -> Result<Checkpoint, CheckpointError> {
        let (crc, json) = split(bytes).ok_or(CheckpointError::NoCrc)?;
        if crc32c::crc32c(json) != crc {
            return Err(CheckpointError::Crc);
        }
        let file = parse(json)?;

        let mut partitions = match file.base {
            Some(base_crc) => Checkpoint::decode_base(base_crc, read_base)?.partitions,
            None => BTreeMap::new(),
        };
        for (topic_id, partition) in file.removed {
            partitions.remove(&TopicIdPartition { topic_id, partition });
        }
        for row in file.partitions {
            let id = TopicIdPartition { topic_id: row.topic_id, partition: row.partition };
            let state = row.into_state(id, partitions.remove(&id), crc)?;
            partitions.insert(id, state);
        }
        Ok(Checkpoint { position: WalPosition(file.position), partitions })
    }

    /// The base with this checksum. It is complete: a base has no base of its own.
    fn decode_base(
        crc: u32,
        read_base: &mut dyn FnMut(&str) -> Option<Vec<u8>>,
    ) -> Result<Checkpoint, CheckpointError> {
        let name = base_name(crc);
        let bytes = read_base(&name).filter(|bytes| split(bytes).is_some_and(|(stated, _)| stated == crc));
        let base = bytes.and_then(|bytes| Checkpoint::decode(&bytes, &mut |_| None).ok());
        base.ok_or(CheckpointError::Base(name))
    }
}

/// Parses a checkpoint's JSON. That of a newer version is reported as such, even if it has another structure.
fn parse(json: &[u8]) -> Result<File<Vec<Row>>, CheckpointError> {
    let file = serde_json::from_slice::<File<Vec<Row>>>(json);
    let version = match &file {
        Ok(file) => file.version,
        Err(_) => serde_json::from_slice::<Versioned>(json).map_or(0, |versioned| versioned.version),
    };
    if version > VERSION_OF_CHANGES {
        return Err(CheckpointError::Newer(version));
    }
    Ok(file?)
}

impl Base {
    /// `encoded` is the result of [`Checkpoint::encode`].
    pub fn new(checkpoint: Checkpoint, encoded: &[u8]) -> Base {
        Base { checkpoint, crc: split(encoded).map_or(0, |(crc, _)| crc) }
    }

    pub fn file_name(&self) -> String {
        base_name(self.crc)
    }
}

fn base_name(crc: u32) -> String {
    format!("checkpoint-{crc:08x}")
}

fn seal(file: &File<impl Serialize>) -> Vec<u8> {
    let checksum_line = |crc: u32| format!("crc32c={crc:08x}\n").into_bytes();
    let mut bytes = checksum_line(0);
    let json_at = bytes.len();
    serde_json::to_writer(&mut bytes, file).expect("plain data can be serialised into memory");
    let line = checksum_line(crc32c::crc32c(&bytes[json_at..]));
    bytes[..json_at].copy_from_slice(&line);
    bytes
}

/// The checksum that a file states, and its JSON.
fn split(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (line, json) = bytes.split_at(bytes.iter().position(|b| *b == b'\n')?);
    let hex = std::str::from_utf8(line.strip_prefix(b"crc32c=")?).ok()?;
    Some((u32::from_str_radix(hex, 16).ok()?, json.get(1..)?))
}

impl Row {
    /// The reverse of [`Row::of`]. `base` is the partition's state in the base, and `crc` the checksum of this row's file.
    fn into_state(
        self,
        id: TopicIdPartition,
        base: Option<PartitionState>,
        crc: u32,
    ) -> Result<PartitionState, CheckpointError> {
        let undo = from_hex(&self.undo).ok_or(CheckpointError::Hex(id))?;
        let producers = self.decode_producers(id, base)?;
        let loss = match &self.loss {
            Some(loss) => Some(loss.with_producers(producers_from_hex(id, &loss.producers)?)),
            None => None,
        };

        let mut leader_epochs = LeaderEpochs::default();
        for (epoch, start) in self.leader_epochs {
            leader_epochs.assign(LeaderEpoch(epoch), start);
        }

        // Without a record of the removals, any compacted offset may have been one.
        let id_of_unknown = if self.cleaned_to > 0 { u64::from(crc) } else { 0 };
        let removals = self.removals.unwrap_or(Removals { exact_from: self.cleaned_to, id: id_of_unknown });

        Ok(PartitionState {
            log_start: self.log_start,
            segment_end: self.segment_end,
            segments: self.segments,
            leader_epochs,
            producers,
            aborted: self.aborted.into_iter().map(aborted).collect(),
            cleaned_to: self.cleaned_to,
            fenced: self.fenced,
            loss,
            high_watermark: self.high_watermark,
            uncommitted: self.uncommitted.into_iter().map(uncommitted).collect(),
            truncated_at: WalPosition(self.truncated_at),
            incomplete: self.incomplete,
            undo: UndoLog::decode(&undo).map_err(|e| CheckpointError::Producers(id, e))?,
            removals,
        })
    }

    /// All producers of the partition. The row may have only those that differ from `base`.
    fn decode_producers(
        &self,
        id: TopicIdPartition,
        base: Option<PartitionState>,
    ) -> Result<Option<ProducerStateMap>, CheckpointError> {
        if self.producers.is_empty() {
            return Ok(None);
        }
        let stored = producers_from_hex(id, &self.producers)?;
        let Some(gone) = &self.producers_gone else { return Ok(Some(stored)) };

        let before = base.and_then(|base| base.producers);
        let before = before.ok_or(CheckpointError::Producers(id, SnapshotError::Malformed))?;
        Ok(Some(before.with_changes(&stored, gone)))
    }

    /// The row for a partition. `base` is its state in the base, if the checkpoint has one.
    fn of(id: &TopicIdPartition, p: &PartitionState, base: Option<&PartitionState>) -> Row {
        // Producers are most of a checkpoint, so only their changes are stored where that is possible.
        let now_and_before = p.producers.as_ref().zip(base.and_then(|base| base.producers.as_ref()));
        let (changed, producers_gone) = now_and_before.map(|(now, before)| now.changes_since(before)).unzip();
        let stored = changed.as_ref().or(p.producers.as_ref());
        let producers = stored.map(|producers| to_hex(&producers.encode())).unwrap_or_default();

        Row {
            topic_id: id.topic_id,
            partition: id.partition,
            log_start: p.log_start,
            segment_end: p.segment_end,
            segments: p.segments.clone(),
            leader_epochs: p.leader_epochs.entries().iter().map(|e| (e.epoch.0, e.start_offset)).collect(),
            producers,
            producers_gone,
            aborted: p
                .aborted
                .iter()
                .map(|t| (t.producer_id, t.first_offset, t.last_offset, t.last_stable_offset))
                .collect(),
            cleaned_to: p.cleaned_to,
            fenced: p.fenced.clone(),
            loss: p.loss.as_ref().map(|loss| loss.with_producers(to_hex(&loss.producers.encode()))),
            high_watermark: p.high_watermark,
            uncommitted: p.uncommitted.iter().map(uncommitted_row).collect(),
            truncated_at: p.truncated_at.0,
            incomplete: p.incomplete,
            undo: to_hex(&p.undo.encode()),
            removals: (p.cleaned_to > 0 || p.removals != Removals::default()).then_some(p.removals),
        }
    }
}

impl PartitionState {
    /// The state of an open partition. `producers` is the state of the producers where its segments
    /// end ([`PartitionLog::producers_at_segment_end`]).
    pub fn of(
        log: &PartitionLog,
        producers: ProducerStateMap,
        segments: Vec<SegmentState>,
        cleaned_to: Offset,
    ) -> PartitionState {
        let end = producers.end_offset();
        let mut aborted: Vec<_> = log.transactions().aborted_below(end).collect();
        simulated_bug!(AbortIndexDropped => aborted.clear());

        PartitionState {
            log_start: log.log_start(),
            segment_end: end.max(log.log_start()),
            segments,
            leader_epochs: log.leader_epochs().clone(),
            producers: Some(producers.with_limit(usize::MAX)),
            aborted,
            cleaned_to,
            fenced: None,
            loss: log.loss().cloned(),
            // A truncation that this checkpoint completes replaces it.
            incomplete: log.is_incomplete() && !log.is_being_replaced(),
            high_watermark: log.has_other_replicas().then(|| log.high_watermark()),
            uncommitted: log.transactions().uncommitted_below(log.high_watermark(), end).collect(),
            undo: log.undo().below(end),
            removals: log.removals(),
            truncated_at: log.truncated_at(),
        }
    }

    /// Serves the partition again, without the records that are lost. Other replicas may have them.
    pub fn accept_loss(&mut self) {
        match &mut self.loss {
            // The broker lifts the fence when it has rebuilt the log.
            Some(loss) => loss.is_accepted = true,
            None => self.fenced = None,
        }
        self.incomplete |= self.high_watermark.is_some();

        // The damage may be in the newest segment, so it is verified, and new records get another one.
        if let Some(newest) = self.segments.last_mut() {
            newest.verified_ms = 0;
        }
    }

    /// The producer state at `segment_end`.
    pub fn producers(&self, max_producers: usize) -> ProducerStateMap {
        let none = || ProducerStateMap::new(self.segment_end, max_producers);
        self.producers.clone().map_or_else(none, |producers| producers.with_limit(max_producers))
    }
}

fn producers_from_hex(id: TopicIdPartition, text: &str) -> Result<ProducerStateMap, CheckpointError> {
    let bytes = from_hex(text).ok_or(CheckpointError::Hex(id))?;
    ProducerStateMap::decode(&bytes, usize::MAX).map_err(|e| CheckpointError::Producers(id, e))
}

fn aborted(row: (ProducerId, Offset, Offset, Offset)) -> AbortedTransaction {
    let (producer_id, first_offset, last_offset, last_stable_offset) = row;
    AbortedTransaction { producer_id, first_offset, last_offset, last_stable_offset }
}

fn uncommitted(row: (ProducerId, Offset, Offset, Offset, i16, bool)) -> Ended {
    let (producer_id, first_offset, last_offset, last_stable_offset, epoch, commit) = row;
    let transaction = aborted((producer_id, first_offset, last_offset, last_stable_offset));
    Ended { transaction, producer_epoch: ProducerEpoch(epoch), commit }
}

fn uncommitted_row(ended: &Ended) -> (ProducerId, Offset, Offset, Offset, i16, bool) {
    let t = &ended.transaction;
    let epoch = ended.producer_epoch.0;
    (t.producer_id, t.first_offset, t.last_offset, t.last_stable_offset, epoch, ended.commit)
}

fn to_hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    bytes
        .iter()
        .flat_map(|b| [DIGITS[usize::from(b >> 4)], DIGITS[usize::from(b & 15)]])
        .map(char::from)
        .collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> = text.chars().map(|c| c.to_digit(16).map(|d| d as u8)).collect::<Option<_>>()?;
    let (pairs, rest) = digits.as_chunks();
    rest.is_empty().then(|| pairs.iter().map(|[high, low]| high << 4 | low).collect())
}
