//! Reads the checkpoint at the start, and replays the write-ahead log from there.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use chronik_base_protocol::ids::{DiskUuid, TopicIdPartition};
use chronik_logic_data::log::{LogError, PRODUCERS_MAX, ProducerBudget};
use chronik_logic_data::reports::LogEnd;
use chronik_logic_data::store::checkpoint::SegmentState;
use chronik_logic_data::store::replay::{Replay, Replayed, SegmentFiles};
use chronik_logic_data::wal::recovery::{Checkpointed, Event, Recovered};
use thiserror::Error;

use crate::directory::durable;
use crate::segments::{Cursor, Segments, walk_part};
use crate::upkeep::checkpoints;
use crate::upkeep::checkpoints::{CHECKPOINT_FILE, ReadCheckpointError};
use crate::wal::{self, Recovering, WalError, WalOptions};

/// Replay counts the producers after this many bytes, which can name at most 15,000 new ones.
const PRODUCERS_CHECKED_EVERY_BYTES: u64 = 1 << 20;

#[derive(Debug, Error)]
pub enum OpenError {
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Checkpoint(#[from] ReadCheckpointError),
    #[error(
        "{}: the checkpoint is missing, but the write-ahead log begins at position {begins}: earlier records cannot \
         be found without it. Restore this file",
        path.display()
    )]
    CheckpointMissing { path: PathBuf, begins: u64 },
    #[error("partition {0}: {1}")]
    Partition(TopicIdPartition, LogError),
    #[error("cannot start the segment writer, the cleaner or the scrub: {0}")]
    Thread(io::Error),
}

/// The result of recovery, before the log is opened for writing.
pub struct Opened {
    pub wal: Recovering,
    partitions: RecoveredPartitions,
}

/// The memory that a replay may use.
#[derive(Clone, Copy)]
pub struct ReplayMemory {
    pub producers: ProducerBudget,
    /// For the newest records, so that they need not be read again to reach their segments.
    pub cache_bytes: usize,
}

/// Reads the checkpoint, and replays the write-ahead log from there.
pub fn open(data_dir: &Path, options: WalOptions, memory: ReplayMemory) -> Result<Opened, OpenError> {
    // Make sure that the rename of the newest checkpoint is durable before anything relies on it.
    durable::sync_dir(data_dir).map_err(|source| OpenError::Io { path: data_dir.to_path_buf(), source })?;
    let (wal, partitions) =
        replay(data_dir, memory, |from, sink| wal::recover(options, from, sink), |wal| &wal.recovered)?;
    Ok(Opened { wal, partitions })
}

/// The log ends of a stopped broker's partitions. Writes nothing.
pub fn inspect(
    data_dir: &Path,
    wal_dir: &Path,
    wal_id: DiskUuid,
) -> Result<Vec<(TopicIdPartition, LogEnd)>, OpenError> {
    let partitions = replay_stopped(data_dir, wal_dir, wal_id)?;
    let end_of = |(id, found): (TopicIdPartition, Replayed)| {
        let Replayed { log, segments, fenced, is_incomplete, .. } = found.with_other_replicas();
        let lacks_bytes = Segments::of(data_dir, id, segments).check_lengths().is_err();
        let is_damaged = is_incomplete || lacks_bytes || fenced.is_some();
        let epoch = log.leader_epochs.epoch_for(log.log_end - 1);
        (id, LogEnd { is_damaged, committed: log.high_watermark.max(log.log_start), epoch, end: log.log_end })
    };
    Ok(partitions.replayed.into_iter().map(end_of).collect())
}

/// The runs of a stopped broker that have bypassed the write-ahead log since the checkpoint, and are not intact in their segments.
pub fn damaged_runs(
    data_dir: &Path,
    wal_dir: &Path,
    wal_id: DiskUuid,
) -> Result<Vec<(TopicIdPartition, String)>, OpenError> {
    let partitions = replay_stopped(data_dir, wal_dir, wal_id)?.replayed.into_iter();
    Ok(partitions.flat_map(|(id, found)| found.damaged_runs.into_iter().map(move |why| (id, why))).collect())
}

fn replay_stopped(
    data_dir: &Path,
    wal_dir: &Path,
    wal_id: DiskUuid,
) -> Result<RecoveredPartitions, OpenError> {
    let memory = ReplayMemory { producers: ProducerBudget::UNLIMITED, cache_bytes: 0 };
    let replayed = replay(
        data_dir,
        memory,
        |from, sink| wal::inspect(wal_dir, wal_id, from, sink),
        |recovered| recovered,
    );
    replayed.map(|(_, partitions)| partitions)
}

/// The segments in a data directory.
struct DataFiles<'a> {
    data_dir: &'a Path,
    read_bytes: u64,
}

impl DataFiles<'_> {
    fn path_of(&self, id: TopicIdPartition, segment: &SegmentState) -> PathBuf {
        Segments::of(self.data_dir, id, Vec::new()).path_of(segment)
    }
}

