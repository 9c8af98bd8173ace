//! The write-ahead log as the quorum uses it, and an implementation in memory for tests.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use chronik_base_protocol::ids::WalPosition;
use chronik_base_threads::lock;

/// The effect of an entry when the log is replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaEntryKind {
    /// Adds the Raft entry in the body at `index`. Replaces what was at this index and after it.
    Append,
    /// Removes the entries at `index` and after it. No body.
    Truncate,
    /// Removes the entries at `index` and before it, which are in a snapshot. The body is the log id.
    Purge,
    /// Stores the vote. `index` is 0.
    Vote,
}

/// An entry. Its body is opaque to the write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaEntry {
    pub kind: MetaEntryKind,
    pub index: u64,
    pub body: Bytes,
}

/// An entry found at startup, and its position, which can be passed to [`MetaWal::release_below`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    pub position: WalPosition,
    pub entry: MetaEntry,
}

/// Called once, with the position of the entry when it is durable, or with an error if it may never be. It can be called
/// from any thread, even before `submit` returns. It must be fast, and must not call `submit`.
pub type Done = Box<dyn FnOnce(io::Result<WalPosition>) + Send>;

/// The write-ahead log of the quorum.
///
/// Entries become durable in the order of their submission. Once one has failed, every later one fails.
pub trait MetaWal: Send + Sync + 'static {
    /// Queues an entry; does not wait for the device. `done` is called when it is durable.
    fn submit(&self, entry: MetaEntry, done: Done);

    /// Releases everything before `position`. The next replay may still begin before it, but has no gap. May block on I/O.
    fn release_below(&self, position: WalPosition) -> io::Result<()>;

    /// The largest body of one entry, in bytes.
    fn max_entry_bytes(&self) -> u64;

    /// Whether space is running out, so that a snapshot should be taken to release some.
    fn is_short_of_files(&self) -> bool;
}

/// A log in memory, for tests of the quorum and of code that uses a [`MetadataStore`](super::MetadataStore).
#[derive(Clone, Default)]
pub struct MemoryWal {
    state: Arc<Mutex<MemoryState>>,
}

#[derive(Default)]
struct MemoryState {
    entries: Vec<Replayed>,
    end: u64,
    failing: bool,
}

impl MemoryWal {
    fn state(&self) -> MutexGuard<'_, MemoryState> {
        lock(&self.state)
    }

    /// The entries that a start would replay.
    #[cfg(any(test, feature = "testing"))]
    pub fn replay(&self) -> Vec<Replayed> {
        self.state().entries.clone()
    }

    /// Makes every further entry fail, like a broken disk.
    #[cfg(test)]
    pub fn fail(&self) {
        self.state().failing = true;
    }
}

impl MetaWal for MemoryWal {
    fn submit(&self, entry: MetaEntry, done: Done) {
        let result = {
            let mut state = self.state();
            if state.failing {
                Err(io::Error::other("the disk is broken"))
            } else {
                let position = WalPosition(state.end);
                state.end += 1;
                state.entries.push(Replayed { position, entry });
                Ok(position)
            }
        };
        done(result);
    }

    fn release_below(&self, position: WalPosition) -> io::Result<()> {
        self.state().entries.retain(|entry| entry.position >= position);
        Ok(())
    }

    fn max_entry_bytes(&self) -> u64 {
        1 << 24
    }

    fn is_short_of_files(&self) -> bool {
        false
    }
}
