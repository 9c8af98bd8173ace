//! Entries for which no producer waits: batches of other replicas, truncations, and markers that no coordinator knows.

use std::ops::Range;

use bytes::Bytes;
use chronik_core::log::{Appended, Replicated};
use chronik_core::wal::format::EntryKind;
use chronik_protocol::ids::{LeaderEpoch, Offset};
use chronik_protocol::record_batch::{EndMarker, patch_base};

use super::{Appender, check_own};
use crate::clock::now_ms;
use crate::partition::State;
use crate::wal::Entry;

impl Appender<'_> {
    pub(in crate::partition) fn submit_all(self, batches: &Bytes, entries: &[Replicated]) {
        for Replicated { first, last_offset, leader_epoch, records, bytes, .. } in entries {
            self.submit(
                EntryKind::Append,
                *first..*last_offset,
                *leader_epoch,
                *records,
                batches.slice(bytes.clone()),
            );
        }
    }

    /// Writes an entry for which no producer waits.
    pub(in crate::partition) fn submit(
        self,
        kind: EntryKind,
        Range { start: first, end: last }: Range<Offset>,
        leader_epoch: LeaderEpoch,
        records: u32,
        body: Bytes,
    ) {
        let profile = self.partition.settings().profile.clone();
        // Followers never wait for room: the leader's producers have waited already.
        self.force_reserve(&profile, u64::from(records), body.len() as u64).submitted();
        self.partition.disk.wal.submit(Entry {
            kind,
            tp: self.partition.id,
            first,
            last,
            leader_epoch,
            records,
            patch: false,
            body,
            profile: profile.index,
            client: self.partition.arc(),
        });
    }

    /// Ends transactions that no coordinator knows.
    pub(in crate::partition) fn append_markers(
        self,
        state: &mut State,
        markers: impl IntoIterator<Item = EndMarker>,
    ) {
        let now_ms = now_ms();
        for marker in markers {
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
}
