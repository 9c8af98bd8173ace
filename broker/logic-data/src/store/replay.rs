//! Rebuilds the partitions from the checkpoint and the write-ahead log after a restart.
//!
//! Replay skips what is in segments already, so the WAL may overlap with them. It adopts the segments that the items of
//! [bypassed](crate::flow::bypass) runs vouch for, and verifies those runs. Of a [damaged group](damaged_group), it
//! applies what is intact. A partition that has lost records, or may have, is fenced: it is not served until its [`Loss`]
//! is resolved.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, TopicIdPartition, WalPosition};
use chronik_base_protocol::record_batch::{Batches, Crc, EndMarker, NO_TIMESTAMP};

use super::bypass_item::BypassItem;
use super::checkpoint::{Checkpoint, PartitionState, SegmentState};
use super::damaged_group::{self, Part};
use crate::log::{
    self, EndedTransactions, LeaderEpochs, Loss, ProducerBudget, ProducerStateMap, Recovered, Run,
    SegmentsEnd, UndoLog, WalSpan,
};
use crate::simulated_bug;
use crate::wal::format::{EntryKind, Item};
use crate::wal::recovery::{FoundGroup, Hole, Remains, Row};

/// The files that hold the runs which have bypassed the WAL.
pub trait SegmentFiles {
    /// Reads a segment from a position up to its listed length, as far as the file reaches.
    ///
    /// # Errors
    /// The reason why it cannot be read.
    fn read(&mut self, id: TopicIdPartition, segment: &SegmentState, from: u64) -> Result<Vec<u8>, String>;

    /// Verifies the batches that a segment has got since its `earlier` state.
    ///
    /// # Errors
    /// What is damaged.
    fn verify(
        &mut self,
        id: TopicIdPartition,
        segment: &SegmentState,
        earlier: &SegmentState,
    ) -> Result<(), String>;
}

/// One file in memory, for tests.
impl SegmentFiles for &[u8] {
    fn read(&mut self, _: TopicIdPartition, _: &SegmentState, from: u64) -> Result<Vec<u8>, String> {
        Ok(self.get(from as usize..).unwrap_or_default().to_vec())
    }

    fn verify(
        &mut self,
        _: TopicIdPartition,
        segment: &SegmentState,
        earlier: &SegmentState,
    ) -> Result<(), String> {
        let added =
            self.get(earlier.bytes as usize..segment.bytes as usize).ok_or("the file is too short")?;
        Batches::new(added, Crc::Check).find_map(Result::err).map_or(Ok(()), |e| Err(e.to_string()))
    }
}

/// A partition after replay.
#[derive(Clone, Debug)]
pub struct Replayed {
    /// The state in which the log continues. For a fenced partition it ends after everything that was found.
    pub log: Recovered,
    /// The offset below which records are certainly committed, if the partition has other replicas.
    committed: Offset,
    pub segments: Vec<SegmentState>,
    /// The end of the segments in the checkpoint. Beyond it, only items of the WAL vouch for them.
    pub checkpointed_end: Offset,
    /// Everything below has been compacted.
    pub cleaned_to: Offset,
    /// The producer state at the end of the segments, from which the segment writer continues.
    pub segment_producers: ProducerStateMap,
    /// Why it must not be served.
    pub fenced: Option<String>,
    /// What it lacks. `None` also if it is fenced for another reason, or an earlier version has fenced it.
    pub loss: Option<Loss>,
    /// Whether records are missing that other replicas may have, if there are any.
    pub is_incomplete: bool,
    /// For a fenced partition: the runs found after its segments, possibly with gaps between them. They must be written
    /// to segments before the log is written again.
    pub salvaged: Vec<Run>,
    /// For a fenced partition: the runs of the WAL that the damaged end of its segments should have, too. They must be saved
    /// as well, since these segments may be unreadable.
    pub second_copies: Vec<Run>,
    /// The runs that have bypassed the WAL, and are missing or damaged in their segments.
    pub damaged_runs: Vec<String>,
}

impl Replayed {
    /// Lowers the high watermark for a partition with other replicas, whose log may not be fully committed.
    pub fn with_other_replicas(mut self) -> Replayed {
        self.log.high_watermark = self.committed;
        self.log.has_other_replicas = true;
        self
    }

