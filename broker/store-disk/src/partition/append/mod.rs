//! Appends a batch on the leader: assigns its offsets, and submits it to the write-ahead log. [`super::durability`] continues
//! when it is flushed.

mod backpressure;
mod gate;
mod internal;
mod shared_ids;

use bytes::{Bytes, BytesMut};
use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{
    BatchLimits, BatchSummary, FirstSequence, Origin, Stamp, TimestampType, Verified, check_produced,
    patch_base,
};
use chronik_logic_data::log::{Appended, Until};
use chronik_logic_data::simulated_bug;
use chronik_logic_data::wal::commit::ENTRY_BYTES_MAX;
use chronik_logic_data::wal::format::EntryKind;

pub(super) use self::gate::Gate;
pub(super) use self::internal::Source;
use super::disk::free_space;
use super::waiting::Confirmation;
use super::{Accepted, Acknowledge, Partition, Refused, State, check_open};
use crate::flow::fair_queue::Size;
use crate::wal::Entry;

/// Appends batches to a partition, and finds room for them in the queues of the write-ahead log.
#[derive(Clone, Copy)]
pub struct Appender<'a> {
    pub(super) partition: &'a Partition,
}

/// Who has written a batch. The broker's own batches, such as markers, are not refused for the budget of producers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Author {
    Client,
    Broker,
}

impl Appender<'_> {
    /// Assigns offsets to a validated batch and submits it to the write-ahead log. The caller must have reserved room for it
    /// in the queues. With `until`, the result confirms when the batch has reached that stage.
    pub fn append(
        self,
        batch: &BatchSummary,
        body: Bytes,
        profile: usize,
        until: Option<Until>,
        now_ms: i64,
    ) -> Result<Accepted, Refused> {
        self.check_space_for(body.len() as u64)?;
        self.assign_and_submit(Author::Client, batch, body, profile, until, now_ms)
    }

    /// Appends a batch that the broker itself writes to an internal topic. It may use the reserved disk space, and is
    /// acknowledged only when it is committed, whatever the profile says.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn append_own(self, body: Bytes, now_ms: i64) -> Result<Confirmation, Refused> {
        let batch = check_own(&body, now_ms)?;
        if body.len() as u64 > ENTRY_BYTES_MAX {
            return Err(Refused::TooLarge);
        }
        if !batch.header.is_control() && self.partition.disk.is_exhausted() {
            return Err(Refused::Storage(free_space::EXHAUSTED.to_string()));
        }

        let profile = self.partition.settings().profile.clone();
        let reservation = self.partition.disk.admitting().force_reserve(&profile, Size::of(&batch, &body));
        let until = Some(Until::Committed);
        let accepted = self.assign_and_submit(Author::Broker, &batch, body, profile.index, until, now_ms)?;
        if accepted.queued {
            reservation.submitted();
        }

        match accepted.acknowledge {
            Acknowledge::When(committed) => Ok(committed),
            Acknowledge::Now => {
                Err(Refused::Storage("the batch was acknowledged before it was committed".to_string()))
            }
        }
    }

    /// Refuses producers if this disk, or that of a required follower, is full. May ask the file system, so no lock may be held.
    pub(super) fn check_space_for(self, bytes: u64) -> Result<(), Refused> {
        if !self.partition.disk.space.admits(bytes) {
            return Err(Refused::Storage(free_space::REFUSED.to_string()));
        }
        if self.partition.gate.has_full_replica() {
            return Err(Refused::Storage(format!(
                "a follower that min.insync.replicas requires is out of disk space: {}",
                free_space::REFUSED
            )));
        }
        Ok(())
    }

    /// Gives a batch its offsets, and submits it. A retry gets those of its original, and waits for that one instead.
    ///
    /// `profile` is the index of the topic's WAL profile. `until` is the stage that the batch must reach before it is
    /// acknowledged; with `None` it is acknowledged at once.
    fn assign_and_submit(
        self,
        author: Author,
        batch: &BatchSummary,
        body: Bytes,
        profile: usize,
        mut until: Option<Until>,
        now_ms: i64,
    ) -> Result<Accepted, Refused> {
        let mut body = stamped(batch, body)?;
        // With early acknowledgements, followers get the batch before the write-ahead log has made its copy and set the
        // offset in it. So they need a copy of their own, which is made before the lock is taken.
        let ahead = self.partition.gate.acknowledges_early().then(|| BytesMut::from(&body[..]));

        let mut state = self.partition.state();
        check_writable(&state)?;
        let log_start = state.log.first_offset();

        if author == Author::Client {
            self.partition.producer_states().admit(&state, &batch.header)?;
        }

        let after_abort = self.abort_abandoned(&mut state, batch, now_ms);
        let appended = state.append(after_abort.as_ref().unwrap_or(batch), now_ms)?;
        self.partition.producer_states().recount(&state);
        match appended {
            Appended::Duplicate { base_offset, last_offset, append_time_ms, crc } => {
                simulated_bug!(DuplicatesNotCommitted => until = Some(Until::Durable));
                simulated_bug!(AnswerDuplicatesEarly => until = None);
                let acknowledge = acknowledge_when(&mut state, last_offset, until);
                Ok(Accepted {
                    base_offset,
                    append_time_ms,
                    log_start,
                    acknowledge,
                    queued: false,
                    original_crc: crc.0,
                })
            }
            Appended::New { base_offset, last_offset, leader_epoch, append_time_ms } => {
                let acknowledge = acknowledge_when(&mut state, last_offset, until);

                let is_sent_ahead = ahead.is_some();
                if let Some(mut copy) = ahead
                    && patch_base(&mut copy, base_offset, leader_epoch).is_ok()
                {
                    body = copy.freeze();
                    state.log.send_ahead(base_offset, body.clone());
                }

                // Submit while the lock is held, so that entries are in the order of their offsets.
                let entry = self.entry_for(batch, body, profile, base_offset, leader_epoch);
                self.partition.bypass().submit_produced(entry, state.log.durable_end());
                drop(state);

                if is_sent_ahead {
                    self.partition.replication().notify_subscribers();
                }
                Ok(Accepted {
                    base_offset,
                    append_time_ms,
                    log_start,
                    acknowledge,
                    queued: true,
                    original_crc: None,
                })
            }
        }
    }

    /// The entry of the write-ahead log for a batch that has got its offsets, beginning with `first`.
    #[inline]
    fn entry_for(
        self,
        batch: &BatchSummary,
        body: Bytes,
        profile: usize,
        first: Offset,
        leader_epoch: LeaderEpoch,
    ) -> Entry {
        Entry {
            kind: EntryKind::Append,
            tp: self.partition.id,
            first,
            last: first + i64::from(batch.record_count) - 1,
            leader_epoch,
            records: batch.record_count as u32,
            // The write-ahead log sets the base offset and the leader epoch in its own copy of the batch.
            patch: true,
            is_quiet: self.count_written(body.len()),
            body,
            profile,
            is_from_leader: false,
            client: self.partition.arc(),
        }
    }

    /// The result resolves when the records below `end`, which were acknowledged, are committed. `None` if they already are.
    pub fn until_committed(self, end: Offset) -> Option<Confirmation> {
        let mut state = self.partition.state();
        let last_offset = end.min(state.log.acknowledged_end()).saturating_sub(1);
        (!state.has_reached(last_offset, Until::Committed)).then(|| {
            let (waiter, committed) = Confirmation::begin(true);
            state.wait(last_offset, Until::Committed, waiter);
            committed
        })
    }

    /// Checks whether [`Self::append_own`] would accept the producer of this batch now.
    pub fn check_own_append(self, batch: &[u8], verified: Verified) -> Result<(), Refused> {
        let batch = BatchSummary { verified, ..check_own(batch, 0)? };
        Ok(self.partition.state().log.check_append(&batch)?)
    }

    /// The verification that a producer's records need. `None` if its transaction is already ongoing here.
    pub fn verification(
        self,
        id: ProducerId,
        epoch: ProducerEpoch,
        first_sequence: FirstSequence,
    ) -> Option<Verified> {
        self.partition.state().log.verification(id, epoch, first_sequence)
    }

    pub(crate) fn knows_producer(self, id: ProducerId) -> bool {
        self.partition.state().log.knows_producer(id)
    }

    /// [`chronik_logic_data::log::PartitionLog::acknowledges_early`], without the lock.
    pub(crate) fn acknowledges_early(self) -> bool {
        self.partition.gate.acknowledges_early()
    }
}

