//! Writes a partition's appended batches in the way that `logic-data/flow/direct` chooses.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use chronik_logic_data::flow::direct::{Conditions, DirectMode, KEEP_CACHED_FOR_US, is_direct};

use crate::partition::Partition;
use crate::segments::{Append, Written};

/// The disk's part.
#[derive(Default)]
pub struct DirectWrites {
    mode: DirectMode,
    is_refused: AtomicBool,
}

impl DirectWrites {
    pub fn new(mode: DirectMode) -> DirectWrites {
        DirectWrites { mode, is_refused: AtomicBool::new(false) }
    }
}

/// The partition's part: until when it counts as having a reader of its segments.
#[derive(Default)]
pub(in crate::partition) struct LaggingReaders {
    until_us: AtomicU64,
}

impl Partition {
    pub(in crate::partition) fn note_segment_read(&self) {
        self.lagging_readers.until_us.store(self.disk.wal.signals().now_us() + KEEP_CACHED_FOR_US, Relaxed);
    }

    /// Whether a write of this size would be direct now.
    pub(in crate::partition) fn writes_directly(&self, bytes: u64) -> bool {
        let (direct, signals) = (&self.disk.direct_writes, self.disk.wal.signals());
        let conditions = Conditions {
            has_high_rate: signals.has_high_rate(),
            has_lagging_reader: signals.now_us() < self.lagging_readers.until_us.load(Relaxed),
        };
        self.disk.may_bypass(bytes) && !direct.is_refused.load(Relaxed) && is_direct(direct.mode, conditions)
    }

    /// Uses the page cache if the file system has no direct writes.
    pub(in crate::partition) fn write_directly(&self, append: &Append) -> io::Result<Written> {
        if let Some(written) = append.write_direct()? {
            self.disk.metrics.direct_bytes.inc_by(append.bytes());
            return Ok(written);
        }

        if !self.disk.direct_writes.is_refused.swap(true, Relaxed) {
            let dir = self.disk.data_dir.display();
            tracing::info!(
                "all segments are written through the page cache: {dir} does not support O_DIRECT"
            );
        }
        append.write_cached()
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord};
    use chronik_logic_data::log::FirstBatch;

    use super::*;
    use crate::testing::{Debris, TestStorage};

    #[test]
    fn large_writes_are_direct_at_a_high_rate_unless_the_segments_have_a_reader() {
        let mut storage = TestStorage::new();
        let [read, unread] = ["read", "unread"].map(|name| storage.create_topic(name));
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp: 0, key: None, value: None, headers: &[] });
        storage.append(&storage.partition(read).unwrap(), &batch.build()).unwrap();
        storage.settle();
        storage.checkpoint(true).unwrap();
        storage.direct_mode = DirectMode::Auto;
        let durable = storage.delivered();
        storage.crash(Debris::default(), durable);
        storage.settle();

        let are_direct =
            |bytes| [read, unread].map(|id| storage.partition(id).unwrap().writes_directly(bytes));
        assert_eq!(are_direct(1 << 20), [false; 2]);
        // The log publishes its readings after a group is delivered, which would end the pretence.
        let wal = &storage.partition(read).unwrap().disk.wal;
        wal.stop();
        wal.signals().pretend_high_rate();
        assert_eq!([are_direct(1 << 20), are_direct(1 << 10)], [[true; 2], [false; 2]]);

        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(storage.reader(read).read(0, 1, 1000, FirstBatch::Always)).unwrap();
        assert_eq!(are_direct(1 << 20), [false, true]);
    }
}
