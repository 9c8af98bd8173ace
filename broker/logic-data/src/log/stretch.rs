//! The unit in which retention deletes. Its public path is [`retention`](super::retention).

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::NO_TIMESTAMP;

/// A section of a log that is deleted as a whole: a segment, or a run that is only in the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The offset after it.
    pub end_offset: Offset,
    pub bytes: u64,
    /// The latest timestamp of its records, ms since 1970.
    pub max_timestamp: i64,
    /// When it was written, ms since 1970: used if its records have no timestamps. `None` if unknown.
    pub written_ms: Option<i64>,
    /// Whether it is a closed segment. As in Kafka, others are deleted by size only if nothing may be left.
    pub is_closed_segment: bool,
}

impl Stretch {
    pub(super) fn is_older_than(&self, max_age_ms: i64, now_ms: i64) -> bool {
        let time = Some(self.max_timestamp).filter(|time| *time != NO_TIMESTAMP).or(self.written_ms);
        time.is_some_and(|time| now_ms.saturating_sub(time) > max_age_ms)
    }
}