/// Registers a wait for the record at `last_offset` to reach the stage `until`, unless there is nothing to wait for.
fn acknowledge_when(state: &mut State, last_offset: Offset, until: Option<Until>) -> Acknowledge {
    let Some(until) = until.filter(|until| !state.has_reached(last_offset, *until)) else {
        return Acknowledge::Now;
    };

    let for_others = until != Until::Durable && state.log.has_other_replicas();
    let (waiter, confirmation) = Confirmation::begin(for_others);
    state.wait(last_offset, until, waiter);
    Acknowledge::When(confirmation)
}

pub(super) fn check_writable(state: &State) -> Result<(), Refused> {
    check_open(state, Refused::Deleted, Refused::Storage)
}

/// Validates a batch that the broker itself writes.
fn check_own(batch: &[u8], now_ms: i64) -> Result<BatchSummary, Refused> {
    let limits = BatchLimits {
        max_message_bytes: usize::MAX,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
        timestamp_type: TimestampType::CreateTime,
        now_ms,
        needs_keys: true,
        origin: Origin::Coordinator,
    };
    check_produced(batch, &limits).map_err(|e| Refused::Storage(e.to_string()))
}

/// Sets the batch's timestamp if the broker has to (LogAppendTime), which requires a copy. Offset and leader epoch are set
/// later, in the copy that the write-ahead log makes.
fn stamped(batch: &BatchSummary, body: Bytes) -> Result<Bytes, Refused> {
    if batch.stamp == Stamp::Keep {
        return Ok(body);
    }
    let mut copy = BytesMut::from(&body[..]);
    batch.patch(&mut copy, 0, LeaderEpoch(-1)).map_err(|e| Refused::Storage(e.to_string()))?;
    Ok(copy.freeze())
}
