//! The quorum's log on disk: a small write-ahead log of its own, written by the same engine as the log for records, so
//! that a vote never queues behind bulk data.
//!
//! The file `checkpoint` next to it contains the position where replay begins. It moves forward only after a durable
//! snapshot has made everything before it obsolete.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use chronik_base_protocol::ids::{DiskUuid, LeaderEpoch, TopicIdPartition, WalPosition};
use chronik_base_threads::lock;
use chronik_logic_data::flow::profile::{AckMode, PolicyKind, WalProfile};
use chronik_logic_data::wal::format::EntryKind;
use chronik_logic_data::wal::recovery::{Event, Recovered};
use chronik_store_disk::directory::durable;
use chronik_store_disk::metrics::WalMetrics;
use chronik_store_disk::partition::disk::observer::observe_group;
use chronik_store_disk::wal::{
    self, ChosenMode, Engine, Entry, FlushMode, GroupStats, LoggedRun, Wal, WalClient, WalError, WalObserver,
    WalOptions, files, recover,
};
use thiserror::Error;

use super::wal::{Done, MetaEntry, MetaEntryKind, MetaWal, Replayed};

const MAX_FILES: usize = 6;
/// A snapshot is due once this many files are in use. Each start uses a new file.
const SNAPSHOT_AT_FILES: usize = 3;

const CHECKPOINT: &str = "checkpoint";

/// Why the quorum's log cannot be opened.
#[derive(Debug, Error)]
pub enum DiskWalError {
    #[error("metadata log: {0}")]
    Wal(#[from] WalError),
    #[error("metadata log {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("metadata log: {path} does not contain a valid position")]
    Checkpoint { path: PathBuf },
    #[error(
        "metadata log: positions {start} to {end} were written durably but can no longer be read ({place}): \
         votes or changes of the cluster's metadata are lost"
    )]
    Corrupt { start: WalPosition, end: WalPosition, place: String },
    #[error("metadata log: unexpected entry of kind {0:?}")]
    Kind(EntryKind),
}

/// The [`MetaWal`] of a broker, in its metadata directory.
pub struct DiskWal {
    wal: Wal,
    dir: PathBuf,
}

fn kind_on_disk(kind: MetaEntryKind) -> EntryKind {
    match kind {
        MetaEntryKind::Append => EntryKind::QuorumEntry,
        MetaEntryKind::Truncate => EntryKind::QuorumTruncate,
        MetaEntryKind::Purge => EntryKind::QuorumPurge,
        MetaEntryKind::Vote => EntryKind::QuorumVote,
    }
}

fn kind_in_memory(kind: EntryKind) -> Option<MetaEntryKind> {
    [MetaEntryKind::Append, MetaEntryKind::Truncate, MetaEntryKind::Purge, MetaEntryKind::Vote]
        .into_iter()
        .find(|known| kind_on_disk(*known) == kind)
}

impl DiskWal {
    /// Recovers the log in `dir` and opens it for writing. `id` is the id of the disk. Returns the recovered entries, too.
    pub fn open(
        dir: &Path,
        id: DiskUuid,
        file_bytes: u64,
        engine: Engine,
        flush: FlushMode,
        metrics: WalMetrics,
    ) -> Result<(Arc<DiskWal>, Vec<Replayed>), DiskWalError> {
        let io_error = |source| DiskWalError::Io { path: dir.to_path_buf(), source };
        durable::create_dir(dir).map_err(io_error)?;
        let checkpoint = read_checkpoint(dir)?;

        let options = WalOptions {
            name: "metadata",
            dir: dir.to_path_buf(),
            id,
            file_bytes,
            max_files: MAX_FILES,
            file_version: chronik_logic_data::wal::format::VERSION,
            engine,
            // Metadata changes are few and small, and each depends on the one before.
            mode: ChosenMode::new(flush, 1, "fixed"),
            other_modes: Vec::new(),
            workers: None,
            profiles: vec![WalProfile {
                policy: PolicyKind::Pipelined,
                max_delay_us: 1_000,
                max_group_records: u64::MAX,
                max_group_bytes: file_bytes / 4,
                max_queue_records: u64::MAX,
                max_queue_bytes: u64::MAX,
                ack: AckMode::Durable,
                weight: None,
            }],
        };

        let (recovering, replayed) =
            replay(dir, |sink| recover(options, checkpoint.into(), sink), |log| &log.recovered)?;
        let wal = recovering.start(Arc::new(Observer(metrics)))?;
        Ok((Arc::new(DiskWal { wal, dir: dir.to_path_buf() }), replayed))
    }

    /// See [`Wal::write_age`].
    pub fn write_age(&self) -> std::time::Duration {
        self.wal.write_age()
    }

    /// Writes all queued entries and ends the log's thread. Must be called after the store was shut down.
    pub fn stop(&self) {
        self.wal.stop();
    }
}

/// The entries of the log in `dir`. Writes nothing.
pub fn inspect(dir: &Path, id: DiskUuid) -> Result<Vec<Replayed>, DiskWalError> {
    let checkpoint = read_checkpoint(dir)?;
    let (_, replayed) =
        replay(dir, |sink| wal::inspect(dir, id, checkpoint.into(), sink), |recovered| recovered)?;
    Ok(replayed)
}

