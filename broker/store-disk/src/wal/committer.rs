//! The WAL thread: takes queued entries, forms groups, writes them, and notifies their clients in log order.
//!
//! The order of work in each iteration matters: the next group is sent to the device first, and the clients of the previous
//! one are notified while the device is busy. If this thread writes the group itself, it does so after notifying them.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_protocol::ids::WalPosition;
use chronik_base_threads::priority::request_short_slices;
use chronik_logic_data::flow::adaptive::Delay;
use chronik_logic_data::flow::estimates::Write;
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::flow::{SMALL_GROUP_BYTES, WRITE_BYTES_MIN};
use chronik_logic_data::wal::commit::{ActiveFile, Done, DoneRun, GroupCommit, Step};
use chronik_logic_data::wal::format::FileHeader;

use super::buffer::AlignedBuf;
use super::busy::BusyTime;
use super::engine::{Written, block_on};
use super::inbox::{Control, Inbox, WakeFor};
use super::parker::Parker;
use super::timer::Timer;
use super::writer::{Finished, GroupWriter, OpenFile};
use super::{
    Entry, FlushMode, GroupStats, LoggedRun, Shared, WalClient, WalError, WalObserver, WalOptions, WriteMode,
    at, files, header_backups,
};
use crate::flow::feedback::{Feedback, GroupWritten};
use crate::flow::mode::ModeChooser;

type Commit = GroupCommit<Arc<dyn WalClient>, Written>;
type DurableGroup = Done<Arc<dyn WalClient>, Written>;

/// The time between attempts to create or extend a file on a disk that is full or fails.
const PREPARE_AGAIN_AFTER_US: u64 = 500_000;

/// Opens the first file of this run, after `end`, and starts the thread.
pub fn start(
    options: WalOptions,
    end: WalPosition,
    shared: Arc<Shared>,
    inbox: Arc<Inbox>,
    observer: Arc<dyn WalObserver>,
) -> Result<std::thread::JoinHandle<()>, WalError> {
    let dir = options.dir.clone();
    let slot = at(&dir, first_free_slot(&options, &shared))?;
    let flush = options.mode.load().mode.flush;
    let (file, active) =
        at(&dir, open_generation(&options, &shared, flush, slot, options.file_bytes, end, end))?;

    let name = match options.name {
        "data" => format!("wal-{}", options.engine),
        other => format!("wal-{other}"),
    };
    let run = move || {
        request_short_slices();
        let engine = options.engine;
        let failing = observer.clone();
        let body = async move { Committer::new(options, file, active, shared, inbox, observer)?.run().await };
        let result = block_on(engine, body).and_then(|r| r);
        if let Err(e) = result {
            failing.failed(&format!("the thread of the write-ahead log failed: {e}"));
        }
    };
    std::thread::Builder::new().name(name).spawn(run).map_err(WalError::Thread)
}

/// A zeroed file for the first generation. If all files are full, one beyond the limit is created, since without it the
/// others could never be released.
fn first_free_slot(options: &WalOptions, shared: &Shared) -> io::Result<u32> {
    let (free, add) = {
        let pool = shared.pool();
        (pool.free_slot(), pool.slot_to_add(true))
    };
    match (free, add) {
        (Some(slot), _) => Ok(slot),
        (None, Some(slot)) => {
            let name = files::file_name(slot);
            let mib = options.file_bytes.div_ceil(1 << 20);
            let failed = |e| io::Error::other(format!("cannot create a file of {mib} MiB to start in: {e}"));
            files::create_zeroed(&options.dir, &name, options.file_bytes, &shared.pacer, &|| Pressure::FULL)
                .map_err(failed)?;
            shared.pool().add_free(slot);
            Ok(slot)
        }
        (None, None) => Err(io::Error::other("cannot add a WAL file: all file numbers are in use")),
    }
}

/// Makes `slot` the file being written, with a durable header and a backup of it. A file that was longer
/// for a large entry is cut to `file_bytes`.
fn open_generation(
    options: &WalOptions,
    shared: &Shared,
    flush: FlushMode,
    slot: u32,
    file_bytes: u64,
    base: WalPosition,
    durable: WalPosition,
) -> io::Result<(std::fs::File, ActiveFile)> {
    assert!(
        durable <= base,
        "the header of a WAL file must not call more durable than was written before it"
    );

    let file = files::open_for_groups(&files::path_of(&options.dir, slot), flush)?;
    if file.metadata()?.len() > file_bytes {
        file.set_len(file_bytes)?;
    }

    let generation = shared.pool().next_generation();
    let previous = shared.pool().previous(base);
    let version = options.file_version;
    let header = FileHeader { version, wal: options.id, generation, base, durable, file_bytes, previous };
    files::write_header(&file, &header)?;
    header_backups::store(&options.dir, slot, &header)?;

    let opened = shared.pool().open(slot, base);
    assert_eq!(opened, generation, "a WAL file must have the generation in its header");
    Ok((file, ActiveFile { slot, generation, base, file_bytes }))
}

