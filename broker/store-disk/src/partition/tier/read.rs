//! Reads for clients. Records that this broker has deleted, or cannot read, come from the tier. Those that the tier lacks,
//! too, are an error until their loss is accepted.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::isolation::Isolation;
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_logic_data::log::{FirstBatch, trim_run};
use chronik_logic_data::simulated_bug;
use chronik_logic_data::tier::TierState;

use super::{Download, Tier, TieredLog};
use crate::partition::read::rest_in;
use crate::partition::read::search::{first_at, latest_in};
use crate::partition::{FoundOffset, Partition, ReadBytes, ReadError, Rest};

/// The records that only the tier has.
struct Remote {
    tier: Arc<dyn Tier>,
    log: TieredLog,
    /// This broker has the records from this offset on.
    end: Offset,
}

/// Reads and searches all of a partition's records, on this broker or in the tier.
#[derive(Clone, Copy)]
pub(crate) struct TieredReader<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

fn unaccepted_loss(offset: Offset) -> ReadError {
    ReadError::Damaged(format!("the records at offset {offset} were lost before their upload"))
}

/// Checks that a client may skip the offset `from`, at which the tier has no record. Outside of a loss, compaction has
/// removed it, here or on the source of a link.
fn check_skippable(state: &TierState, from: Offset) -> Result<(), ReadError> {
    let is_lost = state.gap.as_ref().is_some_and(|gap| gap.contains(&from));
    if is_lost { Err(unaccepted_loss(from)) } else { Ok(()) }
}