    /// Fences the partition because of a file that the checkpoint lists, unless it is fenced already.
    pub fn fence(&mut self, why: String) {
        if self.fenced.is_none() {
            let intact = SegmentState::end_before(&self.segments, self.log.segment_end);
            let producers = self.segment_producers.clone().reaching(self.log.segment_end);
            self.loss = Some(Loss { is_end_unknown: self.is_incomplete, ..Loss::after(intact, producers) });
            self.is_incomplete = true;
            self.stop_serving(why);
        }
    }

    /// A log's tail has no gaps. So the runs of a fenced partition go to segments first, and its log continues after them.
    fn stop_serving(&mut self, why: String) {
        self.fenced = Some(why);
        self.salvaged = std::mem::take(&mut self.log.runs);
        self.log.segment_end = self.log.log_end;
    }
}

struct Partition {
    /// As in the checkpoint, but with the segments that items vouch for.
    state: PartitionState,
    checkpointed_end: Offset,
    segment_producers: ProducerStateMap,
    producers: ProducerStateMap,
    transactions: EndedTransactions,
    undo: UndoLog,
    epochs: LeaderEpochs,
    runs: Vec<Run>,
    log_start: Offset,
    /// The expected offset of the next append.
    next: Offset,
    fenced: Option<String>,
    /// A damaged part of the WAL may have held records of this partition, and no later entry has shown otherwise.
    possible_loss: Option<String>,
    /// The intact part and the holes so far. Without damage, the intact part grows with the segments.
    loss: Loss,
    /// Whether this replay has found damage.
    is_damaged: bool,
    damaged_runs: Vec<String>,
}

/// See the module documentation.
pub struct Replay {
    partitions: BTreeMap<TopicIdPartition, Partition>,
    deleted: std::collections::BTreeSet<TopicIdPartition>,
    /// Part of the WAL was lost, and it is unknown what it held.
    unknown_loss: Option<String>,
    max_producers: usize,
    /// The runs whose bytes are in memory, oldest first: the partition, the index among its runs, and the size.
    cached: VecDeque<(TopicIdPartition, usize, usize)>,
    cached_bytes: usize,
}

impl Replay {
    pub fn new(checkpoint: Checkpoint, max_producers: usize) -> Replay {
        let open = |(id, state): (TopicIdPartition, PartitionState)| {
            let producers = state.producers(max_producers);
            (id, Partition::new(state, producers))
        };
        let partitions = checkpoint.partitions.into_iter().map(open).collect();
        Replay {
            partitions,
            deleted: Default::default(),
            unknown_loss: None,
            max_producers,
            cached: VecDeque::new(),
            cached_bytes: 0,
        }
    }

    /// Forgets the least recent producers if the partitions know too many. Returns their number.
    pub fn limit_producers(&mut self, budget: ProducerBudget) -> usize {
        let counts = self.partitions.values().map(|partition| partition.producers.len()).collect();
        let Some(limit) = budget.limit(0, counts) else { return 0 };
        let forget = |partition: &mut Partition| {
            let forgotten = partition.producers.keep_most_recent(limit);
            partition.segment_producers.forget_all_but(&partition.producers);
            forgotten
        };
        self.partitions.values_mut().map(forget).sum()
    }

    fn partition(&mut self, id: TopicIdPartition) -> &mut Partition {
        let unknown_loss = &self.unknown_loss;
        let max_producers = self.max_producers;
        self.partitions.entry(id).or_insert_with(|| {
            let mut fresh =
                Partition::new(PartitionState::default(), ProducerStateMap::new(0, max_producers));
            fresh.possible_loss = unknown_loss.clone();
            fresh
        })
    }

    /// Forgets a partition, and ignores its later entries.
    fn delete(&mut self, id: TopicIdPartition) {
        self.partitions.remove(&id);
        self.deleted.insert(id);
    }

    /// Applies a complete group. `keep` is called with the bytes of each run, and returns them if they are to stay in
    /// memory, until [`Replay::evict`].
    pub fn group(
        &mut self,
        group: &FoundGroup<'_>,
        keep: &mut dyn FnMut(&[u8]) -> Option<Bytes>,
        files: &mut dyn SegmentFiles,
    ) {
        for item in group.items {
            self.item(item, group.body_position(item), group.body(item), keep, files);
        }
    }

