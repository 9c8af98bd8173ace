//! The queue of a connection's responses, and the writer that sends them.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use chronik_base_net::vectored;
use chronik_base_threads::{BoxFuture, lock};
use futures::FutureExt;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, timeout};

use super::budget::{Budget, HOLD_LIMIT};
use super::slow_readers::{SlowReader, SlowReaders};
use crate::api::{Close, Frame};
use crate::broker::Broker;
use crate::broker::pace::ReadPace;

/// Responses are written together up to this many buffers or bytes.
const BUFFERS_MAX: usize = 256;
const BATCH_BYTES: usize = 64 << 10;
/// How long unsent records may keep the larger buffers of a cache alive.
const DETACH_AFTER: Duration = Duration::from_millis(50);
/// How often a client that does not read is checked.
const STALL_CHECK: Duration = Duration::from_secs(1);

pub type WriteHalf<'a> = &'a mut (dyn AsyncWrite + Send + Unpin);

/// The writer has ended, so no response can be sent any more.
pub struct WriterGone;

/// Why the writer has ended early.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Closed(#[from] Close),
}

/// A response that is to be sent.
pub enum Pending {
    Ready(Frame),
    Later(BoxFuture<'static, Result<Frame, Close>>),
    /// A response to Produce, which waits for its records to be stored.
    Storing(BoxFuture<'static, Result<Frame, Close>>),
}

/// The responses that are to be sent, in the order of their requests. Reader and writer are polled together, the reader
/// first. So neither has to wake the other, unless the reader waits for the queue.
pub struct Responses {
    queue: Mutex<Queue>,
    max: usize,
}

#[derive(Default)]
struct Queue {
    pending: VecDeque<Pending>,
    /// No responses are added any more.
    closed: bool,
    /// The task has to be woken when responses are taken.
    reader_waits: bool,
}

impl Responses {
    /// A queue for at most `max` responses.
    pub fn new(max: usize) -> Responses {
        Responses { queue: Mutex::default(), max: max.max(1) }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        lock(&self.queue)
    }

    pub fn close(&self) {
        self.queue().closed = true;
    }

    /// Drops the responses when they can no longer be sent. They must not hold memory, for which the reader may be waiting.
    pub fn discard(&self) {
        let discarded = std::mem::replace(&mut *self.queue(), Queue { closed: true, ..Queue::default() });
        drop(discarded);
    }

    /// Adds a response. Waits while the queue is full, and until the writer has taken a large one.
    pub async fn push(&self, response: Pending) -> Result<(), WriterGone> {
        let is_large = matches!(&response, Pending::Ready(frame) if frame.len() >= BATCH_BYTES);
        {
            let mut queue = poll_fn(|_| self.poll_fewer_than(self.max)).await;
            if queue.closed {
                return Err(WriterGone);
            }
            queue.pending.push_back(response);
        }
        if is_large {
            self.until_empty().await;
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.queue().pending.is_empty()
    }

    /// Waits until the writer has taken all responses.
    pub async fn until_empty(&self) {
        poll_fn(|_| self.poll_fewer_than(1).map(drop)).await;
    }

    /// Waits until the responses to all Produce requests are complete, even those behind a response that waits, such as a Fetch's.
    pub async fn until_stored(&self) {
        poll_fn(|context| {
            let mut queue = self.queue();
            // The writer may complete the response first.
            queue.reader_waits = true;
            for pending in &mut queue.pending {
                let Pending::Storing(response) = pending else { continue };
                let done = ready!(response.as_mut().poll(context));
                *pending = Pending::Later(Box::pin(std::future::ready(done)));
            }
            queue.reader_waits = false;
            Poll::Ready(())
        })
        .await;
    }

    /// Needs no waker: [`Responses::poll_take`] wakes the task.
    fn poll_fewer_than(&self, count: usize) -> Poll<MutexGuard<'_, Queue>> {
        let mut queue = self.queue();
        queue.reader_waits = queue.pending.len() >= count;
        if queue.reader_waits { Poll::Pending } else { Poll::Ready(queue) }
    }

    /// Moves the responses that are ready into `out`, up to the first that is not, and waits until there are any. `out`
    /// stays empty if there will be none.
    fn poll_take(&self, context: &mut Context<'_>, out: &mut Vec<Bytes>) -> Poll<Result<(), Close>> {
        let mut queue = self.queue();
        let mut bytes = 0;
        while out.len() < BUFFERS_MAX
            && bytes < BATCH_BYTES
            && let Some(next) = queue.pending.front_mut()
        {
            let frame = match next {
                Pending::Ready(frame) => std::mem::take(frame),
                Pending::Later(response) | Pending::Storing(response) => {
                    match response.as_mut().poll(context) {
                        // Responses cannot be skipped: the client would match the next one to the wrong request.
                        Poll::Ready(done) => done?,
                        Poll::Pending => break,
                    }
                }
            };
            bytes += frame.len();
            out.extend(frame.pieces);
            queue.pending.pop_front();
        }

        let is_finished = queue.closed && queue.pending.is_empty();
        if out.is_empty() && !is_finished {
            return Poll::Pending;
        }
        if queue.reader_waits {
            context.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes responses in the order of their requests, until the queue is closed. Responses that are ready are written together.
pub async fn write_all(
    write: WriteHalf<'_>,
    responses: &Responses,
    broker: &Broker,
    budget: &Budget,
    pace: &ReadPace,
) -> Result<(), WriteError> {
    let mut out: Vec<Bytes> = Vec::new();
    loop {
        poll_fn(|context| responses.poll_take(context, &mut out)).await?;
        if out.is_empty() {
            return Ok(());
        }

        let total = total_bytes(&out);
        // Most responses fit into the socket at once, and need no timer.
        let took = match vectored::write_all(write, &mut out).now_or_never() {
            Some(written) => written.map(|()| Duration::ZERO)?,
            None => {
                let began = Instant::now();
                let is_memory_needed = || {
                    budget.has_waiters()
                        || broker.fetch_memory.is_exhausted()
                        || broker.response_memory.has_waiters()
                };
                Box::pin(write_rest(write, &mut out, &budget.slow_readers, is_memory_needed)).await?;
                began.elapsed()
            }
        };
        pace.sent(total, took);
        out.shrink_to(BUFFERS_MAX);
        broker.metrics.network.bytes_sent.inc_by(total as u64);
    }
}

/// Writes what the socket did not take at once. Gives up on a client that has stopped reading, if others wait for memory.
async fn write_rest(
    write: WriteHalf<'_>,
    out: &mut Vec<Bytes>,
    slow_readers: &SlowReaders,
    is_memory_needed: impl Fn() -> bool,
) -> Result<(), WriteError> {
    let mut reader = slow_readers.add();
    if write_for(DETACH_AFTER, write, out, &mut reader).await? {
        return Ok(());
    }
    detach(out).await;

    let mut last_progress = Instant::now();
    loop {
        let before = total_bytes(out);
        if write_for(STALL_CHECK, write, out, &mut reader).await? {
            return Ok(());
        }
        if total_bytes(out) < before {
            last_progress = Instant::now();
            drop(reader);
            reader = slow_readers.add();
        } else if last_progress.elapsed() >= HOLD_LIMIT && is_memory_needed() {
            return Err(not_reading("others wait for their memory"));
        }
    }
}

/// Writes for at most `limit`, and returns whether everything is written.
async fn write_for(
    limit: Duration,
    write: WriteHalf<'_>,
    out: &mut Vec<Bytes>,
    reader: &mut SlowReader<'_>,
) -> Result<bool, WriteError> {
    tokio::select! {
        biased;
        written = timeout(limit, vectored::write_all(write, out)) => Ok(written.ok().transpose()?.is_some()),
        () = reader.displaced() => Err(not_reading("there are too many such clients")),
    }
}

fn not_reading(why_closed: &str) -> WriteError {
    Close(format!("the client does not read its responses, and {why_closed}")).into()
}

/// Copies the pieces that share a buffer, such as a group of the write-ahead log or a chunk of the tier. A response is
/// charged only for its own bytes, but would keep the whole buffer after the cache has evicted it.
async fn detach(pieces: &mut [Bytes]) {
    for piece in pieces.iter_mut().filter(|piece| !piece.is_empty() && !piece.is_unique()) {
        *piece = Bytes::copy_from_slice(piece);
        if piece.len() >= BATCH_BYTES {
            tokio::task::yield_now().await;
        }
    }
}

fn total_bytes(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_keeps_no_buffer_of_a_cache() {
        let cached = Bytes::from_iter((0..100_000).map(|n| n as u8));
        let (mut socket, mut client) = tokio::io::duplex(10);
        let mut out = vec![cached.slice(..100), cached.slice(100..200)];
        let writer =
            tokio::spawn(
                async move { write_rest(&mut socket, &mut out, &SlowReaders::new(0), || false).await },
            );

        tokio::time::sleep(10 * HOLD_LIMIT).await;
        assert!(cached.is_unique());
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, cached[..200]);
        writer.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_has_stopped_reading_is_closed_for_its_memory() {
        let (mut socket, mut client) = tokio::io::duplex(10);
        let mut out = vec![Bytes::from(vec![0; 1000])];
        let writer =
            tokio::spawn(
                async move { write_rest(&mut socket, &mut out, &SlowReaders::new(0), || true).await },
            );
        for _ in 0..10 {
            tokio::time::sleep(HOLD_LIMIT / 2).await;
            client.read_exact(&mut [0; 10]).await.unwrap();
        }
        assert!(matches!(writer.await.unwrap(), Err(WriteError::Closed(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn of_too_many_slow_clients_the_one_that_has_not_read_for_longest_is_closed() {
        let slow_readers = Arc::new(SlowReaders::new(64 << 20));
        let connect = async || {
            let ((mut socket, client), slow_readers) = (tokio::io::duplex(10), slow_readers.clone());
            let mut out = vec![Bytes::from(vec![0; 1000])];
            let writer =
                tokio::spawn(async move { write_rest(&mut socket, &mut out, &slow_readers, || false).await });
            tokio::time::sleep(Duration::from_millis(1)).await;
            (client, writer)
        };
        let mut clients = Vec::new();
        for _ in 0..512 {
            clients.push(connect().await);
        }
        clients[0].0.read_exact(&mut [0; 10]).await.unwrap();
        tokio::time::sleep(2 * STALL_CHECK).await;

        clients.push(connect().await);
        let closed: Vec<usize> =
            (0..clients.len()).filter(|number| clients[*number].1.is_finished()).collect();
        assert_eq!(closed, [1]);
    }
}
