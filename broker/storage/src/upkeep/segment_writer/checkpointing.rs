//! Takes a checkpoint: applies truncations, collects the state of all partitions, and releases WAL files once it is durable.
//! `upkeep/checkpoints` writes its files.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::plant;
use chronik_core::store::checkpoint::Checkpoint;
use chronik_protocol::ids::{ByPartition, WalPosition};

use super::{SegmentWriter, is_full};
use crate::partition::Partition;
use crate::partition::replica::truncation;

/// Unless WAL files are needed, the log grows by this multiple of a checkpoint's size before the next one.
const BYTES_PER_CHECKPOINT_BYTE: u64 = 64;

impl SegmentWriter {
    /// Writes all data that is only in the WAL to segments, writes a checkpoint, and releases WAL files. Without
    /// `writes_segments`, only the checkpoint is written, which releases files that are no longer needed.
    pub(crate) fn checkpoint(&mut self, writes_segments: bool) -> io::Result<()> {
        self.checkpoint_at = Instant::now();
        let truncated = self.truncate();
        let written = if writes_segments { self.write_all_partitions() } else { Ok(()) };
        // Write the checkpoint even if segments cannot be written: it releases files, which may free the space that is missing.
        let result = truncated.and(written).and(self.write_checkpoint());
        if self.truncating {
            // Until there is a checkpoint, these partitions cannot continue.
            self.disk.work.lock().checkpoint_soon = true;
        }
        result
    }

    /// Truncates the logs of followers. Their remaining records are written to segments, since the next checkpoint
    /// invalidates all earlier entries of these partitions in the write-ahead log.
    fn truncate(&mut self) -> io::Result<()> {
        let truncations = std::mem::take(&mut self.disk.work.lock().truncations);
        self.truncating |= !truncations.is_empty();
        let mut truncated = std::mem::take(&mut self.truncated);
        truncated.extend(
            truncations
                .into_iter()
                .filter_map(|(partition, run)| truncation::truncate(&partition, run).then_some(partition)),
        );
        // Two threads must not write the same partition.
        truncated.sort_by_key(|partition| partition.id);
        truncated.dedup_by_key(|partition| partition.id);
        // Nothing is appended to a log while it is being truncated.
        truncated.retain(|partition| partition.status().is_truncating());
        let written = self.write_partitions(&truncated, WalPosition(u64::MAX), usize::MAX).map(drop);
        if written.is_err() {
            self.truncated = truncated;
        }
        written
    }

    fn write_checkpoint(&mut self) -> io::Result<()> {
        let delivered = self.disk.wal.delivered();
        let all: ByPartition<Arc<Partition>> = self.partitions.load().as_ref().clone();
        for partition in all.values() {
            partition.checkpointing().release_deleted();
        }
        // Files released after this point may be part of this checkpoint, and have to wait for the next one.
        self.released.extend(all.values().flat_map(|p| {
            let is_needed = self.disk.space.missing_headroom() > 0 && p.tier().is_some();
            let delay = if is_needed { 0 } else { p.settings().topic.file_delete_delay_ms.unsigned_abs() };
            let due = Instant::now() + Duration::from_millis(delay.min(1 << 40));
            let files = p.checkpointing().take_released();
            files.into_iter().map(move |path| (path, due))
        }));
        plant!(DeleteBeforeLogged => self.released.iter().for_each(|(path, _)| _ = std::fs::remove_file(path)));
        // Read the positions before the states: if data reaches segments meanwhile, the position is only lower than necessary.
        let is_wal_short = self.disk.wal.is_short();
        let needed =
            all.values().filter_map(|partition| partition.checkpointing().needed_position(is_wal_short));
        let position = Checkpoint::position_for(delivered, needed).max(self.released_to);
        assert!(position <= self.disk.wal.delivered(), "a checkpoint must not be ahead of the durable WAL");
        let partitions = all.values().map(|p| (p.id, p.checkpointing().state_to_store())).collect();
        let checkpoint = Checkpoint { position, partitions };
        let pressure = self.upkeep_pressure();
        let bytes = self.checkpoints.write(&self.disk, &checkpoint, pressure)?;
        self.released_to = position;
        self.obsolete.append(&mut self.released);
        if self.truncating {
            self.remove_obsolete_of(all.values().filter(|p| p.status().is_truncating()));
        }
        let completed = checkpoint
            .partitions
            .iter()
            .filter_map(|(id, state)| Some(truncation::complete(all.get(id)?, state.truncated_at)));
        let completed = first_error(completed);
        self.truncating = self.truncating && all.values().any(|p| p.status().is_truncating());
        self.retention_checked = false;
        self.disk.wal.recycle(position);
        self.next_checkpoint = WalPosition(delivered.0 + bytes as u64 * BYTES_PER_CHECKPOINT_BYTE);
        completed
    }
}

/// Runs the attempts and returns the first error. An error of one partition must not hold up the others, but a full disk concerns
/// them all.
fn first_error(attempts: impl Iterator<Item = io::Result<()>>) -> io::Result<()> {
    let mut first = Ok(());
    for result in attempts {
        let is_hopeless = result.as_ref().is_err_and(is_full);
        first = first.and(result);
        if is_hopeless {
            break;
        }
    }
    first
}