    /// Applies an intact item whose `body` is at `position` in the WAL.
    fn item(
        &mut self,
        item: &Item,
        position: WalPosition,
        body: &[u8],
        keep: &mut dyn FnMut(&[u8]) -> Option<Bytes>,
        files: &mut dyn SegmentFiles,
    ) {
        if self.deleted.contains(&item.tp) {
            return;
        }
        match item.kind {
            EntryKind::Append => {
                let partition = self.partition(item.tp);
                let index = partition.runs.len();
                partition.append(item, position, body, keep);
                if partition.runs.get(index).is_some_and(|run| run.bytes.is_some()) {
                    self.cached.push_back((item.tp, index, body.len()));
                    self.cached_bytes += body.len();
                }
            }
            EntryKind::SegmentAppend => {
                self.partition(item.tp).append_in_segment(item, position, body, files)
            }
            EntryKind::LogStart => self.partition(item.tp).start_at(item.first, position),
            // The checkpoint says what was truncated.
            EntryKind::Truncate => {}
            // What was lost before a partition was created cannot have been its records.
            EntryKind::PartitionCreated => self.partition(item.tp).possible_loss = None,
            EntryKind::PartitionDeleted => self.delete(item.tp),
            // The metadata quorum has a log of its own.
            EntryKind::QuorumEntry
            | EntryKind::QuorumVote
            | EntryKind::QuorumTruncate
            | EntryKind::QuorumPurge => {}
        }
    }

    /// Drops the bytes of the oldest runs, until at most `bytes_max` are in memory.
    pub fn evict(&mut self, bytes_max: usize) {
        while self.cached_bytes > bytes_max
            && let Some((id, index, bytes)) = self.cached.pop_front()
        {
            self.cached_bytes -= bytes;
            if let Some(run) =
                self.partitions.get_mut(&id).and_then(|partition| partition.runs.get_mut(index))
            {
                run.bytes = None;
            }
        }
    }

    /// Handles a part of the log that was durable and is damaged. Applies what is intact in its `remains`, as [`Replay::group`]
    /// does, and fences the partitions that have lost records.
    pub fn hole(
        &mut self,
        hole: &Hole,
        remains: &Remains,
        keep: &mut dyn FnMut(&[u8]) -> Option<Bytes>,
        files: &mut dyn SegmentFiles,
    ) {
        let place = match hole.place {
            Some((slot, at)) => format!("WAL file {slot} at byte {at}"),
            None => "a missing WAL file".to_string(),
        };
        let Some(items) = &hole.named else { return self.lose_unknown(hole, &place) };

        for Part { item, is_intact } in damaged_group::divide(items, remains) {
            let position = WalPosition(hole.start.0 + u64::from(item.body_at));
            let body = remains.body(&item);
            if is_intact && (item.kind != EntryKind::SegmentAppend || describes_its_run(&item, body, files)) {
                self.item(&item, position, body, keep, files);
            } else {
                self.lose_item(&item, position, lost(hole.row, &place, &item));
            }
        }
    }

    /// Without a directory, any partition may have lost records, until a later entry of it continues without a gap.
    fn lose_unknown(&mut self, hole: &Hole, place: &str) {
        let why = format!(
            "{place}: {} bytes from position {} are damaged, and it is unknown what they held",
            hole.end.0 - hole.start.0,
            hole.start
        );
        // Entries from before a partition's last truncation do not count.
        for partition in
            self.partitions.values_mut().filter(|partition| hole.end > partition.state.truncated_at)
        {
            partition.possible_loss.get_or_insert_with(|| why.clone());
        }
        self.unknown_loss.get_or_insert(why);
    }

    /// Fences the partition of an item whose body at `position` is damaged, unless its records are no longer needed.
    fn lose_item(&mut self, item: &Item, position: WalPosition, why: String) {
        if !item.kind.adds_records() || self.deleted.contains(&item.tp) {
            return;
        }
        let partition = self.partition(item.tp);
        let is_in_segments = item.last < partition.next;
        if !is_in_segments && position >= partition.state.truncated_at {
            partition.lose_run(item, why);
        }
    }

    /// Returns the partitions. The second value is set if an unidentified part of the WAL was lost: the reason why
    /// partitions that are not in the map must be fenced as well.
    pub fn finish(self) -> (BTreeMap<TopicIdPartition, Replayed>, Option<String>) {
        let partitions = self.partitions.into_iter().map(|(id, p)| (id, p.finish())).collect();
        (partitions, self.unknown_loss)
    }
}