/// A run, with its bytes in the group.
fn logged(run: &DoneRun<Arc<dyn WalClient>>, group: &Bytes) -> LoggedRun {
    let from = run.item.body_at as usize;
    let bytes = group.slice(from..from + run.item.body_len as usize);
    LoggedRun { item: run.item, position: run.position, bytes }
}

struct Committer {
    options: WalOptions,
    shared: Arc<Shared>,
    inbox: Arc<Inbox>,
    observer: Arc<dyn WalObserver>,
    commit: Commit,
    writer: GroupWriter,
    modes: ModeChooser,
    feedback: Feedback,
    busy: BusyTime,
    started: Instant,
    timer: Timer,
    parker: Parker,
    /// Whether a file is being created or extended.
    preparing: Cell<bool>,
    /// After a failure, no file is created or extended before this time, in microseconds.
    prepare_after_us: u64,
    /// Whether the observer has been notified that all files are full.
    reported_full: bool,
    /// A worker has run out of work since the last group was sent.
    workers_were_idle: bool,
    stopping: bool,
}

impl Committer {
    fn new(
        options: WalOptions,
        file: std::fs::File,
        active: ActiveFile,
        shared: Arc<Shared>,
        inbox: Arc<Inbox>,
        observer: Arc<dyn WalObserver>,
    ) -> io::Result<Committer> {
        let mode = options.mode.load().mode;
        let file = OpenFile::new(options.engine, mode, &files::path_of(&options.dir, active.slot), file);
        let mut commit = GroupCommit::new(active, &options.profiles, file.max_in_flight(), 0);
        // A number of groups in flight that was configured is used as it is.
        if options.other_modes.iter().any(|other| other.in_flight != mode.in_flight) {
            commit.save_operations();
        }

        Ok(Committer {
            writer: GroupWriter::new(file),
            modes: ModeChooser::new(options.mode.clone(), &options.other_modes),
            feedback: Feedback::default(),
            busy: BusyTime::default(),
            timer: Timer::new()?,
            started: shared.pacer.signals.origin,
            parker: Parker::new(),
            preparing: Cell::new(false),
            prepare_after_us: 0,
            reported_full: false,
            workers_were_idle: false,
            stopping: false,
            options,
            shared,
            inbox,
            observer,
            commit,
        })
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    async fn run(mut self) -> io::Result<()> {
        let mut entries: Vec<(Entry, Instant)> = Vec::new();
        let mut finished: Vec<Finished> = Vec::new();
        let mut durable: Vec<DurableGroup> = Vec::new();
        self.create_spare_file();
        loop {
            // This thread may hang itself, for example when it opens the next file.
            self.shared.progress.busy_since(self.writer.busy_since().or_else(|| Some(Instant::now())));
            self.take_inbox(&mut entries);
            let until_us = self.write_due_groups();

            if !durable.is_empty() {
                self.writer.submit().await;
                self.deliver(durable.drain(..));
            }

            self.shared.progress.busy_since(self.writer.busy_since());
            if self.stopping && (self.commit.is_settled() || self.commit.has_failed()) {
                return Ok(());
            }

            self.sleep(until_us, &mut finished).await?;
            // Errors first: after one, the success of another flush proves nothing.
            finished.sort_by_key(|(_, result)| result.is_ok());
            for (sequence, result) in finished.drain(..) {
                match result {
                    Ok(written) => durable.extend(self.commit.written(sequence, written, self.now_us())),
                    Err(e) => self.fail(&e),
                }
            }
        }
    }

    fn take_inbox(&mut self, entries: &mut Vec<(Entry, Instant)>) {
        for control in self.inbox.take(entries) {
            match control {
                Control::Profiles(profiles) => self.commit.set_profiles(&profiles),
                Control::FileFree => {
                    self.reported_full = false;
                    // Replaces a damaged file before others take its space.
                    self.create_spare_file();
                }
                Control::AddFileAhead => self.create_file(false),
                Control::FilePrepared(result) => self.file_prepared(result),
                Control::Stop => self.stopping = true,
            }
        }

        for (entry, arrived) in entries.drain(..) {
            if self.commit.has_failed() {
                entry.client.failed();
                continue;
            }
            let arrived_us = arrived.saturating_duration_since(self.started).as_micros() as u64;
            self.feedback.entry_arrived(entry.tp.topic_id, entry.is_quiet, arrived_us);
            self.commit.push(entry, arrived_us);
        }
    }

    /// The other thread has finished creating or extending a file.
    fn file_prepared(&mut self, result: io::Result<()>) {
        self.preparing.set(false);
        match result {
            Ok(()) => {
                self.reported_full = false;
                // If the log waits, it may need a file to be extended first.
                if !self.shared.awaits_file.load(Ordering::Relaxed) {
                    self.create_spare_file();
                }
            }
            // The log itself has not failed: it continues with the existing files.
            Err(e) => {
                self.prepare_after_us = self.now_us() + PREPARE_AGAIN_AFTER_US;
                tracing::warn!(wal = self.options.name, "cannot create or extend a WAL file: {e}");
            }
        }
    }

    /// Sends groups to the device until the log has to wait. Returns until when to wait.
    fn write_due_groups(&mut self) -> Option<u64> {
        self.use_mode(self.modes.mode());
        let are_busy = self.options.workers.as_ref().is_some_and(|workers| workers.are_busy());
        self.commit.set_workers_busy(are_busy && !self.workers_were_idle);
        loop {
            let now_us = self.now_us();
            match self.commit.poll(now_us, self.stopping) {
                Step::Write => self.send_group(now_us),
                Step::Roll { base, min_file_bytes } => {
                    let has_rolled = self.roll(base, min_file_bytes);
                    self.shared.awaits_file.store(!has_rolled, Ordering::Relaxed);
                    if !has_rolled {
                        return Some(self.prepare_after_us).filter(|at| *at > now_us);
                    }
                }
                Step::Wait { until_us } => return until_us,
            }
        }
    }

    fn send_group(&mut self, now_us: u64) {
        let cached = &self.shared.cached;
        let group = self.commit.take(now_us, |len| AlignedBuf::with_capacity(len, Some(cached.clone())));
        let bytes = self.writer.send(group, self.started + Duration::from_micros(now_us));

        for run in self.commit.newest_runs() {
            run.client.sealed(logged(run, &bytes));
        }
        self.workers_were_idle = false;
    }

    /// Writes the next groups in this mode.
    fn use_mode(&mut self, mode: WriteMode) {
        if self.writer.file.mode != mode {
            let path = files::path_of(&self.options.dir, self.commit.file().slot);
            match files::open_for_groups(&path, mode.flush) {
                Ok(file) => self.write_to(file, mode),
                // Each mode makes groups durable, so the open file serves as well.
                Err(e) => tracing::debug!("cannot open {} for {mode}: {e}", path.display()),
            }
        }
    }

    /// `file` is the log's current file, and is open for this mode.
    fn write_to(&mut self, file: std::fs::File, mode: WriteMode) {
        let path = files::path_of(&self.options.dir, self.commit.file().slot);
        self.writer.file = OpenFile::new(self.options.engine, mode, &path, file);
        self.commit.set_max_in_flight(self.writer.file.max_in_flight());
    }

    /// Continues in the next file. Returns false if there is none yet that is long enough.
    fn roll(&mut self, base: WalPosition, min_file_bytes: u64) -> bool {
        let free = self.shared.pool().free_slot();
        let Some(slot) = free else {
            self.create_file(self.observer.writes_to_release());
            if !self.preparing.get() && !self.reported_full {
                self.reported_full = true;
                self.observer.pool_is_full();
            }
            return false;
        };

        // A very large entry needs a longer file.
        let file_bytes = self.options.file_bytes.max(min_file_bytes);
        if file_bytes > self.options.file_bytes && !self.is_long_enough(slot, file_bytes) {
            return false;
        }

        let durable = self.commit.durable();
        let mode = self.writer.file.mode;
        match open_generation(&self.options, &self.shared, mode.flush, slot, file_bytes, base, durable) {
            Ok((file, active)) => {
                self.commit.rolled(active, durable);
                self.write_to(file, mode);
                self.create_spare_file();
                true
            }
            Err(e) => {
                self.fail(&e);
                false
            }
        }
    }

    /// Creates the next file in advance, unless the log is stopping.
    fn create_spare_file(&self) {
        if !self.stopping && self.shared.pool().needs_spare() {
            self.create_file(false);
        }
    }

    /// Creates a zeroed file unless the pool is at its limit, on a separate thread: zeroing takes longer than many flushes.
    fn create_file(&self, beyond_limit: bool) {
        let Some(slot) = self.shared.pool().slot_to_add(beyond_limit) else { return };

        let dir = self.options.dir.clone();
        let file_bytes = self.options.file_bytes;
        let shared = self.shared.clone();
        let base = self.commit.file().base;
        self.prepare_file(move || {
            // Without a spare file, the new one must be ready before the current one is full.
            let used = || shared.delivered.load(Ordering::Acquire).saturating_sub(base.0);
            let pressure = || {
                if shared.awaits_file.load(Ordering::Relaxed) {
                    Pressure::FULL
                } else if shared.pool().needs_spare() {
                    Pressure::FULL.at_deadline(2.0 * used() as f64 / file_bytes as f64)
                } else {
                    Pressure::NONE
                }
            };
            files::create_zeroed(&dir, &files::file_name(slot), file_bytes, &shared.pacer, &pressure)?;
            shared.pool().add_free(slot);
            Ok(())
        });
    }

    /// Whether a free file has this length. If not, it is extended on a separate thread.
    fn is_long_enough(&self, slot: u32, file_bytes: u64) -> bool {
        if self.preparing.get() {
            return false; // A file that is being extended has its length before it is filled.
        }
        let path = files::path_of(&self.options.dir, slot);
        if std::fs::metadata(&path).is_ok_and(|file| file.len() >= file_bytes) {
            return true;
        }
        let shared = self.shared.clone();
        self.prepare_file(move || files::extend(&path, file_bytes, &shared.pacer));
        false
    }

    /// Runs `work`, which makes a file usable, on a separate thread, unless it is already busy.
    fn prepare_file(&self, work: impl FnOnce() -> io::Result<()> + Send + 'static) {
        if self.now_us() < self.prepare_after_us || self.preparing.replace(true) {
            return;
        }
        let inbox = self.inbox.clone();
        tokio::task::spawn_blocking(move || inbox.control(Control::FilePrepared(work())));
    }

    fn wake_for(&self, delay: Option<Delay>) -> WakeFor {
        match delay.zip(self.commit.adaptive_profile()) {
            Some((Delay::BusyWorkers, profile)) => {
                let bytes = WRITE_BYTES_MIN.saturating_sub(self.commit.waiting_bytes());
                WakeFor::Enough { profile, entries: u64::MAX, bytes }
            }
            Some((Delay::Producers { missing }, profile)) => {
                WakeFor::Enough { profile, entries: missing, bytes: u64::MAX }
            }
            Some((Delay::Operations, profile)) => {
                let bytes = SMALL_GROUP_BYTES.saturating_sub(self.commit.waiting_bytes());
                WakeFor::Enough { profile, entries: u64::MAX, bytes }
            }
            None => WakeFor::Any,
        }
    }

    /// Waits for a write to finish, for entries, for an idle worker, or for a time.
    async fn sleep(&mut self, until_us: Option<u64>, finished: &mut Vec<Finished>) -> io::Result<()> {
        let delay = self.commit.delay();
        if self.commit.has_free_slot() && !self.inbox.prepare_sleep(self.wake_for(delay)) {
            return Ok(());
        }
        let limit = until_us.map(|until| Duration::from_micros(until.saturating_sub(self.now_us())));

        let mut inbox = pin!(self.inbox.wait());
        let mut idle_worker = pin!(async {
            match &self.options.workers {
                Some(workers) if delay == Some(Delay::BusyWorkers) => workers.until_idle().await,
                _ => pending().await,
            }
            self.workers_were_idle = true;
        });
        let mut poll_other_threads = |context: &mut Context<'_>| match inbox.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => idle_worker.as_mut().poll(context),
        };
        if self.writer.is_idle() {
            self.parker.sleep(limit, poll_other_threads);
            return Ok(());
        }

        let mut timeout = pin!(async {
            match limit {
                Some(limit) => self.timer.sleep(limit).await,
                None => pending().await,
            }
        });
        poll_fn(|context| {
            self.writer.poll_finished(context, finished);
            if !finished.is_empty() || poll_other_threads(context).is_ready() {
                return Poll::Ready(Ok(()));
            }
            timeout.as_mut().poll(context)
        })
        .await
    }