impl TieredReader<'_> {
    fn remote(self) -> Result<Option<Remote>, ReadError> {
        let (state, end) = {
            let log = &self.partition.state().log;
            let state = log.tier().filter(|_| log.first_offset() < log.log_start());
            let Some(state) = state.cloned() else { return Ok(None) };
            (state, log.log_start())
        };
        self.remote_up_to(state, end).map(Some)
    }

    fn remote_up_to(self, state: Arc<TierState>, end: Offset) -> Result<Remote, ReadError> {
        let tier = self.partition.disk.tier().ok_or(ReadError::TierUnavailable)?;
        Ok(Remote {
            tier,
            log: TieredLog {
                topic: self.partition.topic.clone(),
                partition: self.partition.id.partition,
                state,
            },
            end,
        })
    }

    /// For a repair: the first of the tier's batches with these offsets.
    pub(crate) async fn read_uploaded(self, offsets: Range<Offset>) -> Result<Bytes, ReadError> {
        let Some(state) =
            self.partition.tier().filter(|state| state.head.is_some() && offsets.end <= state.end())
        else {
            return Err(ReadError::Damaged("these records have not been uploaded to the tier".to_string()));
        };
        let Remote { tier, log, .. } = self.remote_up_to(state, offsets.end)?;
        let chunk = tier.read(log, offsets.start, Download::OneChunk).await?.pieces.pop().unwrap_or_default();
        Ok(trim_run(&chunk, offsets.start, usize::MAX, FirstBatch::Always, offsets.end))
    }

    /// Reads from this broker, or else from the tier. [`crate::handle::PartitionHandle::read`] explains the arguments.
    pub(crate) async fn read_for_client(
        self,
        mut from: Offset,
        to: Offset,
        max_bytes: usize,
        first_batch: FirstBatch,
        isolation: Isolation,
    ) -> Result<ReadBytes, ReadError> {
        let reader = self.partition.reader();
        let is_read_committed = isolation == Isolation::ReadCommitted;
        loop {
            let local = match isolation {
                Isolation::ReadCommitted => reader.read_decided(from, to, max_bytes, first_batch).await,
                Isolation::ReadUncommitted => reader.read_pieces(from, to, max_bytes, first_batch).await,
            };
            let Err(local_error) = &local else { return local };
            let is_damaged = matches!(local_error, ReadError::Damaged(_));
            let is_missing = is_damaged || matches!(local_error, ReadError::OutOfRange { .. });
            if let Some(end) = self.end_of_accepted_loss(from).filter(|_| is_missing && from < to) {
                from = end.min(to);
                continue;
            }
            let Some(remote) = self.remote_instead(local_error, from)? else { return local };

            // A limit of one byte asks for a single batch, and after damage the tier only fills in for the damaged part.
            let download = if max_bytes > 1 && !is_damaged { Download::Ahead } else { Download::OneChunk };
            let state = remote.log.state.clone();
            let mut read = remote.tier.read(remote.log, from, download).await?;

            let Some(chunk) = read.pieces.pop() else {
                // The tier has nothing from `from` on. A follower may not know the newest objects yet. At a leader, the
                // records before its local log start are lost, unless it finds their objects in the store.
                self.partition.state().log.leading().ok_or(ReadError::TierUnavailable)?;
                return Err(unaccepted_loss(from));
            };
            if !BatchHeader::parse(&chunk).is_ok_and(|first| first.base_offset <= from) {
                if is_damaged && !state.has_accepted(&(from..from + 1)) {
                    return local;
                }
                check_skippable(&state, from)?;
            }

            // The tier returns a whole chunk, of which the client may want less.
            read.pieces = vec![trim_run(&chunk, from, max_bytes, first_batch, to)];
            let next = read.end().unwrap_or(from);
            if next < to {
                read.rest = rest_in(&chunk, next, to).unwrap_or(Rest::Unread);
            }

            // Only `read_committed` gets aborted transactions, and only those that begin before the end of its records.
            let end = read.end().filter(|_| is_read_committed).unwrap_or(Offset::MIN);
            read.aborted.retain(|transaction| transaction.first_offset < end);
            simulated_bug!(AbortedFromLocalLog if is_read_committed =>
                read.aborted = self.partition.state().log.aborted_between(from, end));
            return Ok(read);
        }
    }

    /// The end of an accepted loss that includes `from`, and that uploads have not passed yet.
    fn end_of_accepted_loss(self, from: Offset) -> Option<Offset> {
        let state = self.partition.tier().filter(|state| from >= state.used_end())?;
        state.accepted.as_ref().filter(|accepted| accepted.contains(&from)).map(|accepted| accepted.end)
    }

    /// The tier's records, if they include the offset `from`, whose read on this broker has failed with `local_error`.
    fn remote_instead(self, local_error: &ReadError, from: Offset) -> Result<Option<Remote>, ReadError> {
        let remote = match local_error {
            ReadError::OutOfRange { .. } => self.remote()?,
            ReadError::Damaged(_) => {
                let state = self.partition.tier().filter(|state| state.readable().is_some());
                state.map(|state| self.remote_up_to(state.clone(), state.end())).transpose()?
            }
            _ => None,
        };
        Ok(remote.filter(|remote| (remote.log.state.first_offset()..remote.end).contains(&from)))
    }

    /// Finds the first record of `timestamp` or later below the offset `to`.
    pub(crate) async fn find_time(
        self,
        timestamp: i64,
        to: Offset,
    ) -> Result<Option<FoundOffset>, ReadError> {
        let found = self.find_time_in_present_records(timestamp, to).await?;
        // If the record before the result is lost, that one may have been the first.
        let before = found.as_ref().map_or(to, |found| found.offset) - 1;
        if let Some(state) = self.partition.tier().filter(|state| before >= state.first_offset()) {
            check_skippable(&state, before)?;
        }
        Ok(found)
    }

    async fn find_time_in_present_records(
        self,
        timestamp: i64,
        to: Offset,
    ) -> Result<Option<FoundOffset>, ReadError> {
        let first_offset = self.partition.state().log.first_offset();
        // The tier comes second, so that it covers what is deleted here during the search.
        let local = self.partition.time_search().search_time(timestamp, first_offset, to).await?;
        let Some(remote) = self.remote()? else { return Ok(local) };

        // The tier's index says only where such a record may be.
        let mut from = remote.log.state.first_offset();
        let end = remote.end.min(to);
        while let Some(offset) = remote.tier.find_time(remote.log.clone(), timestamp, from).await?
            && offset < end
        {
            let read = remote.tier.read(remote.log.clone(), offset, Download::OneChunk).await?;
            let Some(next) = read.end().filter(|next| *next > from) else { break };
            if let Some(found) =
                self.partition.disk.readers.run(move || Ok(first_at(&read.pieces, timestamp, offset))).await?
            {
                return Ok(Some(found).filter(|found| found.offset < to));
            }
            from = next;
        }
        Ok(local)
    }

    /// Finds the first record with the latest timestamp below the offset `to`.
    pub(crate) async fn find_latest(self, to: Offset) -> Result<Option<FoundOffset>, ReadError> {
        let local = self.partition.time_search().latest_record(to).await?;
        let Some(Remote { tier, log, .. }) = self.remote()? else { return Ok(local) };

        let mut latest = local.map_or(-1, |found| found.timestamp);
        if log.state.readable().is_some_and(|page| page.extent.max_timestamp < latest) {
            return Ok(local);
        }

        let start = log.state.first_offset();
        let indexed = tier.latest_timestamp(log.clone()).await?;
        latest = latest.max(indexed.timestamp);
        if start < indexed.known_from {
            let read = tier.read(log, start, Download::OneChunk).await?;
            latest =
                self.partition.disk.readers.run(move || Ok(latest_in(&read.pieces, start, latest))).await?;
        }

        if latest < 0 { Ok(None) } else { self.find_time(latest, to).await }
    }
}
