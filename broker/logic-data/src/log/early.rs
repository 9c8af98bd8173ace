//! How far a leader has acknowledged beyond its high watermark (ADR 0012). Only producers and consumers notice this.
//! Truncation, deletion, compaction and the end of transactions all use the high watermark.

use chronik_base_protocol::ids::Offset;

/// The offsets up to which the followers' progress allows early acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlyLimit {
    /// Where the leader's epoch begins. As in Raft, earlier records are safe only together with one of this epoch.
    pub epoch_start: Offset,
    pub without_own_flush: Offset,
    pub with_own_flush: Offset,
    /// Whether such records survive a power failure, so that consumers may read them.
    pub is_readable: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Early {
    pub limit: Option<EarlyLimit>,
    pub acknowledged_end: Offset,
    pub readable_end: Offset,
}

impl Early {
    /// Moves both ends as far as the limit allows, given the end of the leader's own flushed records.
    pub fn advance(&mut self, durable_end: Offset) {
        let Some(limit) = self.limit else { return };
        let end = limit.with_own_flush.min(durable_end).max(limit.without_own_flush);
        if end > limit.epoch_start {
            self.acknowledged_end = self.acknowledged_end.max(end);
            self.readable_end = self.readable_end.max(if limit.is_readable { end } else { 0 });
        }
    }
}
