//! What is known about damage in a partition's segments. `segments/health` has the states of a segment.

use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_logic_data::scrub::ScrubSegment;
use chronik_logic_data::store::checkpoint::SegmentState;

use crate::metrics::ScrubMetrics;
use crate::partition::Partition;
use crate::segments::index::Entry;
use crate::segments::{Change, Damaged};

/// A partition as the scrub's plan sees it.
pub(crate) struct ScrubCandidates {
    pub segments: Vec<ScrubSegment<(TopicIdPartition, Offset)>>,
    pub damaged_count: usize,
}

/// Tracks which of a partition's segments are suspect or damaged.
#[derive(Clone, Copy)]
pub(crate) struct Integrity<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Integrity<'_> {
    /// Whether no segment is suspect or damaged.
    pub fn is_healthy(self) -> bool {
        self.partition.on_disk().segments.is_healthy()
    }

    pub fn is_damaged(self, base: Offset) -> bool {
        self.partition.on_disk().segments.is_damaged(base)
    }

    pub fn damaged_count(self) -> usize {
        self.partition.on_disk().segments.damaged()
    }

    /// The damaged segments, each with its damaged parts.
    pub fn damage(self) -> Vec<(SegmentState, Vec<Damaged>)> {
        self.partition.on_disk().segments.damage()
    }

    /// Calls `visit` with the file and the damaged parts of each damaged segment, under the lock of the segments.
    pub fn visit_damage(self, visit: impl Fn(&Path, &[Damaged])) {
        let segments = &self.partition.on_disk().segments;
        for (segment, damaged) in segments.damage() {
            visit(&segments.path_of(&segment), &damaged);
        }
    }

    /// Notes that a read of the segment with this offset has failed, so that it is verified next.
    pub fn suspect(self, offset: Offset) {
        self.partition.on_disk().segments.suspect(offset);
    }

    /// Closes the suspect segments, so that they can be verified. Returns their base offsets.
    pub fn close_suspects(self) -> Vec<Offset> {
        self.partition.on_disk().segments.close_suspects()
    }

    pub fn scrub_candidates(self) -> ScrubCandidates {
        let on_disk = self.partition.on_disk();
        let damaged_count = on_disk.segments.damaged();
        let segments = on_disk.segments.to_verify().map(|segment| {
            let ScrubSegment { key: base, bytes, verified_ms, suspect } = segment;
            ScrubSegment { key: (self.partition.id, base), bytes, verified_ms, suspect }
        });
        ScrubCandidates { segments: segments.collect(), damaged_count }
    }

    /// The closed segment with this base offset, and its file.
    pub fn closed_at(self, base: Offset) -> Option<(SegmentState, PathBuf)> {
        self.partition.on_disk().segments.closed_at(base)
    }

    /// Compares the index of an intact segment with the `entries` that it should have. Returns whether it had to be rebuilt.
    pub fn check_index(self, segment: &SegmentState, entries: &[Entry]) -> bool {
        self.partition.on_disk().segments.check_index(segment, entries)
    }

    /// Notes the latest timestamp of an intact segment's records, which the headers of its batches may not show.
    pub fn complete_timestamps(self, segment: &SegmentState, latest: i64) {
        self.partition.on_disk().segments.complete_timestamps(segment, latest);
    }

    /// Records which parts a verification has found to be damaged, and keeps the count in the metrics up to date.
    pub fn verified(self, segment: &SegmentState, damaged: Vec<Damaged>, metrics: &ScrubMetrics) -> Change {
        let segments = &mut self.partition.on_disk().segments;
        let was_damaged = segments.is_damaged(segment.base_offset);
        let change = segments.verified(segment, damaged, self.partition.disk.now_ms());

        let is_damaged = segments.is_damaged(segment.base_offset);
        metrics.damaged_segments.inc_by(i64::from(is_damaged) - i64::from(was_damaged));
        change
    }
}
