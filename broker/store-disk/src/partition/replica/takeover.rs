//! A replica that was elected, but [awaits the tier](chronik_logic_data::log::PartitionLog::awaits_tier): after a restore or an unclean
//! election. Its log is replaced like a follower's, with the tier as the leader. Each step may be repeated after a crash.

use std::io;
use std::sync::MutexGuard;
use std::time::Duration;

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, ProducerId};
use chronik_base_protocol::record_batch::EndMarker;
use chronik_logic_data::log::StartState;
use chronik_logic_data::wal::format::EntryKind;

use super::set_aside::save_from;
use super::{Assignment, answer};
use crate::flow::fair_queue::Size;
use crate::partition::append::Source;
use crate::partition::disk::free_space;
use crate::partition::{Partition, State};

const POLL: Duration = Duration::from_millis(5);

fn stale() -> io::Error {
    io::Error::new(
        io::ErrorKind::Interrupted,
        "the partition's leader or log changed during recovery from the tier",
    )
}

/// The steps by which the replica that was elected in `epoch` continues at the end of the tier.
#[derive(Clone, Copy)]
pub struct Takeover<'a> {
    pub(in crate::partition) partition: &'a Partition,
    pub(in crate::partition) epoch: LeaderEpoch,
}

impl Takeover<'_> {
    /// Whether this replica is elected in the epoch, and can begin to take the tier's records over.
    pub fn can_begin(self) -> bool {
        lock_if_elected(self.partition, self.epoch).is_ok_and(|(_, state)| state.log.awaits_tier())
    }

    /// Sets all records aside, unless the tier, whose state at its end is `tiered`, has them, too.
    ///
    /// # Errors
    /// If they cannot be saved.
    pub async fn save_if_divergent(self, tiered: &StartState, end: Offset) -> io::Result<()> {
        let (label, is_divergent) = {
            let log = &self.partition.state().log;
            let theirs = tiered.epochs.iter().rfind(|start| start.start_offset < log.log_end());
            let is_prefix = log.log_end() <= end && theirs.map(|start| start.epoch) == log.last_epoch();
            (format!("epoch-{}", log.epoch()), log.log_start() < log.log_end() && !is_prefix)
        };
        if is_divergent {
            let path = save_from(self.partition, 0, &label).await?;
            tracing::warn!(
                partition = self.partition.name(),
                "this replica's log diverges from the tier, and will be replaced. All its records are saved in {}",
                path.display()
            );
        }
        Ok(())
    }

    /// Replaces the log by an empty one that begins at `offset`, and waits until a checkpoint says so.
    ///
    /// # Errors
    /// If this replica is not the elected leader any more, or the state cannot be read.
    pub async fn restart_at(self, offset: Offset, start: &StartState) -> io::Result<()> {
        {
            let (_assignment, mut state) = lock_if_elected(self.partition, self.epoch)?;
            state.log.replace_at(offset, start, now_ms()).map_err(io::Error::other)?;
            self.partition.appender().submit(
                EntryKind::Truncate,
                offset..offset,
                state.log.epoch(),
                0,
                Bytes::new(),
            );
        }
        self.wait_while(|state| state.log.awaits_replacement() || state.log.is_truncating()).await;
        Ok(())
    }

    /// Appends batches of the tier, and waits until they are flushed.
    ///
    /// # Errors
    /// As [`Takeover::restart_at`], and if the disk is full.
    pub async fn append_downloaded(self, batches: Bytes) -> io::Result<()> {
        let profile = self.partition.settings().profile.clone();
        drop(
            self.partition
                .appender()
                .reserve(&profile, Size { records: 1, bytes: batches.len() as u64 })
                .await,
        );
        if !self.partition.disk.space.admits(batches.len() as u64) {
            return Err(io::Error::other(free_space::REFUSED));
        }
        {
            let (_assignment, mut state) = lock_if_elected(self.partition, self.epoch)?;
            let entries = state.replicate(&batches, now_ms()).map_err(io::Error::other)?;
            self.partition.appender().submit_all(&batches, &entries, Source::Outside);
            let end = state.log.log_end();
            state.set_commit_limit(end, answer);
        }
        self.wait_while(|state| !super::is_flushed(state)).await;
        Ok(())
    }

    async fn wait_while(self, is_busy: impl Fn(&State) -> bool) {
        while Some(self.partition.state()).is_some_and(|state| state.closed().is_none() && is_busy(&state)) {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Begins to lead, if the log ends no earlier than the tier. Transactions that are decided in the tier but open in the log
    /// get their markers first. `commits` says whether a producer's transaction was committed.
    pub fn lead_after_tier(self, commits: impl Fn(ProducerId) -> bool) {
        let Ok((mut assignment, mut state)) = lock_if_elected(self.partition, self.epoch) else { return };
        let Some(assignment) = assignment.as_mut().filter(|assignment| assignment.successor.is_none()) else {
            return;
        };

        if state.log.awaits_tier() && !state.log.differs_from_tier() {
            if assignment.lead(&mut state).is_err() {
                return;
            }

            let markers = state.log.abort_markers(state.log.tier().map_or(0, |tier| tier.end()));
            self.partition.appender().append_markers(
                &mut state,
                markers.into_iter().map(|abort| EndMarker { commit: commits(abort.producer_id), ..abort }),
            );
            assignment.end_inquired_transactions(self.partition, &mut state);
            self.partition.linked().abort_copied_transactions(&mut state);
        }

        drop(state);
        self.partition.replication().take_role(assignment);
    }
}

/// Locks role and state, if this replica is the elected leader in `epoch`, has the answers of the coordinators, and
/// neither leads nor truncates its log.
fn lock_if_elected(
    partition: &Partition,
    epoch: LeaderEpoch,
) -> io::Result<(MutexGuard<'_, Option<Assignment>>, MutexGuard<'_, State>)> {
    let assignment = partition.assignment();
    let state = partition.state();

    let is_elected = assignment.as_ref().is_some_and(|assignment @ Assignment { image, queues, .. }| {
        image.leader == queues.me && image.leader_epoch == epoch && assignment.to_inquire(&state).is_empty()
    });
    let log = &state.log;
    let is_idle = state.closed().is_none() && log.leading().is_none() && !log.is_truncating();
    (is_elected && is_idle).then_some((assignment, state)).ok_or_else(stale)
}
