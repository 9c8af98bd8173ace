//! What a leader gives out before it is committed: [sealed](crate::log::sealed) records to its followers, and
//! [early](crate::log::early) acknowledgements to producers.

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;

use super::PartitionLog;
use crate::log::early::EarlyLimit;
use crate::log::tail::Run;

impl PartitionLog {
    /// A run was sent to the device.
    pub fn sealed(&mut self, run: Run) {
        self.sealed.push(run);
    }

    /// Lets followers have the batch that was just appended, unless earlier ones still wait for the device.
    pub fn send_ahead(&mut self, base_offset: Offset, batch: Bytes) {
        self.sealed.push_ahead(base_offset..self.log_end, batch, self.durable_end());
    }

    /// The end of what is durable or being written.
    pub fn sealed_end(&self) -> Offset {
        self.sealed_from(self.durable_end()).next_back().map_or(self.durable_end(), Run::next_offset)
    }

    /// The runs from `offset` on that are not durable yet, if `offset` is not before them.
    pub(in crate::log) fn sealed_from(&self, offset: Offset) -> impl DoubleEndedIterator<Item = &Run> {
        self.sealed.runs_from(offset, self.durable_end())
    }

    /// Sets the limit for early acknowledgements; `None` if only committed records are acknowledged from now on.
    pub fn set_early_limit(&mut self, limit: Option<EarlyLimit>) {
        self.early.limit = limit;
        self.early.advance(self.durable_end());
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