/// Whether the segment has the run that the `body` of a `SegmentAppend` item describes. Such a body has no checksum of its own.
fn describes_its_run(item: &Item, body: &[u8], files: &mut dyn SegmentFiles) -> bool {
    BypassItem::decode(body).is_ok_and(|described| {
        let BypassItem { segment, position, .. } = &described;
        segment.end_offset == item.last + 1
            && files.read(item.tp, segment, *position).is_ok_and(|run| described.verify(&run).is_ok())
    })
}

fn lost(row: Row, place: &str, item: &Item) -> String {
    format!("{place}: offsets {} to {} were durable and are damaged ({row})", item.first, item.last)
}

impl Partition {
    fn new(state: PartitionState, producers: ProducerStateMap) -> Partition {
        // Epochs after the segments may have no durable records, or may have been truncated. The WAL's entries restore them.
        let mut epochs = state.leader_epochs.clone();
        epochs.truncate_from_end(state.segment_end);
        let intact = SegmentState::end_before(&state.segments, state.segment_end);
        Partition {
            loss: Loss::after(intact, producers.clone().reaching(state.segment_end)),
            is_damaged: false,
            checkpointed_end: state.segment_end,
            segment_producers: producers.clone(),
            producers,
            transactions: EndedTransactions::of(state.aborted.iter().copied())
                .with_uncommitted(state.uncommitted.iter().copied()),
            undo: state.undo.clone(),
            epochs,
            runs: Vec::new(),
            log_start: state.log_start,
            next: state.segment_end,
            fenced: state.fenced.clone(),
            possible_loss: None,
            damaged_runs: Vec::new(),
            state,
        }
    }

    /// Applies a deletion, unless it is from before the last truncation: the log may have been replaced by another.
    fn start_at(&mut self, offset: Offset, position: WalPosition) {
        if position >= self.state.truncated_at {
            self.log_start = self.log_start.max(offset.min(self.next));
        }
    }

    /// Replays a run of batches whose `body` is at `position` in the WAL. A gap before the run fences the partition.
    /// [`Replay::group`] explains `keep`.
    fn append(
        &mut self,
        item: &Item,
        position: WalPosition,
        body: &[u8],
        keep: &mut dyn FnMut(&[u8]) -> Option<Bytes>,
    ) {
        // The checkpoint has what is left of the entries from before the last truncation.
        if position < self.state.truncated_at {
            return;
        }
        if item.last < self.next {
            // Deleted, or in segments already, like all that an earlier hole had. The producer state may not cover deleted
            // batches yet.
            self.possible_loss = None;
            self.apply(body);
            return;
        }

        let max_timestamp = self.continue_with(item, body);
        self.runs.push(Run {
            base_offset: item.first,
            last_offset: item.last,
            span: WalSpan { position, len: item.body_len },
            max_timestamp,
            bytes: keep(body),
        });
    }

    /// Replays a run that has bypassed the WAL. Its segments count from now on even if the run is damaged, so that nothing
    /// overwrites them.
    fn append_in_segment(
        &mut self,
        item: &Item,
        position: WalPosition,
        body: &[u8],
        files: &mut dyn SegmentFiles,
    ) {
        if position < self.state.truncated_at {
            return;
        }
        // The checkpoint has all that such an item says, and its files may have been replaced or deleted since.
        if item.last < self.next {
            self.possible_loss = None;
            return;
        }
        let described = match BypassItem::decode(body) {
            Ok(described) => described,
            Err(e) => return self.lose_bypassed_run(item, &e.to_string()),
        };

        let newest_before = self.state.segments.last().cloned();
        let follows_hole =
            self.loss.holes.last().is_some_and(|hole| hole.offsets.end >= self.state.segment_end);
        self.adopt(&described);
        let after_damage = self.continue_in_segment(item, &described, files);

        // The earlier runs were written to the segments before this one. These copies now take the place of those in the WAL.
        let copies = self.verify_copies(item.tp, newest_before, described.position, files);
        if follows_hole || copies.is_err() {
            self.loss.run_starts.push(SegmentsEnd { offset: item.first, bytes: described.position });
        }
        self.loss.run_starts.extend(after_damage);
        if let Err(cause) = copies {
            self.found_damage(format!("a segment is damaged before offset {}: {cause}", item.first));
        }

        self.state.segment_end = self.next;
        self.segment_producers = self.producers.clone().reaching(self.next);
        if !self.is_damaged {
            let intact = SegmentState::end_before(&self.state.segments, self.next);
            self.loss = Loss::after(intact, self.segment_producers.clone());
        }
    }

