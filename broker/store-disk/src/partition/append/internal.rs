//! Entries for which no producer waits: batches of other replicas, truncations, and markers that no coordinator knows.

use std::ops::Range;

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{BatchSummary, EndMarker, Verified, patch_base};
use chronik_logic_data::log::{Appended, Replicated};
use chronik_logic_data::wal::format::EntryKind;

use super::{Appender, check_own};
use crate::flow::fair_queue::Size;
use crate::partition::State;
use crate::wal::Entry;

/// Where batches come from that already have their offsets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Source {
    /// The partition's leader on another broker.
    Leader,
    /// The same, for a replica that catches up. These never go first, and do not make their topic busy.
    CatchUp,
    /// Another cluster or the tier, from which this broker copies them as the leader.
    Outside,
}

impl Appender<'_> {
    /// Writes batches that a follower has received, or that a leader has copied from a link or the tier. Nobody waits here: a
    /// follower is limited by its window and its own account at the brake, and the others have waited like producers.
    pub(in crate::partition) fn submit_all(self, batches: &Bytes, entries: &[Replicated], source: Source) {
        let is_from_leader = source != Source::Outside;
        if is_from_leader {
            self.partition.disk.wal.signals().note_following();
        }

        // Most answers without records only move the high watermark, and must not count as traffic.
        let is_quiet = source != Source::CatchUp && !entries.is_empty() && self.count_written(batches.len());
        for Replicated { first, last_offset, leader_epoch, records, bytes, .. } in entries {
            let body = batches.slice(bytes.clone());
            let entry = self.entry(EntryKind::Append, *first..*last_offset, *leader_epoch, *records, body);
            let entry = self.with_room(Entry { is_from_leader, is_quiet, ..entry });
            if source == Source::CatchUp {
                self.partition.bypass().submit_catching_up(entry);
            } else {
                self.partition.bypass().submit(entry);
            }
        }
    }

    /// Writes an entry for which no producer waits.
    pub(in crate::partition) fn submit(
        self,
        kind: EntryKind,
        offsets: Range<Offset>,
        leader_epoch: LeaderEpoch,
        records: u32,
        body: Bytes,
    ) {
        self.partition.bypass().submit(self.with_room(self.entry(
            kind,
            offsets,
            leader_epoch,
            records,
            body,
        )));
    }

    fn entry(
        self,
        kind: EntryKind,
        Range { start: first, end: last }: Range<Offset>,
        leader_epoch: LeaderEpoch,
        records: u32,
        body: Bytes,
    ) -> Entry {
        Entry {
            kind,
            tp: self.partition.id,
            first,
            last,
            leader_epoch,
            records,
            patch: false,
            body,
            profile: self.partition.settings().profile.index,
            is_from_leader: false,
            is_quiet: false,
            client: self.partition.arc(),
        }
    }

    /// Takes the room in the queues that an entry needs, without waiting for it.
    fn with_room(self, entry: Entry) -> Entry {
        if !entry.is_from_leader {
            let disk = &self.partition.disk;
            let size = Size { records: u64::from(entry.records), bytes: entry.body.len() as u64 };
            disk.flow
                .profiles
                .with(entry.profile, |profile| disk.admitting().force_reserve(profile, size).submitted());
        }
        entry
    }

    /// Ends transactions that no coordinator knows.
    pub(in crate::partition) fn append_markers(
        self,
        state: &mut State,
        markers: impl IntoIterator<Item = EndMarker>,
    ) {
        let now_ms = now_ms();
        for marker in markers {
            self.append_marker(state, marker, now_ms);
        }
    }

    /// Aborts the transaction that a producer has left open in an earlier epoch, if there is one. Returns the `batch` then,
    /// with a verification that this marker has not ended.
    pub(super) fn abort_abandoned(
        self,
        state: &mut State,
        batch: &BatchSummary,
        now_ms: i64,
    ) -> Option<BatchSummary> {
        let abort = state.log.abort_before(batch)?;
        let Verified::Since { first_sequence, .. } = batch.verified else { return None };
        tracing::warn!(
            partition = self.partition.name(),
            "aborting a transaction of producer {} that its coordinator has not ended before the producer's next epoch",
            abort.producer_id
        );
        self.append_marker(state, abort, now_ms);

        let verified =
            state.log.verification(abort.producer_id, batch.header.producer_epoch, first_sequence)?;
        Some(BatchSummary { verified, ..*batch })
    }

    fn append_marker(self, state: &mut State, marker: EndMarker, now_ms: i64) {
        let mut batch = marker.batch(now_ms);
        if let Ok(summary) = check_own(&batch, now_ms)
            && let Ok(Appended::New { base_offset, leader_epoch, .. }) = state.append(&summary, now_ms)
        {
            // It was just checked, so it has a header.
            let _ = patch_base(&mut batch, base_offset, leader_epoch);
            self.submit(EntryKind::Append, base_offset..base_offset, leader_epoch, 1, batch.into());
        }
    }
}
