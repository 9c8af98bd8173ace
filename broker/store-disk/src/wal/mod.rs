//! A write-ahead log: a directory of files, the thread that writes them, and the handle for submitting entries.
//!
//! A log is opened in two steps, so that recovered data is durable before it is used: [`recover`] reads and flushes the
//! files, [`Recovering::start`] begins a new generation and starts the thread.

pub mod buffer;
mod busy;
pub mod choice;
pub mod committer;
pub mod engine;
pub mod files;
pub mod header_backups;
pub mod inbox;
mod media;
mod parker;
pub mod probe;
pub mod progress;
pub mod reader;
mod timer;
pub mod torn_tails;
mod workers;
mod writer;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
pub use choice::EngineChoice;
use chronik_base_protocol::ids::{DiskUuid, WalPosition};
use chronik_base_threads::lock;
use chronik_logic_data::flow::adaptive::Delay;
use chronik_logic_data::flow::profile::WalProfile;
use chronik_logic_data::flow::sizes::Sizes;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::wal::commit::Tally;
use chronik_logic_data::wal::format::{self, Item};
use chronik_logic_data::wal::headers::FileState;
use chronik_logic_data::wal::pool::Pool;
use chronik_logic_data::wal::recovery::{self, Checkpointed, Event, PlantedBugs, Recovered, RecoveryError};
pub use engine::Engine;
pub use inbox::Inbox;
pub use media::DirMedia;
use torn_tails::TailCopy;
pub use workers::Workers;

pub use crate::flow::mode::{ChosenMode, FlushMode, WriteMode};
use crate::flow::{Pacer, Signals};

pub type Entry = format::Entry<Arc<dyn WalClient>>;

/// A run of entries as it stands in the log.
pub struct LoggedRun {
    pub item: Item,
    /// The position of the bytes in the log.
    pub position: WalPosition,
    /// The bytes as written, with base offsets and leader epochs set.
    pub bytes: Bytes,
}

/// Gets notified about an entry. Called on the WAL thread in log order, so implementations must be fast.
pub trait WalClient: Send + Sync {
    /// The run is on its way to the device.
    fn sealed(&self, _run: LoggedRun) {}
    /// The run is durable, as is everything before it.
    fn durable(self: Arc<Self>, run: LoggedRun);
    /// The log has failed. The entry may or may not be on disk, and must not be acknowledged.
    fn failed(self: Arc<Self>);
}

/// Information about one durable group.
pub struct GroupStats<'a> {
    pub end: WalPosition,
    pub bytes: usize,
    pub padding: usize,
    pub queued_us: u64,
    pub flush_us: u64,
    pub used_io_uring: bool,
    /// Why the adaptive policy has kept the group open.
    pub delay: Option<Delay>,
    pub tallies: &'a [Tally],
}

