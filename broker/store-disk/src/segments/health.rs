//! The results of the scrub: when each segment was verified, and which parts of it are damaged.

use std::io;
use std::path::PathBuf;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::scrub::ScrubSegment;
use chronik_logic_data::store::checkpoint::SegmentState;
use thiserror::Error;

use super::index::{self, Entry};
use super::verify::Damaged;
use super::{ReadPosition, Segments};

/// The error for reading records that are known to be damaged. It is not logged again: the scrub has already reported it.
#[derive(Debug, Error)]
#[error("{file}: {damaged}")]
pub struct KnownDamage {
    file: String,
    damaged: Damaged,
}

impl KnownDamage {
    pub fn is(e: &io::Error) -> bool {
        e.get_ref().is_some_and(|inner| inner.is::<KnownDamage>())
    }
}

/// The results for one segment.
#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    /// When damage was last found, in ms since 1970.
    found_ms: Option<i64>,
    /// The damaged parts, in the order of the file.
    damaged: Vec<Damaged>,
    /// The segment has unsynced batches, and is closed after their sync, so that it can be repaired.
    pub closes: bool,
}

/// How the result of a verification differs from the previous one.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// The segment was replaced or deleted meanwhile.
    Gone,
    /// No difference.
    None,
    /// New or different damage.
    Damaged,
    /// It was damaged, but no longer is.
    Repaired,
}

impl ReadPosition {
    /// Limits a read of `offset` to the intact part around it.
    ///
    /// # Errors
    /// [`KnownDamage`] when `offset` is in a damaged part.
    pub(super) fn excluding(mut self, damaged: &[Damaged], offset: Offset) -> io::Result<ReadPosition> {
        for damaged in damaged {
            if offset < damaged.from_offset {
                self.end = damaged.at;
                self.end_offset = damaged.from_offset;
                break;
            }
            if offset < damaged.to_offset {
                let file = self.path.display().to_string();
                let known = KnownDamage { file, damaged: damaged.clone() };
                return Err(io::Error::new(io::ErrorKind::InvalidData, known));
            }
            if self.at < damaged.to {
                self.at = damaged.to;
                self.first = damaged.to_offset;
            }
        }
        Ok(self)
    }
}

impl Segments {
    /// The closed segments as input for planning the scrub.
    pub fn to_verify(&self) -> impl Iterator<Item = ScrubSegment<Offset>> {
        let active = self.active_base();
        self.segments.values().filter(move |s| Some(s.state.base_offset) != active).map(|s| {
            let verified_ms = match (s.health.found_ms, s.state.verified_ms) {
                (Some(found_ms), _) => found_ms,
                // Due at once: until then, retention may keep it too long, and searches by time may miss records.
                (None, _) if !s.state.has_all_timestamps => -1,
                (None, ms) if ms < 0 => s.state.written_ms,
                (None, ms) => ms,
            };
            let suspect = s.health.found_ms.is_none() && s.state.verified_ms == 0;
            ScrubSegment { key: s.state.base_offset, bytes: s.state.bytes, verified_ms, suspect }
        })
    }

    /// The closed segment that begins at `base`, and its file.
    pub fn closed_at(&self, base: Offset) -> Option<(SegmentState, PathBuf)> {
        let segment = self.segments.get(&base).filter(|_| self.active_base() != Some(base))?;
        Some((segment.state.clone(), self.path_of(&segment.state)))
    }

    /// The closed segments that can be compacted: those before the first damaged one. After it, a tombstone could be removed
    /// before the records that it deletes.
    pub fn cleanable(&self) -> Vec<SegmentState> {
        let active = self.active_base();
        let whole = self.segments.values().take_while(|s| s.health.damaged.is_empty());
        whole.map(|s| &s.state).filter(|s| Some(s.base_offset) != active).cloned().collect()
    }

