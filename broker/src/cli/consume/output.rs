//! Writes formatted records on a thread of its own, so that a reader that is slow or blocked holds up nothing else.
//!
//! Records travel in *pieces*. A group commits the position of a piece only after all of the piece has been delivered.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::cursor::{Position, TopicPartition};
use super::pipe::{Pipe, READER_CONFIRMS_AFTER, check_reader};
use crate::cli::retry::explained;

/// A pipe takes this much in one step or not at all, so an exit leaves no part of a short record in it.
const PIECE_BYTES: usize = 4096;
/// Pieces are handed to the thread in runs of this size, which saves wake-ups.
const RUN_BYTES: usize = 64 << 10;
const QUEUE_BYTES: usize = 512 << 10;
/// How long a stop waits for the piece that is being written.
const STOP_LIMIT: Duration = Duration::from_secs(1);
/// How often an idle output checks that its reader still exists.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often to check whether the reader has emptied the pipe, which no event reports.
const DRAIN_CHECK_EVERY: Duration = Duration::from_millis(10);

/// When a record in a pipe counts as delivered. In any other file, it does so when it is written.
#[derive(Clone, Copy)]
pub enum Delivered {
    WhenWritten,
    WhenRead,
}

pub type Positions = BTreeMap<TopicPartition, Position>;

/// Whole records of one partition.
struct Piece {
    bytes: Vec<u8>,
    records: u64,
    partition: TopicPartition,
    /// Where the partition continues after these records.
    position: Position,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Piece>,
    queued_bytes: usize,
    is_writing: bool,
    /// How much of the piece that is being written has gone out.
    partial_bytes: usize,
    /// Whether the position of the piece that is being written is to be forgotten. Another member may have its partition by now.
    is_outdated: bool,
    delivered: Positions,
    /// Set if the pieces that are written have to wait for their reader.
    pipe: Option<Pipe>,
    /// Those that are written or on their way.
    records: u64,
    error: Option<Arc<io::Error>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    has_pieces: Condvar,
    has_progressed: Notify,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The pieces that the thread has not got yet.
#[derive(Default)]
struct Run {
    pieces: Vec<Piece>,
    bytes: usize,
    records: u64,
}

pub struct Output {
    shared: Arc<Shared>,
    run: RefCell<Run>,
}

impl Output {
    pub fn stdout(delivered: Delivered) -> io::Result<Output> {
        Output::new(io::stdout().as_fd().try_clone_to_owned()?.into(), delivered)
    }

    fn new(file: File, delivered: Delivered) -> io::Result<Output> {
        let shared = Arc::new(Shared::default());
        if let Delivered::WhenRead = delivered {
            shared.lock().pipe = Pipe::of(&file)?;
        }

        let of_thread = shared.clone();
        std::thread::Builder::new().name("output".to_owned()).spawn(move || {
            if let Err(error) = write_pieces(file, &of_thread) {
                of_thread.lock().error = Some(Arc::new(error));
                of_thread.has_progressed.notify_waiters();
            }
        })?;
        Ok(Output { shared, run: RefCell::default() })
    }

