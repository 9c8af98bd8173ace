//! Takes a checkpoint: applies truncations, collects the state of all partitions, and releases WAL files once it is durable.
//! `upkeep/checkpoints` writes its files.

use std::io;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::WalPosition;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::store::checkpoint::Checkpoint;

use super::SegmentWriter;
use crate::capacity::is_disk_full;
use crate::partition::Partitions;
use crate::partition::replica::truncation;

/// Unless WAL files are needed, the log grows by this multiple of a checkpoint's size before the next one.
const BYTES_PER_CHECKPOINT_BYTE: u64 = 64;
/// Keeps a very large `file.delete.delay.ms` from overflowing an [`Instant`].
const DELETE_DELAY_MS_MAX: u64 = 1 << 40;

#[derive(Clone, Copy)]
pub(crate) enum CheckpointKind {
    /// All data that is only in the WAL is written to segments first.
    WithSegments,
    /// Only releases the files that are no longer needed.
    Alone,
}

impl SegmentWriter {
    /// Writes a checkpoint, and releases WAL files.
    pub(crate) fn checkpoint(&mut self, kind: CheckpointKind) -> io::Result<()> {
        self.checkpoint_at = Instant::now();
        let truncated = self.truncate();
        let written = match kind {
            CheckpointKind::WithSegments => self.write_all_partitions(),
            CheckpointKind::Alone => Ok(()),
        };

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

    /// Whether the log is running out of files, and the backlog has left one.
    pub(super) fn is_release_due(&self) -> bool {
        let wal = &self.disk.wal;
        let oldest = self.planner.oldest();
        let is_time =
            oldest >= self.next_release && (wal.delivered() >= self.next_checkpoint || wal.is_short());
        // A checkpoint completes truncations, whose records may be what this pass is writing.
        is_time && !self.truncating && wal.needs_checkpoint_at(oldest)
    }

    /// Writes a checkpoint in the middle of a pass.
    pub(super) fn release_files(&mut self) {
        // A partition that cannot be written may keep the file, so this is not tried again at once.
        self.next_release = WalPosition(self.planner.oldest().0 + self.disk.wal.file_bytes() / 2);
        // The checkpoint after the pass reports an error that lasts.
        if let Err(e) = self.write_checkpoint() {
            tracing::debug!("cannot write a checkpoint during a pass: {e}");
        }
    }

    fn write_checkpoint(&mut self) -> io::Result<()> {
        let delivered = self.disk.wal.delivered();
        let all = self.partitions.load_full();

        // Files released after this point may be part of this checkpoint, and have to wait for the next one.
        self.collect_released_files(&all);
        simulated_bug!(DeleteBeforeLogged => for (path, _) in &self.released { _ = std::fs::remove_file(path) });

        // Read the positions before the states: if data reaches segments meanwhile, the position is only lower than necessary.
        let is_wal_short = self.disk.wal.is_short();
        let needed =
            all.values().filter_map(|partition| partition.checkpointing().needed_position(is_wal_short));
        let position = Checkpoint::position_for(delivered, needed).max(self.released_to);
        assert!(position <= self.disk.wal.delivered(), "a checkpoint must not be ahead of the durable WAL");

        let states = all.values().map(|partition| (partition.id, partition.checkpointing().state_to_store()));
        let checkpoint = Checkpoint { position, partitions: states.collect() };
        let pressure = self.upkeep_pressure();
        let bytes = self.checkpoints.write(&self.disk, &checkpoint, pressure)?;

        // Only now that it is durable may anything go that the previous checkpoint needed (invariant 11).
        self.released_to = position;
        self.obsolete.append(&mut self.released);
        for (id, partition) in all.iter() {
            partition.checkpointing().stored(&checkpoint.partitions[id]);
        }
        let completed = self.complete_truncations(&all, &checkpoint);
        self.retention_checked = false;
        self.disk.wal.recycle(position);

        self.next_checkpoint = WalPosition(delivered.0 + bytes as u64 * BYTES_PER_CHECKPOINT_BYTE);
        completed
    }

    /// Notes the files that the partitions no longer need, and from when on they may be removed.
    fn collect_released_files(&mut self, all: &Partitions) {
        for partition in all.values() {
            partition.checkpointing().release_deleted();
        }

        for partition in all.values() {
            let is_space_needed = self.disk.space.missing_headroom() > 0 && partition.tier().is_some();
            let delay_ms = if is_space_needed {
                0
            } else {
                partition.settings().topic.file_delete_delay_ms.unsigned_abs()
            };
            let due = Instant::now() + Duration::from_millis(delay_ms.min(DELETE_DELAY_MS_MAX));

            let files = partition.checkpointing().take_released();
            self.released.extend(files.into_iter().map(|path| (path, due)));
        }
    }

    /// Lets the partitions continue whose truncation this durable checkpoint has recorded.
    fn complete_truncations(&mut self, all: &Partitions, checkpoint: &Checkpoint) -> io::Result<()> {
        if self.truncating {
            self.remove_obsolete_of(all.values().filter(|partition| partition.status().is_truncating()));
        }

        let attempts = checkpoint
            .partitions
            .iter()
            .filter_map(|(id, state)| Some(truncation::complete(all.get(id)?, state.truncated_at)));
        let result = first_error(attempts);

        self.truncating = self.truncating && all.values().any(|partition| partition.status().is_truncating());
        result
    }
}

/// Runs the attempts and returns the first error. An error of one partition must not hold up the others, but a full disk concerns
/// them all.
fn first_error(attempts: impl Iterator<Item = io::Result<()>>) -> io::Result<()> {
    let mut first = Ok(());
    for result in attempts {
        let is_hopeless = result.as_ref().is_err_and(is_disk_full);
        first = first.and(result);
        if is_hopeless {
            break;
        }
    }
    first
}