    /// Adds a run that has bypassed the WAL to the log. If it is damaged, returns where the intact batches at its end begin, so that
    /// the rebuild finds them.
    fn continue_in_segment(
        &mut self,
        item: &Item,
        described: &BypassItem,
        files: &mut dyn SegmentFiles,
    ) -> Option<SegmentsEnd> {
        let run = match files.read(item.tp, &described.segment, described.position) {
            Ok(run) => run,
            Err(cause) => {
                self.lose_bypassed_run(item, &cause);
                return None;
            }
        };
        let Err(cause) = described.verify(&run) else {
            self.continue_with(item, &run);
            return None;
        };

        self.lose_bypassed_run(item, &cause.to_string());
        let (offset, at) = damaged_group::intact_end_of(item, &run)?;
        Some(SegmentsEnd { offset, bytes: described.position + at as u64 })
    }

    /// Verifies what the segments have between `newest_before`, their last file until now, and the run at `run_position` of
    /// the newest file.
    fn verify_copies(
        &self,
        id: TopicIdPartition,
        newest_before: Option<SegmentState>,
        run_position: u64,
        files: &mut dyn SegmentFiles,
    ) -> Result<(), String> {
        let known_end = newest_before.as_ref().map_or(0, |file| file.end_offset);
        let grown = self.state.segments.iter().rev().take_while(|file| file.end_offset > known_end);
        for (age, file) in grown.enumerate() {
            let copied =
                SegmentState { bytes: if age == 0 { run_position } else { file.bytes }, ..file.clone() };
            let earlier = newest_before.clone().filter(|earlier| earlier.base_offset == file.base_offset);
            let earlier = earlier.unwrap_or_else(|| SegmentState::empty(file.base_offset));
            if earlier.bytes < copied.bytes {
                files.verify(id, &copied, &earlier)?;
            }
        }
        Ok(())
    }

    fn lose_bypassed_run(&mut self, item: &Item, cause: &str) {
        let Item { first, last, .. } = item;
        let why = format!(
            "offsets {first} to {last} were durable in a segment, and are missing or damaged: {cause}"
        );
        self.damaged_runs.push(why.clone());
        self.lose_run(item, why);
    }

    /// Continues after a run of which only the item is left.
    fn lose_run(&mut self, item: &Item, why: String) {
        let offsets = item.first.max(self.next)..item.last + 1;
        self.continue_with(item, &[]);
        self.loss.holes.push(log::Hole { offsets, has_epoch: true });
        self.found_damage(why);
    }

    /// Notes offsets of which not even an item is left.
    fn lose_offsets(&mut self, offsets: Range<Offset>) {
        let why = self.possible_loss.take().unwrap_or_else(|| {
            format!("offsets {} to {} are missing from the write-ahead log", offsets.start, offsets.end - 1)
        });
        self.loss.holes.push(log::Hole { offsets, has_epoch: false });
        self.found_damage(why);
    }

    fn found_damage(&mut self, why: String) {
        self.fenced.get_or_insert(why);
        self.is_damaged = true;
    }

    /// Takes over the files of an item, except those of which the checkpoint knows as much.
    fn adopt(&mut self, item: &BypassItem) {
        let PartitionState { segments, segment_end, .. } = &mut self.state;
        let known_end = segments.last().map_or(0, |last| last.end_offset).max(*segment_end);
        for grown in item.earlier.iter().chain([&item.segment]).filter(|file| file.end_offset > known_end) {
            segments.pop_if(|last| last.base_offset == grown.base_offset);
            segments.push(grown.clone());
        }
    }