    /// The damaged parts of a segment.
    pub(super) fn damaged_in(&self, base: Offset) -> &[Damaged] {
        self.segments.get(&base).map_or(&[], |segment| &segment.health.damaged)
    }

    pub fn is_damaged(&self, base: Offset) -> bool {
        !self.damaged_in(base).is_empty()
    }

    /// The number of damaged segments.
    pub fn damaged(&self) -> usize {
        self.segments.values().filter(|s| !s.health.damaged.is_empty()).count()
    }

    /// The damaged segments, with their damaged parts.
    pub fn damage(&self) -> Vec<(SegmentState, Vec<Damaged>)> {
        let damaged = self.segments.values().filter(|s| !s.health.damaged.is_empty());
        damaged.map(|s| (s.state.clone(), s.health.damaged.clone())).collect()
    }

    /// Whether no segment is suspect or damaged.
    pub fn is_healthy(&self) -> bool {
        self.segments.values().all(|s| s.state.verified_ms != 0)
    }

    /// Closes the newest segment if it is suspect, at once or with its next sync. Returns the closed suspect ones.
    pub fn close_suspects(&mut self) -> Vec<Offset> {
        let active = self.active_base().and_then(|base| self.segments.get_mut(&base));
        if let Some(active) = active.filter(|s| s.state.verified_ms == 0) {
            active.health.closes = self.unsynced.is_some();
            self.seal();
        }
        self.to_verify().filter(|s| s.suspect).map(|s| s.key).collect()
    }

    /// Called when a read at `offset` found damage. The segment is verified before all others, even after a restart.
    pub fn suspect(&mut self, offset: Offset) {
        let base = self.base_at(offset);
        if let Some(segment) = base.and_then(|base| self.segments.get_mut(&base)) {
            segment.state.verified_ms = 0;
            segment.health.found_ms = None;
        }
    }

    /// Stores the result of a verification. Damaged parts are no longer served. Since these results are lost on a restart,
    /// damaged segments are the first to be verified afterwards.
    pub fn verified(&mut self, state: &SegmentState, damaged: Vec<Damaged>, now_ms: i64) -> Change {
        let segment = self.segments.get_mut(&state.base_offset);
        let segment = segment.filter(|s| (s.state.revision, s.state.bytes) == (state.revision, state.bytes));
        let Some(segment) = segment else { return Change::Gone };
        let change = match (damaged.is_empty(), segment.health.damaged.is_empty()) {
            (true, false) => Change::Repaired,
            (false, _) if damaged != segment.health.damaged => Change::Damaged,
            _ => Change::None,
        };

        let is_intact = damaged.is_empty();
        segment.state.verified_ms = if is_intact { now_ms } else { 0 };
        segment.health.found_ms = (!is_intact).then_some(now_ms);
        segment.health.damaged = damaged;
        change
    }

    /// Stores the latest timestamp that a verification has found in all records of a segment.
    pub fn complete_timestamps(&mut self, state: &SegmentState, latest: i64) {
        if self.has(state)
            && let Some(segment) = self.segments.get_mut(&state.base_offset)
        {
            segment.state.max_timestamp = segment.state.max_timestamp.max(latest);
            segment.state.has_all_timestamps = true;
        }
    }

    /// Compares the index of a segment with the expected entries, and rebuilds it if it differs. Returns whether it did.
    pub fn check_index(&mut self, state: &SegmentState, entries: &[Entry]) -> bool {
        let path = self.path_of(state);
        let Some(segment) = self.segments.get_mut(&state.base_offset) else { return false };
        let is_same = (segment.state.revision, segment.state.bytes) == (state.revision, state.bytes);
        if !is_same || index::matches(&path, entries) {
            return false;
        }
        // The next read loads the index again, and completes it if writing failed.
        segment.indexed = None;
        if let Err(e) = index::replace(&path, entries) {
            tracing::debug!(file = %path.display(), "cannot write the index of a segment: {e}");
        }
        true
    }
}
