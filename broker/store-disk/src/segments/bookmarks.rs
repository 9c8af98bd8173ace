//! Remembers where reads have ended, so that the next read of the same consumer skips no batches.

use std::collections::VecDeque;
use std::sync::Mutex;

use chronik_base_protocol::ids::Offset;
use chronik_base_threads::lock;

/// With more readers in one file, some have to use the index.
const BOOKMARKS_MAX: usize = 128;

/// Offsets with the positions of their batches, oldest first.
///
/// A read takes its bookmark and leaves a new one. So each reader has one, and a fast reader does not displace the others.
#[derive(Debug, Default)]
pub struct Bookmarks(Mutex<VecDeque<(Offset, u64)>>);

impl Bookmarks {
    /// The position of the first batch from `offset` on, if a read has ended there.
    pub fn take(&self, offset: Offset) -> Option<u64> {
        let mut bookmarks = lock(&self.0);
        let index = bookmarks.iter().rposition(|(marked, _)| *marked == offset)?;
        bookmarks.remove(index).map(|(_, position)| position)
    }

    pub fn put(&self, offset: Offset, position: u64) {
        let mut bookmarks = lock(&self.0);
        if bookmarks.len() == BOOKMARKS_MAX {
            bookmarks.pop_front();
        }
        bookmarks.push_back((offset, position));
    }
}
