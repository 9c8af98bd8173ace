//! Compaction: which part of a log is worth cleaning, and which records are kept. This module only decides; the cleaner
//! in `chronik-store-disk` reads, compresses and writes.
//!
//! A log has a clean part at the front, followed by a dirty one. A pass collects the newest offset of every
//! key in the dirty part ([`KeyOffsets`]), as far as memory allows, and then rewrites all segments up to
//! there without the records that are no longer needed ([`Pass`]). Offsets never change; removed records
//! leave gaps. Records of undecided transactions are never touched.

mod clean;
mod keys;
#[cfg(test)]
mod tests;
mod transactions;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::NO_TIMESTAMP;
pub use clean::{Cleaned, Hold, Pass};
pub use keys::KeyOffsets;
pub use transactions::Transactions;

/// The settings of a topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Policy {
    /// `min.cleanable.dirty.ratio`: the log is cleaned when a larger share of it is dirty.
    pub min_dirty_ratio: f64,
    /// `min.compaction.lag.ms`: records younger than this are not touched.
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`: dirty records older than this are cleaned whatever the ratio.
    pub max_lag_ms: i64,
    /// `segment.bytes`: small segments are merged up to this size.
    pub segment_bytes: u64,
}

/// A closed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedSegment {
    pub base_offset: Offset,
    pub end_offset: Offset,
    pub bytes: u64,
    /// Timestamp of the first batch, ms since 1970.
    pub first_timestamp: i64,
    /// The largest timestamp, ms since 1970.
    pub max_timestamp: i64,
}

/// A log that is worth cleaning.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Plan {
    /// Where the dirty part begins.
    pub dirty_from: Offset,
    /// Segments from here on are not touched.
    pub end: Offset,
    /// The dirty share of the segments to clean. Logs with a higher ratio are cleaned first.
    pub dirty_ratio: f64,
    /// Dirty records have exceeded `max_lag_ms`: the log is cleaned whatever the ratio.
    pub overdue: bool,
}

/// Whether a log is worth cleaning now. `closed` are its closed segments, oldest first; everything below
/// `cleaned_to` has been cleaned before; nothing from `limit` on is stable yet.
pub fn plan(
    policy: &Policy,
    closed: &[ClosedSegment],
    cleaned_to: Offset,
    limit: Offset,
    now_ms: i64,
) -> Option<Plan> {
    let old_enough = |s: &&ClosedSegment| {
        // Segments that were cleaned before always qualify: a record there with a timestamp in the future
        // must not block the segments that follow.
        let is_old = s.end_offset <= cleaned_to
            || policy.min_lag_ms <= 0
            || s.max_timestamp == NO_TIMESTAMP
            || now_ms.saturating_sub(s.max_timestamp) >= policy.min_lag_ms;
        s.end_offset <= limit && is_old
    };
    let cleanable: Vec<&ClosedSegment> = closed.iter().take_while(old_enough).collect();
    let end = cleanable.last()?.end_offset;

    // Cleaning rewrites all of these segments, so it pays only if enough of them is new, or a record has waited too long.
    let size = |of: &[&ClosedSegment]| of.iter().map(|s| s.bytes).sum::<u64>();
    let dirty: Vec<&ClosedSegment> =
        cleanable.iter().filter(|s| s.end_offset > cleaned_to).copied().collect();
    let dirty_ratio = size(&dirty) as f64 / size(&cleanable).max(1) as f64;

    // Timestamps do not always ascend with offsets.
    let oldest = dirty.iter().map(|s| s.first_timestamp).filter(|time| *time > 0).min();
    let overdue = oldest.is_some_and(|time| now_ms.saturating_sub(time) > policy.max_lag_ms);

    let worth = size(&dirty) > 0 && (overdue || dirty_ratio > policy.min_dirty_ratio);
    worth.then(|| Plan { dirty_from: cleaned_to.max(cleanable[0].base_offset), end, dirty_ratio, overdue })
}

/// Splits adjacent segments into groups, each of which is merged into one segment of at most `segment_bytes`.
/// A larger segment forms a group of its own.
pub fn groups(segments: &[ClosedSegment], segment_bytes: u64) -> Vec<&[ClosedSegment]> {
    let mut groups = Vec::new();
    let mut from = 0;
    let mut bytes = 0;
    for (at, segment) in segments.iter().enumerate() {
        // Kafka stores a batch's offset relative to its segment in 32 bits.
        let span = segment.end_offset.saturating_sub(segments[from].base_offset);
        if at > from && (bytes + segment.bytes > segment_bytes || span > i64::from(i32::MAX)) {
            groups.push(&segments[from..at]);
            from = at;
            bytes = 0;
        }
        bytes += segment.bytes;
    }
    if from < segments.len() {
        groups.push(&segments[from..]);
    }
    groups
}
