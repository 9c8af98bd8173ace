//! The leader of a partition that a link copies from another cluster.

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{Batches, Crc, EndMarker};
use chronik_logic_data::link::with_epoch;
use chronik_logic_data::log::{AppendError, Until};

use crate::flow::Pacer;
use crate::flow::fair_queue::Size;
use crate::partition::append::{Source, check_writable};
use crate::partition::waiting::Confirmation;
use crate::partition::{Partition, Refused, State};

/// Larger responses of a link's source are split into entries of this size, so that other producers get their turn in between.
const ENTRY_BYTES: usize = 1 << 20;

/// The log of a partition that is being copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedLog {
    /// The first offset, which may be in the tier.
    pub start: Offset,
    pub last_stable: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
}

/// Appends the batches that a link copies from another cluster.
#[derive(Clone, Copy)]
pub struct Linked<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl<'a> Linked<'a> {
    /// `None` unless this broker copies the partition in this epoch.
    pub fn copied_log(self, epoch: LeaderEpoch) -> Option<CopiedLog> {
        let state = self.partition.state();
        let log = &state.log;
        (state.closed().is_none() && log.is_copying_in(epoch)).then(|| CopiedLog {
            start: log.first_offset(),
            last_stable: log.last_stable_offset(),
            high_watermark: log.high_watermark(),
            end: log.log_end(),
        })
    }

    pub fn pacer(self) -> &'a Pacer {
        self.partition.disk.wal.pacer()
    }

    /// The markers that would abort all open transactions.
    pub fn abort_markers(self) -> Vec<EndMarker> {
        self.partition.state().log.abort_markers(Offset::MAX)
    }

    /// Appends checked batches at their own offsets. Waits for room like a producer. The result resolves when they are durable.
    ///
    /// # Errors
    /// As [`crate::partition::Appender::append`]. The first batches may have been appended.
    pub async fn append_copied(
        self,
        epoch: LeaderEpoch,
        mut batches: Bytes,
    ) -> Result<Option<Confirmation>, Refused> {
        let limit =
            ENTRY_BYTES.min(usize::try_from(self.partition.disk.wal.max_entry_bytes()).unwrap_or(usize::MAX));
        while !batches.is_empty() {
            let ends = Batches::new(&batches, Crc::Skip).flatten().map(|(_, range)| range);
            let last = ends.take_while(|range| range.start == 0 || range.end <= limit).last();
            let piece = batches.split_to(last.map_or(batches.len(), |range| range.end));

            let profile = self.partition.settings().profile.clone();
            let bytes = piece.len() as u64;
            drop(self.partition.appender().reserve(&profile, Size { records: 1, bytes }).await);
            self.partition.appender().check_space_for(bytes)?;
            self.append_piece(epoch, with_epoch(&piece, epoch))?;
            tokio::task::yield_now().await;
        }

        let mut state = self.partition.state();
        let last_offset = state.log.log_end() - 1;
        Ok((state.log.is_copying_in(epoch) && !state.has_reached(last_offset, Until::Durable)).then(|| {
            let (waiter, durable) = Confirmation::begin(false);
            state.wait(last_offset, Until::Durable, waiter);
            durable
        }))
    }

    fn append_piece(self, epoch: LeaderEpoch, batches: Bytes) -> Result<(), Refused> {
        let mut state = self.partition.state();
        check_writable(&state)?;
        let (batches, entries) =
            state.append_copied(epoch, batches, now_ms()).map_err(|_| AppendError::NotLeader)?;
        self.partition
            .traffic
            .add_produced(entries.iter().map(|entry| u64::from(entry.records)).sum(), batches.len() as u64);
        self.partition.appender().submit_all(&batches, &entries, Source::Outside);
        Ok(())
    }

    /// To be called under the lock that makes this replica the leader, so that no producer with the same id comes first.
    pub(super) fn abort_copied_transactions(self, state: &mut State) {
        if state.log.leading().is_some() && state.closed().is_none() {
            let markers = state.log.markers_after_promotion();
            if !markers.is_empty() {
                tracing::warn!(
                    partition = self.partition.name(),
                    "aborting {} transactions of the link's source that were still open when the topic was promoted",
                    markers.len()
                );
                self.partition.appender().append_markers(state, markers);
            }
        }
    }
}