/// Gets notified about every durable group, after its clients, and once if the log fails.
pub trait WalObserver: Send + Sync {
    fn group(&self, stats: &GroupStats<'_>);
    /// The device has become faster or slower. Called before [`WalObserver::group`].
    fn resized(&self, _sizes: Sizes) {}
    /// The log's thread has used this much processor time since the last call.
    fn was_busy(&self, _time: Duration) {}
    /// Whether entries wait before they are submitted.
    fn has_waiters(&self) -> bool {
        false
    }
    /// All files are full. Nothing can be written until a checkpoint releases one.
    fn pool_is_full(&self);

    /// Whether the owner has to write to the log before it can release a file. A full log then gets more than
    /// `max_files`, or both would wait for ever.
    fn writes_to_release(&self) -> bool {
        false
    }
    fn failed(&self, why: &str);
}

#[derive(Clone)]
pub struct WalOptions {
    /// The name in thread names and metrics: `data` or `metadata`.
    pub name: &'static str,
    pub dir: PathBuf,
    pub id: DiskUuid,
    pub file_bytes: u64,
    pub max_files: usize,
    /// The format version of the files.
    pub file_version: u16,
    pub engine: Engine,
    /// The mode to start with. The log replaces it when it changes to another one.
    pub mode: Arc<ArcSwap<ChosenMode>>,
    /// Other modes that the log may change to, if they write more under the current load.
    pub other_modes: Vec<WriteMode>,
    pub profiles: Vec<WalProfile>,
    /// The threads that submit most entries, if adaptive profiles are to wait for them.
    pub workers: Option<Arc<Workers>>,
}

#[derive(Debug, thiserror::Error)]
pub enum WalError {
    #[error("WAL directory {}: {source}", dir.display())]
    Io { dir: PathBuf, source: io::Error },
    #[error("WAL directory {}: {source}", dir.display())]
    Recovery { dir: PathBuf, source: RecoveryError },
    #[error("cannot start the thread of the write-ahead log: {0}")]
    Thread(io::Error),
}

fn at<T>(dir: &Path, result: io::Result<T>) -> Result<T, WalError> {
    result.map_err(|source| WalError::Io { dir: dir.to_path_buf(), source })
}

/// A log that has been recovered, but not opened for writing yet.
pub struct Recovering {
    options: WalOptions,
    checkpoint: WalPosition,
    pub recovered: Recovered,
    /// The slots of the files in which recovery has found damage.
    damaged: Vec<u32>,
}

/// Reads the log from `checkpoint` on, and passes its contents to `sink` in order. Flushes it, so that data that is served
/// from it cannot be lost.
pub fn recover(
    options: WalOptions,
    checkpoint: Checkpointed,
    sink: &mut dyn FnMut(Event<'_>),
) -> Result<Recovering, WalError> {
    sync_files(&options.dir)?;
    let (recovered, mut damaged) = read_files(&options.dir, options.id, checkpoint, sink)?;
    damaged.extend(recovered.holes.iter().filter_map(|hole| hole.place).map(|(slot, _)| slot));
    damaged.extend(recovered.damaged_files().map(|file| file.slot));
    Ok(Recovering { options, checkpoint: checkpoint.position, recovered, damaged })
}

/// After a kill, the page cache may have groups that the disk lacks. Once they are served, a power failure must not take them.
fn sync_files(dir: &Path) -> Result<(), WalError> {
    simulated_bug!(ServeUnflushed => return Ok(()));
    for (slot, _) in at(dir, files::list(dir))? {
        at(dir, files::open_for_reading(dir, slot).and_then(|file| file.sync_data()))?;
    }
    Ok(())
}

/// Like [`recover`], but only reads.
pub fn inspect(
    dir: &Path,
    id: DiskUuid,
    checkpoint: Checkpointed,
    sink: &mut dyn FnMut(Event<'_>),
) -> Result<Recovered, WalError> {
    read_files(dir, id, checkpoint, sink).map(|(recovered, _)| recovered)
}

/// Also returns the slots of the files in which a read has failed.
fn read_files(
    dir: &Path,
    id: DiskUuid,
    checkpoint: Checkpointed,
    sink: &mut dyn FnMut(Event<'_>),
) -> Result<(Recovered, Vec<u32>), WalError> {
    let mut media = at(dir, DirMedia::open(dir))?;
    let mut bugs = PlantedBugs::default();
    simulated_bug!(ParseStaleGroups => bugs.parse_stale_groups = true);
    let recovered = recovery::recover(&mut media, id, Some(checkpoint), bugs, sink)
        .map_err(|source| WalError::Recovery { dir: dir.to_path_buf(), source })?;
    for (slot, (place, e)) in &media.errors {
        tracing::error!(file = %files::path_of(dir, *slot).display(), at = place, "cannot read the write-ahead log: {e}");
    }
    for file in recovered.damaged_files() {
        tracing::warn!(file = %files::path_of(dir, file.slot).display(), "a WAL file {}", file.state);
    }
    Ok((recovered, media.errors.into_keys().collect()))
}

impl Recovering {
    /// Begins a new generation after the recovered data, and starts the thread. Reports a torn tail, and keeps a copy of it.
    pub fn start(self, observer: Arc<dyn WalObserver>) -> Result<Wal, WalError> {
        let Some(tail) = &self.recovered.torn_tail else { return self.begin_generation(observer) };
        torn_tails::warn(self.options.name, tail);
        let copy = TailCopy::read(&self.options.dir, tail);

        // The new generation hides the tail, so the copy comes first, unless it could take the space for a new file.
        if copy.leaves_free(self.options.file_bytes) {
            copy.keep();
            self.begin_generation(observer)
        } else {
            self.begin_generation(observer).inspect(|_| copy.keep())
        }
    }

    fn begin_generation(self, observer: Arc<dyn WalObserver>) -> Result<Wal, WalError> {
        at(
            &self.options.dir,
            header_backups::replace_all(&self.options.dir, &self.recovered.needed_headers),
        )?;
        let pool = self.pool_of_found_files()?;
        let Recovering { options, recovered, .. } = self;
        let shared = Arc::new(Shared {
            pool: Mutex::new(pool),
            delivered: AtomicU64::new(recovered.end.0),
            cached: Arc::new(AtomicUsize::new(0)),
            failed: AtomicBool::new(false),
            progress: Default::default(),
            pacer: Pacer::default(),
            awaits_file: AtomicBool::new(false),
            open_for_reading: Mutex::default(),
        });

        let inbox = Arc::new(Inbox::default());
        let dir = options.dir.clone();
        let file_bytes = options.file_bytes;
        let thread = committer::start(options, recovered.end, shared.clone(), inbox.clone(), observer)?;

        // The limit may have been lowered. Surplus files can go only now that a newer header records where the log continues.
        let surplus = shared.pool().remove_surplus();
        for path in surplus.into_iter().map(|slot| files::path_of(&dir, slot)) {
            if let Err(e) = std::fs::remove_file(&path) {
                tracing::warn!(file = %path.display(), "cannot remove a WAL file beyond chronik.wal.size.bytes: {e}");
            }
        }

        let wal = Wal { dir, file_bytes, shared, inbox, thread: Mutex::new(Some(thread)) };
        wal.remove_retired_files();
        Ok(wal)
    }

    /// Takes stock of the log's files, and removes those that cannot be reused.
    fn pool_of_found_files(&self) -> Result<Pool, WalError> {
        let Recovering { options, checkpoint, recovered, damaged } = self;
        let remove = |slot| at(&options.dir, std::fs::remove_file(files::path_of(&options.dir, slot)));
        let mut pool = Pool::new(options.max_files);
        pool.set_previous(recovered.previous);

        let lengths = at(&options.dir, files::list(&options.dir))?;
        let length_of = |slot| lengths.iter().find(|(listed, _)| *listed == slot).map(|(_, len)| *len);
        for file in &recovered.files {
            pool.seen_generation(file.generation);
            if file.state == FileState::Missing {
                continue;
            }
            // An empty file is of use only if it has the configured size.
            if file.end > file.base || length_of(file.slot) == Some(options.file_bytes) {
                pool.add_found(file.slot, file.generation, file.base, file.end);
            } else {
                remove(file.slot)?;
            }
        }

        // After the size of the files was raised. Writing beyond a file's end would fail on a full disk.
        let too_short = lengths.iter().filter(|(_, len)| *len < options.file_bytes).map(|(slot, _)| slot);
        for slot in damaged.iter().chain(too_short) {
            pool.retire(*slot);
        }
        // Files that the previous run had released but not reused are still free.
        pool.recycle(*checkpoint);

        // Files that were not recognised may contain anything. They are created again when needed.
        for slot in &recovered.blank {
            remove(*slot)?;
        }
        Ok(pool)
    }
}

/// The state shared by the WAL thread and its users.
pub struct Shared {
    pub pool: Mutex<Pool>,
    /// Everything before this position is durable, and its clients have been notified.
    delivered: AtomicU64,
    /// The total size of the group buffers that are still in use.
    pub cached: Arc<AtomicUsize>,
    failed: AtomicBool,
    progress: progress::Progress,
    pacer: Pacer,
    /// Whether the log cannot continue before another file is ready.
    awaits_file: AtomicBool,
    /// The files that are open for reading, by slot. A slot keeps the same file unless that is damaged.
    open_for_reading: Mutex<BTreeMap<u32, Arc<File>>>,
}

impl Shared {
    fn open_to_read(&self, dir: &Path, slot: u32) -> io::Result<Arc<File>> {
        let mut open = lock(&self.open_for_reading);
        if let Some(file) = open.get(&slot) {
            return Ok(file.clone());
        }
        let file = Arc::new(files::open_for_reading(dir, slot)?);
        open.insert(slot, file.clone());
        Ok(file)
    }

    fn mark_damaged(&self, position: WalPosition) {
        let mut pool = self.pool();
        if let Some((slot, _)) = pool.locate(position) {
            pool.retire(slot);
        }
    }

    pub fn pool(&self) -> std::sync::MutexGuard<'_, Pool> {
        lock(&self.pool)
    }
}

/// A running write-ahead log.
pub struct Wal {
    dir: PathBuf,
    file_bytes: u64,
    shared: Arc<Shared>,
    inbox: Arc<Inbox>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

impl Wal {
    /// Queues an entry; never blocks. Entries of a partition are logged in the order of their submission. The caller must
    /// limit the size of the queue.
    pub fn submit(&self, entry: Entry) {
        self.inbox.submit(entry);
    }

    /// The size of the largest entry that fits into a file as it is. For a larger one, a file is extended.
    pub fn max_entry_bytes(&self) -> u64 {
        chronik_logic_data::wal::commit::max_entry_bytes(self.file_bytes)
    }

    /// An empty buffer that counts in [`Wal::cached_bytes`], like that of a group.
    pub fn buffer(&self, capacity: usize) -> buffer::AlignedBuf {
        buffer::AlignedBuf::with_capacity(capacity, Some(self.shared.cached.clone()))
    }

    pub fn set_profiles(&self, profiles: Vec<WalProfile>) {
        self.inbox.control(inbox::Control::Profiles(profiles));
    }

    /// Releases the files before `checkpoint` for reuse. Their contents must be in synced segments, and the checkpoint must
    /// be durable. Returns the number of released files.
    pub fn recycle(&self, checkpoint: WalPosition) -> usize {
        let freed = self.shared.pool().recycle(checkpoint);
        if freed > 0 {
            self.remove_retired_files();
            self.inbox.control(inbox::Control::FileFree);
        }
        freed
    }

    /// [`Pool::needs_checkpoint_at`]
    pub fn needs_checkpoint_at(&self, position: WalPosition) -> bool {
        self.shared.pool().needs_checkpoint_at(position)
    }

    /// [`Pool::wants_file_ahead`]
    pub fn wants_file_ahead(&self) -> bool {
        self.shared.pool().wants_file_ahead(self.delivered().0 / self.file_bytes)
    }

    /// Begins to create another file, unless one is being created, or the log has all that it may have.
    pub fn add_file_ahead(&self) {
        self.inbox.control(inbox::Control::AddFileAhead);
    }

    /// Whether one [read](Wal::read) can reach both positions.
    pub fn are_in_one_file(&self, one: WalPosition, other: WalPosition) -> bool {
        let pool = self.shared.pool();
        pool.locate(one).zip(pool.locate(other)).is_some_and(|((one, _), (other, _))| one == other)
    }

    /// Reports that the bytes at `position` are not those that were written. Their file is replaced once it is released.
    pub fn mark_damaged(&self, position: WalPosition) {
        self.shared.mark_damaged(position);
    }

    /// Removes the released files that are damaged or too short. The log creates new ones when it needs them.
    fn remove_retired_files(&self) {
        let slots = self.shared.pool().unused_retired();
        for slot in slots {
            let path = files::path_of(&self.dir, slot);
            // An open file would keep the space that its replacement may need.
            lock(&self.shared.open_for_reading).remove(&slot);
            match crate::directory::durable::remove_if_exists(&path) {
                Err(e) => {
                    tracing::warn!(file = %path.display(), "cannot remove a WAL file that is damaged or too short, and will try again: {e}");
                }
                Ok(()) => {
                    tracing::info!(file = %path.display(), "removed a WAL file that is damaged or too short, and no longer needed");
                    self.shared.pool().remove(slot);
                }
            }
        }
    }

    /// Everything before this position is durable, and its clients have been notified.
    pub fn delivered(&self) -> WalPosition {
        WalPosition(self.shared.delivered.load(Ordering::Acquire))
    }

    /// The number of files in use, and the maximum number of files.
    pub fn fill(&self) -> (usize, usize) {
        self.shared.pool().fill()
    }

    /// Whether three quarters of the files are in use.
    pub fn is_short(&self) -> bool {
        let (used, total) = self.fill();
        used * 4 >= total * 3
    }

    /// Whether no file is free, and three quarters of the one being written are used.
    pub fn is_in_last_quarter(&self) -> bool {
        let pool = self.shared.pool();
        pool.free() == 0 && pool.locate(self.delivered()).is_none_or(|(_, at)| at >= self.file_bytes / 4 * 3)
    }

    /// The usual size of a file.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The total size of the WAL's files, at their maximum number.
    pub fn capacity(&self) -> u64 {
        self.fill().1 as u64 * self.file_bytes
    }

    pub fn pacer(&self) -> &Pacer {
        &self.shared.pacer
    }

    #[inline]
    pub fn signals(&self) -> &Signals {
        &self.shared.pacer.signals
    }

    /// The total size of the group buffers that readers and caches still use.
    pub fn cached_bytes(&self) -> usize {
        self.shared.cached.load(Ordering::Relaxed)
    }

    /// The age of the oldest unfinished write. The time that entries wait in the queue does not count.
    pub fn write_age(&self) -> Duration {
        self.shared.progress.age()
    }

    pub fn has_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Acquire)
    }

    /// Reads from the log by position; see [`reader::read`]. Blocks, so it must not be called on an async thread.
    pub fn read(&self, position: WalPosition, len: usize) -> io::Result<Option<Bytes>> {
        reader::read(&self.dir, &self.shared, position, len)
    }

    /// Writes and flushes all queued entries, and ends the thread.
    pub fn stop(&self) {
        self.inbox.control(inbox::Control::Stop);
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.stop();
    }
}