    fn deliver(&mut self, groups: impl Iterator<Item = DurableGroup>) {
        for mut group in groups {
            let delivered = self.shared.delivered.load(Ordering::Relaxed);
            assert!(group.position.0 == delivered, "groups must be delivered in order, without gaps");

            let len = (group.end.0 - group.position.0) as usize;
            for run in std::mem::take(&mut group.runs) {
                let logged = logged(&run, &group.buf.bytes);
                run.client.durable(logged);
            }
            self.shared.delivered.store(group.end.0, Ordering::Release);

            self.adapt_to(&group);
            if let Some(time) = self.busy.take(group.written_us) {
                self.observer.was_busy(time);
            }
            self.observer.group(&GroupStats {
                end: group.end,
                bytes: len,
                padding: group.padding,
                queued_us: group.queued_us,
                flush_us: group.flush_us,
                used_io_uring: group.buf.used_io_uring,
                delay: group.delay,
                tallies: &group.tallies,
            });
        }
    }

    /// Adapts the limits of the device, of groups and of queues, and the way of writing, to what a group has shown.
    fn adapt_to(&mut self, group: &DurableGroup) {
        let bytes = group.end.0 - group.position.0;
        // Entries that share a small group may have waited only for their policy.
        let is_shared =
            bytes > SMALL_GROUP_BYTES && group.tallies.iter().map(|tally| tally.entries).sum::<u64>() > 1;
        let has_waiters = self.observer.has_waiters();
        let is_contended = is_shared || self.commit.is_contended() || has_waiters;
        let write = Write { bytes, took_us: group.flush_us, ended_us: group.written_us, is_contended };

        let waiting_bytes = self.commit.waiting_bytes();
        let written = GroupWritten {
            write,
            end: group.end,
            waiting_bytes,
            has_waiters,
            max_in_flight: self.writer.file.max_in_flight(),
        };
        if let Some(sizes) = self.feedback.group_written(written, &self.shared.pacer.signals) {
            self.commit.set_limits(sizes.group_bytes, sizes.in_flight_bytes());
            self.observer.resized(sizes);
        }

        if !group.is_seal {
            let record_bytes = group.tallies.iter().map(|tally| tally.bytes).sum();
            self.modes.flushed(
                record_bytes,
                self.feedback.disk.speed(),
                self.commit.is_contended(),
                self.now_us(),
            );
        }
    }

