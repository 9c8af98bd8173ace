//! Advances the log start offset, for DeleteRecords and retention.

use bytes::Bytes;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_logic_data::wal::format::EntryKind;

use super::waiting::Confirmation;
use super::{DeleteRefused, Partition, State, check_open};
use crate::wal::Entry;

/// Advances a partition's log start offset.
#[derive(Clone, Copy)]
pub struct Deleter<'a> {
    pub(super) partition: &'a Partition,
}

impl Deleter<'_> {
    /// Deletes all records below `offset` (DeleteRecords). The result resolves when that is committed, like a record. `None` if
    /// it already is.
    ///
    /// # Errors
    /// As [`Self::begin_deletion`].
    pub fn delete_before(self, offset: Offset) -> Result<Option<Confirmation>, DeleteRefused> {
        let mut state = self.partition.state();
        if state.log.tier().is_some_and(|tier| tier.start < offset && offset <= tier.first_offset()) {
            // The metadata hides the records, and the tier still needs them.
            return Ok(None);
        }
        if (state.log.deletable_end(self.partition.settings().topic.tier.is_enabled)
            ..state.log.high_watermark())
            .contains(&offset.saturating_sub(1))
        {
            // The tier was turned on after the client's request began. The client retries.
            return Err(DeleteRefused::NotServed);
        }
        self.begin_deletion(&mut state, offset)?;
        if state.committed_start() >= offset {
            return Ok(None);
        }
        let (waiter, deleted) = Confirmation::begin(state.log.has_other_replicas());
        state.wait_for_deletion(offset, waiter);
        Ok(Some(deleted))
    }

    /// Deletes all records below `offset` on this broker. The new log start takes effect when it is durable in the write-ahead
    /// log. False if the log already starts at or after `offset`, or is about to.
    ///
    /// # Errors
    /// When `offset` is beyond the high watermark, or the partition is not served.
    pub(super) fn begin_deletion(self, state: &mut State, offset: Offset) -> Result<bool, DeleteRefused> {
        check_open(state, DeleteRefused::NotServed, DeleteRefused::Storage)?;
        if !state.delete_before(offset).map_err(|_| DeleteRefused::OutOfRange)? {
            return Ok(false);
        }
        self.partition.bypass().submit(Entry {
            kind: EntryKind::LogStart,
            tp: self.partition.id,
            first: offset,
            last: offset,
            leader_epoch: LeaderEpoch(-1),
            records: 0,
            patch: false,
            body: Bytes::new(),
            profile: self.partition.settings().profile.index,
            is_from_leader: false,
            is_quiet: false,
            client: self.partition.arc(),
        });
        Ok(true)
    }
}
