//! How far a leader has acknowledged beyond its high watermark (ADR 0012). Only producers and consumers notice this.
//! Truncation, deletion, compaction and the end of transactions all use the high watermark.

use chronik_protocol::ids::Offset;

use super::partition_log::PartitionLog;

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
    limit: Option<EarlyLimit>,
    acknowledged_end: Offset,
    readable_end: Offset,
}

impl PartitionLog {
    /// Sets the limit for early acknowledgements; `None` if only committed records are acknowledged from now on.
    pub fn set_early_limit(&mut self, limit: Option<EarlyLimit>) {
        self.early.limit = limit;
        self.advance_early();
    }

    pub(super) fn advance_early(&mut self) {
        let Some(limit) = self.early.limit else { return };
        let end = limit.with_own_flush.min(self.durable_end()).max(limit.without_own_flush);
        if end > limit.epoch_start {
            self.early.acknowledged_end = self.early.acknowledged_end.max(end);
            self.early.readable_end = self.early.readable_end.max(if limit.is_readable { end } else { 0 });
        }
    }

    pub fn acknowledges_early(&self) -> bool {
        self.early.limit.is_some()
    }

    /// Below this offset, `acks=all` is answered, except for transactions.
    pub fn acknowledged_end(&self) -> Offset {
        self.early.acknowledged_end.max(self.high_watermark)
    }

    /// What consumers get as the high watermark (invariant 10).
    pub fn readable_end(&self) -> Offset {
        self.early.readable_end.max(self.high_watermark)
    }
}