/// Collects the entries that `read` finds, and checks that none is lost. `recovered` picks the report of the
/// recovery out of the result of `read`, which is returned, too.
fn replay<T>(
    dir: &Path,
    read: impl FnOnce(&mut dyn FnMut(Event<'_>)) -> Result<T, WalError>,
    recovered: fn(&T) -> &Recovered,
) -> Result<(T, Vec<Replayed>), DiskWalError> {
    let mut replayed = Vec::new();
    let mut unknown = None;
    let result = read(&mut |event| {
        let Event::Group(group) = event else { return };
        for item in group.items {
            match kind_in_memory(item.kind) {
                Some(kind) => replayed.push(Replayed {
                    position: group.header.position,
                    entry: MetaEntry {
                        kind,
                        index: u64::try_from(item.first).unwrap_or_default(),
                        body: Bytes::copy_from_slice(group.body(item)),
                    },
                }),
                None => unknown = Some(item.kind),
            }
        }
    })?;

    if let Some(kind) = unknown {
        return Err(DiskWalError::Kind(kind));
    }
    if let Some(hole) = recovered(&result).holes.first() {
        let place = match hole.place {
            Some((slot, at)) => format!("{} at {at}", files::path_of(dir, slot).display()),
            None => "no file".to_string(),
        };
        return Err(DiskWalError::Corrupt { start: hole.start, end: hole.end, place });
    }
    Ok((result, replayed))
}

/// The position at which replay of the log in `dir` begins.
pub fn read_checkpoint(dir: &Path) -> Result<WalPosition, DiskWalError> {
    let path = dir.join(CHECKPOINT);
    let found =
        durable::read(dir, CHECKPOINT).map_err(|source| DiskWalError::Io { path: path.clone(), source })?;
    let Some(bytes) = found else { return Ok(WalPosition(0)) };
    let position = std::str::from_utf8(&bytes).ok().and_then(|text| text.trim().parse().ok());
    position.map(WalPosition).ok_or(DiskWalError::Checkpoint { path })
}

impl MetaWal for DiskWal {
    fn submit(&self, entry: MetaEntry, done: Done) {
        let client = Arc::new(Waiter(Mutex::new(Some(done))));
        let index = i64::try_from(entry.index).unwrap_or(i64::MAX);
        self.wal.submit(Entry {
            kind: kind_on_disk(entry.kind),
            tp: TopicIdPartition { topic_id: Default::default(), partition: 0 },
            first: index,
            last: index,
            leader_epoch: LeaderEpoch(0),
            records: 1,
            patch: false,
            body: entry.body,
            profile: 0,
            is_from_leader: false,
            is_quiet: false,
            client,
        });
    }

    fn release_below(&self, position: WalPosition) -> io::Result<()> {
        durable::replace(&self.dir, CHECKPOINT, format!("{position}\n").as_bytes())?;
        self.wal.recycle(position);
        Ok(())
    }

    fn max_entry_bytes(&self) -> u64 {
        self.wal.max_entry_bytes()
    }

    fn is_short_of_files(&self) -> bool {
        self.wal.fill().0 >= SNAPSHOT_AT_FILES
    }
}

/// Waits for one entry to become durable. Entries of this log are never joined into one run.
struct Waiter(Mutex<Option<Done>>);

impl Waiter {
    fn complete(&self, result: io::Result<WalPosition>) {
        if let Some(done) = lock(&self.0).take() {
            done(result);
        }
    }
}

impl WalClient for Waiter {
    fn durable(self: Arc<Self>, run: LoggedRun) {
        // The position of the group, since replay can only begin at a group.
        let into_group = u64::from(run.item.body_at);
        self.complete(Ok(WalPosition(run.position.0.saturating_sub(into_group))));
    }

    fn failed(self: Arc<Self>) {
        self.complete(Err(io::Error::other("a write or a flush of the metadata log failed")));
    }
}

/// Records metrics. The store itself is notified of failures through the entry that failed.
struct Observer(WalMetrics);

impl WalObserver for Observer {
    fn group(&self, facts: &GroupStats<'_>) {
        observe_group(&self.0, facts, facts.tallies.iter().map(|t| t.records).sum());
    }

    fn pool_is_full(&self) {
        tracing::warn!("all files of the metadata log are full; writes wait for disk space");
    }

    /// A purge is an entry, and openraft starts none while it waits for an append.
    fn writes_to_release(&self) -> bool {
        true
    }

    fn failed(&self, why: &str) {
        tracing::error!("the metadata log failed: {why}");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use chronik_store_disk::metrics::StorageMetrics;

    use super::*;

    /// As after a full disk has delayed the snapshot.
    #[test]
    fn a_log_whose_files_are_all_full_takes_more_entries() {
        let dir = tempfile::tempdir().unwrap();
        let open = || {
            let (id, metrics) = (DiskUuid(Default::default()), StorageMetrics::default().wal("metadata"));
            DiskWal::open(dir.path(), id, 1 << 20, Engine::Pwrite, FlushMode::Fdatasync, metrics).unwrap()
        };
        let ((wal, _), count) = (open(), 6 * MAX_FILES);

        for index in 0..count as u64 {
            let entry = MetaEntry { kind: MetaEntryKind::Append, index, body: vec![7; 200 << 10].into() };
            let (done, written) = channel();
            wal.submit(entry, Box::new(move |result| _ = done.send(result)));
            written.recv_timeout(Duration::from_secs(60)).unwrap().unwrap();
        }
        assert!(wal.wal.fill().0 > MAX_FILES);
        wal.stop();

        let (wal, replayed) = open();
        assert_eq!(replayed.len(), count);
        wal.stop();
    }
}