impl SegmentFiles for DataFiles<'_> {
    fn read(&mut self, id: TopicIdPartition, segment: &SegmentState, from: u64) -> Result<Vec<u8>, String> {
        self.read_bytes += segment.bytes.saturating_sub(from);
        let path = self.path_of(id, segment);
        let read = || {
            let file = File::open(&path)?;
            let end = segment.bytes.min(file.metadata()?.len());
            let mut bytes = vec![0; end.saturating_sub(from) as usize];
            file.read_exact_at(&mut bytes, from).map(|()| bytes)
        };
        read().map_err(|e: io::Error| format!("{}: {e}", path.display()))
    }

    fn verify(
        &mut self,
        id: TopicIdPartition,
        segment: &SegmentState,
        earlier: &SegmentState,
    ) -> Result<(), String> {
        let path = self.path_of(id, segment);
        let added = Cursor { at: earlier.bytes, next: earlier.end_offset, ..Cursor::of(segment) };
        match walk_part(&path, added, &mut |_, _, _| io::Result::Ok(true)) {
            Ok(None) => Ok(()),
            Ok(Some(damage)) => Err(damage.in_file(&path).to_string()),
            Err(e) => Err(e.to_string()),
        }
    }
}

/// Replays what `read` finds in the write-ahead log after the checkpoint.
///
/// `read` walks over the log from a position, and passes what it finds to a callback. Its result is returned with the
/// partitions; `recovered` selects the part of that result which lists the log's files.
fn replay<T>(
    data_dir: &Path,
    ReplayMemory { producers, cache_bytes }: ReplayMemory,
    read: impl FnOnce(Checkpointed, &mut dyn FnMut(Event<'_>)) -> Result<T, WalError>,
    recovered: fn(&T) -> &Recovered,
) -> Result<(T, RecoveredPartitions), OpenError> {
    let path = data_dir.join(CHECKPOINT_FILE);
    let checkpoint = checkpoints::read(data_dir)?;
    let has_checkpoint = checkpoint.is_some();
    let checkpoint = checkpoint.unwrap_or_default();
    // Replay skips a partition's entries before its last truncation. If the log continued at an earlier position, because its
    // end was lost, the next replay would skip new records.
    let truncations = checkpoint.partitions.values().map(|partition| partition.truncated_at);
    let position = Checkpointed {
        position: checkpoint.position,
        durable: truncations.fold(checkpoint.position, Ord::max),
    };

    let mut replay = Replay::new(checkpoint, PRODUCERS_MAX);
    // The bytes replayed since the number of known producers was last checked against the budget `producers`.
    let mut unchecked_bytes = 0;
    let mut forgotten = 0;
    let result = read(position, &mut |event| {
        let mut keep = |run: &[u8]| (run.len() <= cache_bytes).then(|| Bytes::copy_from_slice(run));
        let mut files = DataFiles { data_dir, read_bytes: 0 };
        match event {
            Event::Group(group) => {
                replay.group(&group, &mut keep, &mut files);
                unchecked_bytes += u64::from(group.header.payload_len);
            }
            Event::Hole(hole, remains) => {
                tracing::error!(
                    from = hole.start.0,
                    to = hole.end.0,
                    row = %hole.row,
                    "the write-ahead log is damaged in a range that was already acknowledged"
                );
                // The replay continues after the damage. Partitions that may have lost records in it are fenced.
                replay.hole(hole, remains, &mut keep, &mut files);
                unchecked_bytes += remains.bytes.len() as u64;
            }
        }

        replay.evict(cache_bytes);
        unchecked_bytes += files.read_bytes;
        if unchecked_bytes >= PRODUCERS_CHECKED_EVERY_BYTES {
            unchecked_bytes = 0;
            forgotten += replay.limit_producers(producers);
        }
    })?;
    if forgotten > 0 {
        tracing::warn!(
            forgotten,
            "the logs have more idempotent producers than fit into chronik.producer.memory.bytes, so the oldest ones are \
             forgotten. A retry of such a producer would be stored twice"
        );
    }

    // Without a checkpoint, only a log that still has its beginning is complete.
    let begins = recovered(&result).files.iter().filter(|f| f.end > f.base).map(|f| f.base.0).min();
    if let Some(begins) = begins.filter(|begins| !has_checkpoint && *begins > 0) {
        return Err(OpenError::CheckpointMissing { path, begins });
    }

    let (replayed, why_fence_missing) = replay.finish();
    Ok((result, RecoveredPartitions { replayed, why_fence_missing }))
}

/// The recovered data of the partitions, without the write-ahead log itself.
pub struct RecoveredPartitions {
    pub(crate) replayed: BTreeMap<TopicIdPartition, Replayed>,
    /// Why partitions missing from `replayed` must be fenced: damage in the log may have hidden their records.
    pub(crate) why_fence_missing: Option<String>,
}

impl Opened {
    pub fn split(self) -> (Recovering, RecoveredPartitions) {
        (self.wal, self.partitions)
    }
}
