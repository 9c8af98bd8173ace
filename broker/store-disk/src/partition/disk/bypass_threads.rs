//! The threads that write runs past the write-ahead log. Each partition is with one of them at a time. They are apart from the
//! segment writer, so that no acknowledgement waits for a checkpoint or a deletion.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::thread::{Builder, JoinHandle};

use chronik_base_threads::lock;

use crate::partition::Partition;
use crate::wal::progress::SharedProgress;

/// The file system can make the files of all of them durable at once. They are started when they are needed.
const THREADS_MAX: usize = 16;
/// On a fast disk, a run costs more processor time than waiting. So at a high rate only this many threads work, or one for each
/// few partitions. The other partitions' runs grow meanwhile.
const FEW_THREADS: usize = 4;
const PARTITIONS_PER_THREAD: usize = 3;

/// Writes a partition's next run. Returns whether more entries wait.
pub(crate) type WriteRun = fn(&Arc<Partition>) -> bool;

/// What waits for a thread. Quiet topics overtake busy ones, but never twice in a row.
struct WaitingLine<T> {
    quiet: VecDeque<T>,
    busy: VecDeque<T>,
    has_overtaken: bool,
}

impl<T> Default for WaitingLine<T> {
    fn default() -> WaitingLine<T> {
        WaitingLine { quiet: VecDeque::new(), busy: VecDeque::new(), has_overtaken: false }
    }
}

impl<T> WaitingLine<T> {
    fn len(&self) -> usize {
        self.quiet.len() + self.busy.len()
    }

    fn push(&mut self, item: T, is_quiet: bool) {
        if is_quiet { &mut self.quiet } else { &mut self.busy }.push_back(item);
    }

    fn pop(&mut self) -> Option<T> {
        self.has_overtaken = !self.quiet.is_empty() && (self.busy.is_empty() || !self.has_overtaken);
        if self.has_overtaken { &mut self.quiet } else { &mut self.busy }.pop_front()
    }
}

#[derive(Default)]
struct State {
    waiting: WaitingLine<Arc<Partition>>,
    threads: Vec<JoinHandle<()>>,
    /// The threads that have a partition.
    busy: usize,
    /// Those of them that wait for the log.
    blocked: usize,
}

impl State {
    /// Whether another thread should take a partition.
    fn has_work(&self) -> bool {
        let Some(next) = self.waiting.busy.front().filter(|_| self.waiting.quiet.is_empty()) else {
            return self.waiting.len() > 0;
        };
        let few = FEW_THREADS.max((self.busy + self.waiting.len()) / PARTITIONS_PER_THREAD);
        self.busy.saturating_sub(self.blocked) < few || !next.disk.is_fast_and_busy()
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    /// Changes only under the lock.
    is_stopped: AtomicBool,
}

#[derive(Default)]
pub struct BypassThreads {
    shared: Arc<Shared>,
    write_run: OnceLock<WriteRun>,
    pub progress: SharedProgress,
}

impl BypassThreads {
    /// To be called once. Until then, nothing can be scheduled.
    pub(crate) fn start(&self, write_run: WriteRun) {
        let _ = self.write_run.set(write_run);
    }

    /// Has a thread work on a partition until none of its entries waits. Returns false if there is no thread for that.
    pub(crate) fn schedule(&self, partition: Arc<Partition>, is_quiet: bool) -> bool {
        let mut state = lock(&self.shared.state);
        let Some(&write_run) = self.write_run.get().filter(|_| !self.is_stopped()) else { return false };

        let count = state.threads.len();
        if state.busy + state.waiting.len() >= count && count < THREADS_MAX {
            let shared = self.shared.clone();
            let thread = Builder::new().name("wal-bypass".to_string()).spawn(move || shared.run(write_run));
            // If the process gets no more threads, the others have to do.
            state.threads.extend(thread.ok());
        }
        if state.threads.is_empty() {
            return false;
        }

        state.waiting.push(partition, is_quiet);
        if state.has_work() {
            drop(state);
            self.shared.changed.notify_one();
        }
        true
    }

    /// Lets another thread work while this one waits for the log.
    pub(crate) fn while_blocked<T>(&self, wait: impl FnOnce() -> T) -> T {
        let mut state = lock(&self.shared.state);
        state.blocked += 1;
        if state.has_work() {
            self.shared.changed.notify_one();
        }
        drop(state);

        let result = wait();
        lock(&self.shared.state).blocked -= 1;
        result
    }

    /// Whether several partitions have runs to write.
    pub(crate) fn is_contended(&self) -> bool {
        let state = lock(&self.shared.state);
        state.busy + state.waiting.len() > 1
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.is_stopped.load(Ordering::Relaxed)
    }

    /// Blocks until the runs that are being written have their items, and all other entries are in the queue of the log.
    pub(crate) fn stop(&self) {
        for thread in self.signal_stop() {
            let _ = thread.join();
        }
    }

    fn signal_stop(&self) -> Vec<JoinHandle<()>> {
        let mut state = lock(&self.shared.state);
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.shared.changed.notify_all();
        std::mem::take(&mut state.threads)
    }
}

impl Drop for BypassThreads {
    fn drop(&mut self) {
        // Without waiting, since one of the threads may have held the last reference.
        self.signal_stop();
    }
}

impl Shared {
    fn run(&self, write_run: WriteRun) {
        while let Some(partition) = self.next_partition() {
            let has_more = write_run(&partition);
            // It is dropped outside of the lock, which dropping the disk takes.
            let again = has_more.then(|| (partition.appender().is_quiet(), partition));

            let mut state = lock(&self.state);
            state.busy -= 1;
            if let Some((is_quiet, partition)) = again {
                state.waiting.push(partition, is_quiet);
            }
        }
    }

    /// `None` once the threads are stopped, and nothing waits.
    fn next_partition(&self) -> Option<Arc<Partition>> {
        let is_idle = |state: &mut State| !state.has_work() && !self.is_stopped.load(Ordering::Relaxed);
        let mut state =
            self.changed.wait_while(lock(&self.state), is_idle).unwrap_or_else(PoisonError::into_inner);
        let partition = state.waiting.pop()?;
        state.busy += 1;
        if state.has_work() {
            self.changed.notify_one();
        }
        Some(partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_topics_overtake_and_starve_no_busy_one() {
        let mut line = WaitingLine::default();
        "ABCxyz".chars().for_each(|name| line.push(name, name.is_lowercase()));
        assert_eq!(String::from_iter(std::iter::from_fn(|| line.pop())), "xAyBzC");
    }
}