    /// Stops the log after an error. After a failed write or flush the kernel may have dropped the pages, so nothing is
    /// retried, and nothing is acknowledged any more (invariant 12).
    fn fail(&mut self, e: &io::Error) {
        if self.commit.has_failed() {
            return;
        }
        self.shared.failed.store(true, Ordering::Release);
        let waiting = self.commit.fail();
        let dir = self.options.dir.display();
        self.observer.failed(&format!("a write or flush of the write-ahead log in {dir} failed: {e}"));
        for client in waiting {
            client.failed();
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_client::{BatchBuilder, NewRecord};
    use chronik_logic_data::log::FirstBatch;

    use crate::partition::Acknowledge;
    use crate::testing::{Debris, TestStorage};

    fn batch(storage: &TestStorage, bytes: usize) -> Bytes {
        let mut batch = BatchBuilder::new();
        let value = vec![7; bytes];
        batch.push(NewRecord { timestamp: storage.now_ms(), key: None, value: Some(&value), headers: &[] });
        batch.build()
    }

    /// The log's usual files have 192 KiB. A longer one is cut when it is used again.
    #[test]
    fn a_large_batch_gets_a_file_of_its_size() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let usual = storage.wal_file_bytes();
        let sizes = [600 << 10, 100, 900 << 10];
        for bytes in sizes {
            let partition = storage.partition(id).unwrap();
            let (_, accepted) = storage.append(&partition, &batch(&storage, bytes)).unwrap();
            let Acknowledge::When(durable) = accepted.acknowledge else { panic!("not durable yet") };
            storage.wait(durable);
        }
        assert!(storage.wal_file_bytes().iter().any(|bytes| *bytes > 900 << 10));
        storage.settle();
        let durable = storage.delivered();
        storage.crash(Debris { wal_filled_with: Some(0), ..Debris::default() }, durable);
        let read = |storage: &TestStorage| -> Vec<usize> {
            let reader = storage.reader(id);
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let one = |offset| {
                runtime.block_on(reader.read(offset, offset + 1, 1, FirstBatch::Always)).unwrap().len()
            };
            (0..3).map(one).collect()
        };
        let written = sizes.map(|bytes| batch(&storage, bytes).len());
        assert_eq!(read(&storage), written, "from the write-ahead log");
        storage.checkpoint(true).unwrap();
        assert_eq!(read(&storage), written, "from segments");
        for _ in 0..20 {
            let partition = storage.partition(id).unwrap();
            let (_, accepted) = storage.append(&partition, &batch(&storage, 100 << 10)).unwrap();
            let Acknowledge::When(durable) = accepted.acknowledge else { panic!("not durable yet") };
            storage.wait(durable);
        }
        assert_eq!(storage.wal_file_bytes().iter().max(), usual.iter().max());
    }
}
