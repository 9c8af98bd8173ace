//! Limits the connections whose sockets do not take their responses. Small responses and the buffers of TLS are in no
//! other budget.
//!
//! Making others wait would let a few hundred such clients stop all consumers. So the one that has not read for the
//! longest time is closed.

use std::collections::BTreeMap;
use std::sync::Mutex;

use chronik_base_threads::lock;
use tokio::sync::oneshot;

/// What such a connection holds: one write of small responses, and the send buffer of TLS.
const BYTES_PER_READER: usize = 128 << 10;
/// Ordinary consumers wait for their sockets, too, and must not displace each other however small the memory is.
const READERS_MIN: usize = 256;

pub struct SlowReaders {
    max: usize,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    next: u64,
    /// In the order of their last progress. Dropping a sender displaces its reader.
    readers: BTreeMap<u64, oneshot::Sender<()>>,
}

/// One connection among the slow readers, until it is dropped.
pub struct SlowReader<'a> {
    all: &'a SlowReaders,
    number: u64,
    displaced: oneshot::Receiver<()>,
}

impl SlowReaders {
    pub fn new(memory_bytes: usize) -> SlowReaders {
        SlowReaders { max: READERS_MIN.max(memory_bytes / BYTES_PER_READER), queue: Mutex::default() }
    }

    /// Adds a connection. Beyond the limit, this displaces the one that was added first.
    pub fn add(&self) -> SlowReader<'_> {
        let (sender, displaced) = oneshot::channel();
        let mut queue = lock(&self.queue);
        let number = queue.next;
        queue.next += 1;
        queue.readers.insert(number, sender);
        if queue.readers.len() > self.max {
            queue.readers.pop_first();
        }
        SlowReader { all: self, number, displaced }
    }
}

impl SlowReader<'_> {
    /// Resolves when the connection has to be closed.
    pub async fn displaced(&mut self) {
        let _ = (&mut self.displaced).await;
    }
}

impl Drop for SlowReader<'_> {
    fn drop(&mut self) {
        lock(&self.all.queue).readers.remove(&self.number);
    }
}