    /// Adds the batches of an item to the log, and returns a bound of their timestamps. A gap before them fences the partition.
    fn continue_with(&mut self, item: &Item, batches: &[u8]) -> i64 {
        // `item.first` may be below `next`: the log start may lie within a run.
        if item.first > self.next {
            self.lose_offsets(self.next..item.first);
        }
        // A possible loss is now resolved: either the offsets continue and nothing was lost, or the partition is fenced.
        self.possible_loss = None;

        // What a follower has appended may begin after a part that was compacted.
        let first_batch = Batches::new(batches, Crc::Skip).flatten().next();
        let begins = first_batch.map_or(item.first, |(header, _)| header.base_offset);
        self.epochs.assign(item.leader_epoch, begins);

        self.next = item.last + 1;
        self.apply(batches)
    }

    /// Applies the batches to the producer state and returns a bound of their timestamps.
    fn apply(&mut self, body: &[u8]) -> i64 {
        let mut max_timestamp = NO_TIMESTAMP;
        for (header, range) in Batches::new(body, Crc::Skip).flatten() {
            max_timestamp = max_timestamp.max(header.timestamp_bound());
            let marker = body.get(range).and_then(|batch| EndMarker::of(&header, batch));
            self.undo.record(&self.producers, &header);
            if let Some(ended) = self.producers.apply(&header, marker.as_ref(), header.max_timestamp) {
                self.transactions.push(ended);
            }
        }
        max_timestamp
    }

    /// What the log lacks. A partition is not written while it is fenced, so no later start knows more than the first.
    fn loss(&self) -> Option<Loss> {
        if let Some(stored) = &self.state.loss {
            let limit = self.producers.limit();
            return Some(stored.with_producers(stored.producers.clone().with_limit(limit)));
        }

        let was_in_doubt = self.state.incomplete || self.state.fenced.is_some();
        let is_end_unknown = self.possible_loss.is_some() || self.ends_below_committed() || was_in_doubt;
        (self.is_damaged || self.possible_loss.is_some())
            .then(|| Loss { is_end_unknown, ..self.loss.clone() })
    }

    fn ends_below_committed(&self) -> bool {
        self.state.high_watermark.is_some_and(|committed| committed > self.next)
    }

    /// The partition's state at the end of the WAL, as if it had no other replicas: all of its records count as committed.
    /// [`Replayed::with_other_replicas`] corrects that.
    fn finish(mut self) -> Replayed {
        let loss = self.loss();

        // These have reached the segments together with a later run that has bypassed the WAL.
        let in_segments = self.runs.partition_point(|run| run.last_offset < self.state.segment_end);
        let mut second_copies: Vec<Run> = self.runs.drain(..in_segments).collect();
        second_copies.retain(|run| loss.as_ref().is_some_and(|loss| run.last_offset >= loss.intact.offset));
        simulated_bug!(ReplayedRunsDiscarded => second_copies.clear());

        // A fence from the checkpoint is not new damage: the checkpoint says itself whether the log is incomplete.
        let is_newly_fenced = self.is_damaged && self.state.fenced.is_none();
        let is_incomplete = self.possible_loss.is_some()
            || is_newly_fenced
            || self.ends_below_committed()
            || self.state.incomplete;

        let log_start = self.log_start.min(self.next);
        // `committed` is the high watermark for `with_other_replicas`. Without other replicas, it is the end of the log.
        let checkpointed = self.state.high_watermark.unwrap_or(self.checkpointed_end);
        let committed = checkpointed.min(self.next).max(log_start);

        // The producer state has to reach the end of the log, even if the last batches have had no producer.
        let producers = self.producers.reaching(self.next);
        let mut replayed = Replayed {
            log: Recovered {
                log_start,
                segment_end: self.state.segment_end.max(log_start),
                high_watermark: self.next,
                has_other_replicas: false,
                truncated_at: self.state.truncated_at,
                log_end: self.next,
                leader_epochs: self.epochs,
                producers,
                transactions: self.transactions,
                undo: self.undo,
                removals: self.state.removals,
                runs: self.runs,
            },
            committed,
            segments: self.state.segments,
            checkpointed_end: self.checkpointed_end,
            cleaned_to: self.state.cleaned_to,
            is_incomplete,
            segment_producers: self.segment_producers,
            fenced: None,
            loss,
            salvaged: Vec::new(),
            second_copies,
            damaged_runs: self.damaged_runs,
        };
        if let Some(why) = self.fenced.or(self.possible_loss) {
            replayed.stop_serving(why);
        }
        replayed
    }
}
