//! Limits the memory for the newest records (tails) of all partitions. Memory is counted by group buffer, since a slice
//! keeps its whole buffer alive. So the oldest records are evicted first, whichever partition they belong to.
//!
//! Runs that have bypassed the write-ahead log are in segments already. They never push out a run that is not.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use chronik_base_protocol::ids::Offset;
use chronik_base_threads::lock;
use chronik_logic_data::log::Run;
use chronik_logic_data::queues::shrink_if_sparse;

use crate::partition::Partition;

/// What a run takes besides its records: an entry here, and one in its partition's tail. Those queues are not always full.
const BOOKKEEPING_BYTES: usize = (size_of::<Written>() + size_of::<Run>()) * 3 / 2;

/// A run that was added to the tail of a partition.
struct Written {
    partition: Weak<Partition>,
    last_offset: Offset,
    bytes: usize,
    /// Orders the runs of both kinds.
    number: u64,
}

impl Written {
    fn is_only_in_wal(&self) -> bool {
        self.partition
            .upgrade()
            .is_some_and(|partition| partition.state().log.segment_end() <= self.last_offset)
    }
}

enum Evicted {
    Logged(Written),
    Bypassed(Written),
}

#[derive(Default)]
struct List {
    /// Those that have gone through the log, and those that have bypassed it, oldest first.
    runs: VecDeque<Written>,
    bypassed: VecDeque<Written>,
    /// The total size of both.
    bytes: usize,
    /// The size of the first `runs`, which replay has copied. They are in no group buffer.
    replayed_bytes: usize,
    next_number: u64,
}

impl List {
    fn count(&mut self, partition: &Arc<Partition>, last_offset: Offset, bytes: usize) -> Written {
        self.bytes += bytes;
        self.next_number += 1;
        Written { partition: Arc::downgrade(partition), last_offset, bytes, number: self.next_number }
    }

    fn bookkeeping_bytes(&self) -> usize {
        (self.runs.len() + self.bypassed.len()) * BOOKKEEPING_BYTES
    }

    fn take_next(&mut self) -> Option<Evicted> {
        shrink_if_sparse(&mut self.runs);
        shrink_if_sparse(&mut self.bypassed);

        let logged = self.runs.front();
        let goes_first = |bypassed: &mut Written| {
            logged.is_none_or(|logged| bypassed.number < logged.number || logged.is_only_in_wal())
        };
        if let Some(run) = self.bypassed.pop_front_if(goes_first) {
            self.bytes -= run.bytes;
            return Some(Evicted::Bypassed(run));
        }

        let run = self.runs.pop_front()?;
        self.bytes -= run.bytes;
        self.replayed_bytes = self.replayed_bytes.saturating_sub(run.bytes);
        Some(Evicted::Logged(run))
    }
}

#[derive(Default)]
pub struct TailCache {
    list: Mutex<List>,
}

impl TailCache {
    fn list(&self) -> MutexGuard<'_, List> {
        lock(&self.list)
    }

    /// Registers a run that was added to the tail of a partition.
    pub fn push(&self, partition: &Arc<Partition>, last_offset: Offset, bytes: usize) {
        let mut list = self.list();
        let run = list.count(partition, last_offset, bytes);
        list.runs.push_back(run);
    }

    /// Like [`TailCache::push`], for a run that has bypassed the log.
    pub fn push_bypassed(&self, partition: &Arc<Partition>, last_offset: Offset, bytes: usize) {
        let mut list = self.list();
        let run = list.count(partition, last_offset, bytes);
        list.bypassed.push_back(run);
    }

    /// Registers the runs that are in memory at the start, before any others.
    pub fn push_replayed<'a>(&self, partitions: impl Iterator<Item = &'a Arc<Partition>>) {
        let mut runs = Vec::new();
        for partition in partitions {
            let state = partition.state();
            let in_memory = state.log.tail().runs().filter(|run| run.bytes.is_some());
            runs.extend(in_memory.map(|run| (run.span, partition, run.last_offset)));
        }
        runs.sort_unstable_by_key(|(span, ..)| span.position);

        for (span, partition, last_offset) in runs {
            self.push(partition, last_offset, span.len as usize);
            self.list().replayed_bytes += span.len as usize;
        }
    }

    /// The part of the cache's memory that is not available for records. With very small runs, it is more than half.
    pub fn bookkeeping_bytes(&self) -> usize {
        self.list().bookkeeping_bytes()
    }

    /// Evicts the oldest runs while they and the `cached` buffers take more than `bytes_max`. The sizes in the list count, too:
    /// it still contains runs of deleted records, which would otherwise stay forever if nothing has to be evicted.
    pub fn evict(&self, bytes_max: usize, cached: impl Fn() -> usize) {
        loop {
            let next = {
                let mut list = self.list();
                if (cached() + list.replayed_bytes).max(list.bytes) + list.bookkeeping_bytes() <= bytes_max {
                    return;
                }
                list.take_next()
            };
            let Some(next) = next else { return };
            next.leave_memory();
        }
    }
}

impl Evicted {
    fn leave_memory(&self) {
        let (Evicted::Logged(run) | Evicted::Bypassed(run)) = self;
        let Some(partition) = run.partition.upgrade() else { return };
        let log = &mut partition.state().log;
        let bytes = match self {
            Evicted::Logged(_) if log.tail().start() > run.last_offset => return,
            Evicted::Logged(_) => run.bytes,
            // It may go before older runs of its partition, which a tail evicts first. They are in segments, too.
            Evicted::Bypassed(_) => log.tail().memory_bytes_below(log.segment_end().min(run.last_offset + 1)),
        };
        log.evict(bytes);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_client::{BatchBuilder, NewRecord};

    use crate::partition::Acknowledge;
    use crate::testing::TestStorage;

    fn batch(len: usize) -> Bytes {
        let mut builder = BatchBuilder::new();
        builder.push(NewRecord { timestamp: 0, key: None, value: Some(&vec![7; len]), headers: &[] });
        builder.build()
    }

    /// Regression test: the entries of records that were deleted soon after they were written stayed in the list forever.
    #[test]
    fn deleted_runs_do_not_stay_in_the_list() {
        let mut storage = TestStorage::new();
        let partition = {
            let id = storage.create_topic("t");
            storage.partition(id).unwrap()
        };
        let batch = batch(3000);
        for _ in 0..200 {
            let (_, accepted) = storage.append(&partition, &batch).unwrap();
            if let Acknowledge::When(durable) = accepted.acknowledge {
                storage.wait(durable);
            }
            // Delete all but the newest.
            if let Ok(Some(deleted)) = partition.deleter().delete_before(partition.high_watermark() - 1) {
                storage.wait(deleted);
            }
        }
        let list = partition.disk.tails.list();
        let bytes = list.runs.iter().map(|run| run.bytes).sum::<usize>();
        assert_eq!(list.bytes, bytes);
        assert!(bytes <= partition.disk.tail_bytes_max(), "{bytes} bytes in {} runs", list.runs.len());
        assert!(partition.state().log.tail().memory_bytes() >= batch.len(), "the newest is in memory");
    }
}