    /// Adds a formatted record, after which its partition continues at `position`. Waits while the queue is full.
    pub async fn print(
        &self,
        record: &[u8],
        partition: &TopicPartition,
        position: Position,
    ) -> io::Result<()> {
        self.add(record, 1, partition, position);
        if self.run.borrow().bytes >= RUN_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Moves a partition's position without a record.
    pub fn skip_to(&self, partition: &TopicPartition, position: Position) {
        self.add(&[], 0, partition, position);
    }

    fn add(&self, bytes: &[u8], records: u64, partition: &TopicPartition, position: Position) {
        let mut run = self.run.borrow_mut();
        run.bytes += bytes.len();
        run.records += records;
        match run.pieces.last_mut() {
            Some(last) if last.partition == *partition && last.bytes.len() + bytes.len() <= PIECE_BYTES => {
                last.bytes.extend_from_slice(bytes);
                last.records += records;
                last.position = position;
            }
            _ => run.pieces.push(Piece {
                bytes: bytes.to_vec(),
                records,
                partition: partition.clone(),
                position,
            }),
        }
    }

    /// Hands all records to the thread, and waits while its queue is full.
    pub async fn flush(&self) -> io::Result<()> {
        let run = self.run.take();
        if !run.pieces.is_empty() {
            let mut state = self.shared.lock();
            state.queued_bytes += run.pieces.iter().map(cost).sum::<usize>();
            state.records += run.records;
            state.queue.extend(run.pieces);
            self.shared.has_pieces.notify_one();
        }
        self.wait_until(|state| state.queued_bytes < QUEUE_BYTES).await
    }

    /// Waits until all records are written and, where that counts, have left the pipe.
    pub async fn drain(&self) -> io::Result<()> {
        self.flush().await?;
        self.wait_until(|state| state.queue.is_empty() && !state.is_writing).await?;
        explained("the reader of the output has not taken the last records", self.until_read()).await
    }

    async fn until_read(&self) -> io::Result<()> {
        let is_drained = || self.shared.lock().pipe.as_ref().map_or(Ok(true), Pipe::is_drained);
        while !is_drained()? {
            sleep(DRAIN_CHECK_EVERY).await;
        }
        Ok(())
    }

    /// Waits until the output is closed or full.
    pub async fn failure(&self) -> io::Error {
        loop {
            if let Err(error) = self.wait_until(|_| false).await {
                return error;
            }
        }
    }

    /// Drops the records that are not being written yet, and waits a moment for the others.
    pub async fn stop(&self) -> io::Result<()> {
        self.run.take();
        {
            let mut state = self.shared.lock();
            state.records -= std::mem::take(&mut state.queue).iter().map(|piece| piece.records).sum::<u64>();
            state.queued_bytes = 0;
        }

        let finished = async {
            self.wait_until(|state| !state.is_writing).await?;
            self.until_read().await
        };
        timeout(STOP_LIMIT, finished).await.unwrap_or(Ok(()))
    }

    /// Stops at the end of a record. A long one is completed for as long as its reader continues to take it.
    pub async fn close(&self) -> io::Result<()> {
        let mut before = 0;
        loop {
            self.stop().await?;
            match self.shared.lock().partial_bytes {
                0 => return Ok(()),
                now if now == before => {
                    return Err(io::Error::other("the output is blocked, and its last record is incomplete"));
                }
                now => before = now,
            }
        }
    }

    pub fn has_failed(&self) -> bool {
        self.shared.lock().error.is_some()
    }

    /// Forgets the positions, also that of a piece which is still being written.
    pub fn forget_positions(&self) {
        let mut state = self.shared.lock();
        state.is_outdated = true;
        state.delivered.clear();
        if let Some(pipe) = &mut state.pipe {
            pipe.forget_pieces();
        }
    }

    /// The positions after the records that are delivered. They no longer move once the reader of a pipe is gone.
    pub async fn delivered(&self) -> Positions {
        let new_bytes = |pipe: &Pipe| pipe.taken_bytes().ok().filter(|bytes| pipe.has_piece_within(*bytes));
        let taken = self.shared.lock().pipe.as_ref().and_then(new_bytes);
        if let Some(bytes) = taken {
            sleep(READER_CONFIRMS_AFTER).await;
            let State { pipe, delivered, .. } = &mut *self.shared.lock();
            delivered.extend(pipe.iter_mut().flat_map(|pipe| pipe.confirm(bytes)));
        }
        self.shared.lock().delivered.clone()
    }

    /// Waits until all records are delivered. Fails if the reader ends before that.
    pub async fn deliver_all(&self) -> io::Result<()> {
        self.drain().await?;
        self.delivered().await;
        // Only pieces that could not be confirmed are left.
        self.until_read().await
    }

    /// The number of records that are written or on their way.
    pub fn records(&self) -> u64 {
        self.shared.lock().records + self.run.borrow().records
    }

    async fn wait_until(&self, is_met: impl Fn(&State) -> bool) -> io::Result<()> {
        loop {
            let progress = self.shared.has_progressed.notified();
            {
                let state = self.shared.lock();
                if let Some(error) = &state.error {
                    return Err(io::Error::new(error.kind(), error.clone()));
                }
                if is_met(&state) {
                    return Ok(());
                }
            }
            progress.await;
        }
    }
}

/// What a piece counts against the queue's limit. One without bytes takes memory, too.
fn cost(piece: &Piece) -> usize {
    piece.bytes.len() + size_of::<Piece>()
}

/// The thread's work, which ends with the process or with an error.
fn write_pieces(mut file: File, shared: &Shared) -> io::Result<()> {
    loop {
        let Some(piece) = next_piece(shared) else {
            // A member would otherwise keep its partitions until their next record.
            check_reader(&file)?;
            continue;
        };
        for (step, bytes) in piece.bytes.chunks(PIECE_BYTES).enumerate() {
            if step > 0 {
                shared.lock().partial_bytes += PIECE_BYTES;
            }
            write_all(&mut file, bytes)?;
        }

        let mut state = shared.lock();
        state.partial_bytes = 0;
        state.is_writing = false;
        match (state.is_outdated, &mut state.pipe) {
            (true, _) => {}
            (false, Some(pipe)) => pipe.add(piece.bytes.len(), piece.partition, piece.position),
            (false, None) => _ = state.delivered.insert(piece.partition, piece.position),
        }
        if state.queue.is_empty() {
            shared.has_progressed.notify_waiters();
        }
    }
}

/// `None` if there has been none for a while.
fn next_piece(shared: &Shared) -> Option<Piece> {
    let waited =
        shared.has_pieces.wait_timeout_while(shared.lock(), CHECK_EVERY, |state| state.queue.is_empty());
    let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
    let piece = state.queue.pop_front()?;

    let was_half_full = state.queued_bytes >= QUEUE_BYTES / 2;
    state.queued_bytes -= cost(&piece);
    if was_half_full && state.queued_bytes < QUEUE_BYTES / 2 {
        shared.has_progressed.notify_waiters();
    }
    state.is_writing = true;
    state.is_outdated = false;
    Some(piece)
}

/// Also waits for a pipe that its other users have made non-blocking.
fn write_all(file: &mut File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                // The next write reports what is wrong.
                let _ = poll(&mut [PollFd::new(file, PollFlags::OUT)], None);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{PipeReader, Read};
    use std::os::fd::OwnedFd;

    use super::*;

    const RECORD: [u8; 100] = [b'x'; 100];

    fn into_pipe(delivered: Delivered) -> (Output, PipeReader) {
        let (reader, writer) = io::pipe().unwrap();
        (Output::new(OwnedFd::from(writer).into(), delivered).unwrap(), reader)
    }

    #[tokio::test]
    async fn only_records_in_the_pipe_count_as_written() {
        let (output, mut reader) = into_pipe(Delivered::WhenWritten);
        let partition = ("t".to_owned(), 0);
        for next in 1..=4000 {
            output.print(&RECORD, &partition, Position { next, leader_epoch: None }).await.unwrap();
        }
        output.flush().await.unwrap();
        reader.read_exact(&mut [0; 50_000]).unwrap();

        output.stop().await.unwrap();
        let written = output.delivered().await[&partition].next;
        let in_pipe = rustix::io::ioctl_fionread(&reader).unwrap();
        assert_eq!(written as u64 * 100, 50_000 + in_pipe);

        // The piece that was blocked arrives, but does not bring its position back.
        output.forget_positions();
        let mut rest = vec![0; output.records() as usize * 100 - 50_000];
        reader.read_exact(&mut rest).unwrap();
        output.drain().await.unwrap();
        assert!(output.records() < 4000 && output.delivered().await.is_empty());
    }

    #[tokio::test]
    async fn a_record_is_delivered_when_a_reader_has_taken_it_and_stays() {
        let (output, mut reader) = into_pipe(Delivered::WhenRead);
        let partition = ("t".to_owned(), 0);
        for next in 1..=100 {
            output.print(&RECORD, &partition, Position { next, leader_epoch: None }).await.unwrap();
        }
        output.flush().await.unwrap();
        output.wait_until(|state| state.queue.is_empty() && !state.is_writing).await.unwrap();
        assert!(output.delivered().await.is_empty());

        reader.read_exact(&mut [0; 5_000]).unwrap();
        assert_eq!(output.delivered().await[&partition].next, 40, "a piece has 40 records");

        // Like `head`, the reader takes everything, and ends a moment later.
        reader.read_exact(&mut [0; 5_000]).unwrap();
        let (delivered, ()) = tokio::join!(biased; output.delivered(), async { drop(reader) });
        assert_eq!(delivered[&partition].next, 40);
        assert_eq!(output.deliver_all().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[tokio::test]
    async fn a_long_record_is_completed_or_reported_as_cut() {
        let (output, mut reader) = into_pipe(Delivered::WhenWritten);
        output.print(&[b'x'; 200_000], &("t".to_owned(), 0), Position::default()).await.unwrap();
        reader.read_exact(&mut [0; 50_000]).unwrap();
        assert!(output.close().await.unwrap_err().to_string().ends_with("its last record is incomplete"));
        assert!(!output.has_failed() && output.delivered().await.is_empty());

        reader.read_exact(&mut [0; 150_000]).unwrap();
        output.drain().await.unwrap();
        output.close().await.unwrap();
    }

    #[tokio::test]
    async fn an_idle_output_notices_that_its_reader_is_gone() {
        let (output, reader) = into_pipe(Delivered::WhenWritten);
        drop(reader);
        assert_eq!(output.failure().await.kind(), io::ErrorKind::BrokenPipe);
    }
}
