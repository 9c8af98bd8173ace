//! Connections to other brokers, and the requests on them.
//!
//! A broker's *addresses* are those that it advertises, in its handshakes or in the metadata. Its *routes* are what is dialed:
//! these addresses, and perhaps the IP address of its last connection. Its *process* is an id that is new with each start.
//!
//! The time limit of a request is for the other broker, not for the link: it is longer for a large request, and does not end
//! while an answer is arriving. Otherwise a slow link would carry the beginning of the same message again and again.

use std::collections::HashMap;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{BrokerId, IdHasher, Uuid};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{sleep, timeout, timeout_at};

use super::frame::{Frame, Messages, encode, send};
use super::message::Numbered;
use super::server::Answer;
use super::stream::Writer;
use super::{
    Channel, Introduction, PeerError, PeerRequest, PeerResponse, Peers, Purpose, Route, handshake, lock,
};
use crate::metrics::Sent;

/// How long connecting may take.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// How long one route to a broker is tried alone, before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(100);
/// The time after a failed attempt until the next one; doubled after each further failure.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// A connection on which a request timed out is closed if nothing has arrived for this long.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);
/// Requests that may wait to be sent.
const QUEUE: usize = 64;

/// The connection to one broker for one channel, opened again whenever it is needed.
pub struct PeerClient {
    to: BrokerId,
    channel: Channel,
    state: Arc<tokio::sync::Mutex<State>>,
}

#[derive(Default)]
struct State {
    open: Option<Arc<Connection>>,
    failed: Option<Failures>,
    /// The broker's process as it was known at the last attempt. A new one is tried without a pause.
    tried_process: Uuid,
}

/// The failed attempts since the last connection.
struct Failures {
    count: u32,
    last_error: PeerError,
    retry_at: Instant,
}

impl State {
    /// Keeps a new connection, or else sets the pause before the next attempt.
    fn record_attempt(
        &mut self,
        peers: &Peers,
        to: BrokerId,
        opened: Result<Connection, PeerError>,
    ) -> Result<Arc<Connection>, PeerError> {
        match opened {
            Ok(connection) => {
                let connection = Arc::new(connection);
                peers.record_reachable(to);
                self.open = Some(connection.clone());
                self.failed = None;
                Ok(connection)
            }
            Err(why) => {
                peers.record_unreachable(to, &why);
                let earlier = self.failed.as_ref().map_or(0, |failures| failures.count);
                let pause = (RETRY_FIRST * 2_u32.saturating_pow(earlier.min(8))).min(RETRY_MAX);
                self.failed = Some(Failures {
                    count: earlier.saturating_add(1),
                    last_error: why.clone(),
                    retry_at: Instant::now() + pause,
                });
                Err(why)
            }
        }
    }
}

impl PeerClient {
    pub fn new(to: BrokerId, channel: Channel) -> PeerClient {
        PeerClient { to, channel, state: Arc::default() }
    }

    pub async fn call(
        &self,
        peers: &Arc<Peers>,
        addresses: &[String],
        request: PeerRequest,
        limit: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let timed_out =
            |_| PeerError::TimedOut { address: addresses.first().cloned().unwrap_or_default(), limit };
        let began = Instant::now();
        let connection = timeout(limit, self.connection(peers, addresses)).await.map_err(timed_out)??;
        connection.call(request, began, limit).await
    }

    /// Returns the open connection, or opens a new one. An attempt to connect continues if its caller is cancelled, since
    /// some callers have less time than it takes.
    ///
    /// `addresses` only decide whether the open connection is kept: it must lead to one of them. A new connection is made
    /// on the routes that `peers` knows by then.
    async fn connection(
        &self,
        peers: &Arc<Peers>,
        addresses: &[String],
    ) -> Result<Arc<Connection>, PeerError> {
        let mut state = self.state.clone().lock_owned().await;
        drop(state.open.take_if(|open| open.is_closed() || !addresses.contains(&open.address)));
        if let Some(open) = &state.open {
            return Ok(open.clone());
        }

        // During the pause after a failed attempt, callers get its error at once. The pause ends early if the broker has
        // restarted since, because the failure says nothing about its new process.
        let process = peers.process_of(self.to);
        if let Some(failures) = &state.failed
            && state.tried_process == *process.borrow()
            && Instant::now() < failures.retry_at
        {
            return Err(failures.last_error.clone());
        }

        let stopped = |e: tokio::task::JoinError| PeerError::Unreachable {
            address: String::new(),
            why: format!("connecting was interrupted: {e}"),
        };
        self.start_attempt(peers, state, process).await.map_err(stopped)?
    }

    /// Connects in a task of its own. The task holds the lock on `state`, so that other callers wait for this attempt
    /// instead of making their own.
    // Within an `async fn`, all code for connecting would be compiled again in each crate that calls a peer.
    fn start_attempt(
        &self,
        peers: &Arc<Peers>,
        mut state: OwnedMutexGuard<State>,
        mut process: watch::Receiver<Uuid>,
    ) -> JoinHandle<Result<Arc<Connection>, PeerError>> {
        let &PeerClient { to, channel, .. } = self;
        let runtime = peers.runtime(channel.purpose);
        let peers = peers.clone();
        runtime.spawn(async move {
            let opened = loop {
                state.tried_process = *process.borrow_and_update();
                tokio::select! {
                    biased;
                    opened = open_any(&peers, to, channel) => break opened,
                    // The broker has restarted, and may have another address now, so the attempt begins again.
                    Ok(()) = process.changed() => {}
                }
            };
            state.record_attempt(&peers, to, opened)
        })
    }
}

/// Connects on the first route that leads to the broker; otherwise the error is that of its likeliest address. Handshakes are
/// made one at a time, because a broker closes the earlier of two connections.
async fn open_any(peers: &Peers, to: BrokerId, channel: Channel) -> Result<Connection, PeerError> {
    let mut dialing = FuturesUnordered::new();
    for (rank, Route { address, target }) in (0_u32..).zip(peers.routes_to(to)) {
        dialing.push(async move {
            sleep(HEAD_START * rank).await;
            (rank, address, peers.dialer.connect(&target, CONNECT_LIMIT).await)
        });
    }

    let mut error = PeerError::NoAddress(to);
    while let Some((rank, address, dialed)) = dialing.next().await {
        match Connection::open(peers, &address, dialed, Some(to), channel).await {
            Ok((connection, _)) => return Ok(connection),
            Err(why) if rank == 0 => error = why,
            Err(_) => {}
        }
    }
    Err(error)
}

/// Sends one request on a connection of its own.
pub fn ask<'a>(
    peers: &'a Arc<Peers>,
    address: &'a str,
    request: PeerRequest,
    limit: Duration,
) -> BoxFuture<'a, Result<(Introduction, PeerResponse), PeerError>> {
    Box::pin(async move {
        let began = Instant::now();
        let opening = async {
            let dialed = peers.dialer.connect(address, CONNECT_LIMIT).await;
            Connection::open(peers, address, dialed, None, Purpose::Single.into()).await
        };
        let timed_out = |_| PeerError::TimedOut { address: address.to_string(), limit };
        let (connection, other) = timeout(limit, opening).await.map_err(timed_out)??;
        Ok((other, connection.call(request, began, limit).await?))
    })
}

/// An open connection.
struct Connection {
    address: String,
    next: AtomicU64,
    queue: mpsc::Sender<Frame>,
    waiting: Arc<Mutex<Waiting>>,
    reader: AbortHandle,
}

/// The requests without an answer.
#[derive(Default)]
struct Waiting {
    answers: HashMap<u64, oneshot::Sender<Result<PeerResponse, String>>, IdHasher>,
    /// Since when requests have been waiting without anything arriving. In the future while a large one may be on its way.
    silent_since: Option<Instant>,
    /// When the last part of an incomplete answer has arrived.
    part_arrived: Option<Instant>,
    /// Why the connection has ended.
    closed: Option<String>,
}

impl Connection {
    async fn open(
        peers: &Peers,
        address: &str,
        dialed: io::Result<TcpStream>,
        to: Option<BrokerId>,
        channel: Channel,
    ) -> Result<(Connection, Introduction), PeerError> {
        let failed =
            |e: io::Error| PeerError::Unreachable { address: address.to_string(), why: e.to_string() };
        if peers.is_isolated() {
            return Err(failed(io::ErrorKind::NetworkUnreachable.into()));
        }

        let stream = dialed.map_err(failed)?;
        let seen = stream.peer_addr().map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let (read, mut write) =
            super::stream::connect(peers.tls.as_ref(), address, stream).await.map_err(failed)?;

        let mut messages = Messages::new(read);
        let other = handshake::connect(peers, address, to, channel, &mut messages, &mut write).await?;
        messages.accept_large();
        peers.record_handshake(&other, seen);

        let connection = Connection::start(peers, address, &other, channel.purpose, messages, write);
        Ok((connection, other))
    }

    /// Starts the tasks that read the answers and write the requests.
    fn start(
        peers: &Peers,
        address: &str,
        other: &Introduction,
        purpose: Purpose,
        messages: Messages,
        write: Writer,
    ) -> Connection {
        let replaced = replaced(peers.process_of(other.broker_id), other.process);
        let (queue, queued) = mpsc::channel::<Frame>(QUEUE);
        let waiting = Arc::new(Mutex::new(Waiting::default()));
        let sent = peers.metrics.sent(purpose.name());

        let reader = tokio::spawn({
            let waiting = waiting.clone();
            async move {
                tokio::select! {
                    () = read_answers(messages, waiting.clone()) => {}
                    () = replaced => close(&waiting, "the broker has restarted".to_string()),
                }
            }
        });
        let reader = reader.abort_handle();
        tokio::spawn(write_requests(waiting.clone(), write, sent, queued));

        Connection { address: address.to_string(), next: AtomicU64::new(0), queue, waiting, reader }
    }

    fn is_closed(&self) -> bool {
        lock(&self.waiting).closed.is_some()
    }

    /// Waits for the answer until `limit` has passed since the caller `began`. The module's documentation has the exceptions.
    async fn call(
        &self,
        request: PeerRequest,
        began: Instant,
        limit: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let address = || self.address.clone();
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = encode_request(id, request);
        let frame = frame.map_err(|e| PeerError::Failed { address: address(), why: e.to_string() })?;
        let transfer_limit = frame.transfer_limit();

        let (answer, answered) = oneshot::channel();
        {
            let mut waiting = lock(&self.waiting);
            if let Some(why) = &waiting.closed {
                return Err(PeerError::Closed { address: address(), why: why.clone() });
            }
            waiting.answers.insert(id, answer);
            *waiting.silent_since.get_or_insert(began) += transfer_limit;
        }
        let _pending = PendingRequest { connection: self, id };

        let mut exchange = pin!(async {
            // If this fails, the connection is closed, which ends the wait for the answer.
            let _ = self.queue.send(frame).await;
            answered.await
        });
        let mut deadline = began + limit + transfer_limit;
        loop {
            match timeout_at(deadline.into(), &mut exchange).await {
                Ok(Ok(answer)) => return answer.map_err(|why| PeerError::Failed { address: address(), why }),
                Ok(Err(_)) => {
                    let why = lock(&self.waiting).closed.clone().unwrap_or_default();
                    return Err(PeerError::Closed { address: address(), why });
                }
                Err(_) => match lock(&self.waiting).part_arrived.map(|at| at + limit) {
                    Some(later) if later > deadline => deadline = later,
                    _ => return Err(PeerError::TimedOut { address: address(), limit }),
                },
            }
        }
    }
}

/// Apart from its `async` caller, so that the serializers of all requests are compiled in this crate only.
#[inline(never)]
fn encode_request(id: u64, request: PeerRequest) -> io::Result<Frame> {
    encode(&Numbered { id, body: request })
}

/// Removes a request from the waiting ones when it was answered or abandoned. If it was abandoned after a long silence,
/// the other side may be gone without having closed the connection.
struct PendingRequest<'a> {
    connection: &'a Connection,
    id: u64,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        let mut waiting = lock(&self.connection.waiting);
        let is_abandoned = waiting.answers.remove(&self.id).is_some();
        if is_abandoned && waiting.silent_since.is_some_and(|since| since.elapsed() > SILENCE_LIMIT) {
            waiting.closed.get_or_insert_with(|| "the broker has stopped responding".to_string());
            waiting.answers.clear();
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

fn close(waiting: &Mutex<Waiting>, why: String) {
    let mut waiting = lock(waiting);
    waiting.closed.get_or_insert(why);
    // Dropping the senders ends the calls.
    waiting.answers.clear();
}

/// Resolves when another process of a broker is met than the `connected` one, whose machine may have gone without closing
/// anything.
async fn replaced(mut process: watch::Receiver<Uuid>, connected: Uuid) {
    while process.changed().await.is_ok() {
        if *process.borrow() != connected {
            return;
        }
    }
    std::future::pending().await
}

/// Ends with the connection, whose queue it empties. Dropping `write` then tells the other side.
async fn write_requests(
    waiting: Arc<Mutex<Waiting>>,
    mut write: Writer,
    sent: Sent,
    mut queued: mpsc::Receiver<Frame>,
) {
    while let Some(frame) = queued.recv().await {
        sent.count(frame.bytes);
        if let Err(e) = send(&mut write, frame).await {
            return close(&waiting, e.to_string());
        }
    }
}

async fn read_answers(mut messages: Messages, waiting: Arc<Mutex<Waiting>>) {
    let on_part = || {
        let mut waiting = lock(&waiting);
        let now = Instant::now();
        waiting.part_arrived = Some(now);
        waiting.silent_since = waiting.silent_since.map(|since| since.max(now));
    };
    let why = loop {
        match messages.next_with::<Answer>(&on_part).await {
            Ok(Some(Answer { id, body })) => {
                let mut waiting = lock(&waiting);
                waiting.part_arrived = None;
                if let Some(answer) = waiting.answers.remove(&id) {
                    // Nobody may be waiting any more.
                    let _ = answer.send(body);
                }
                waiting.silent_since = (!waiting.answers.is_empty()).then(Instant::now);
            }
            Ok(None) => break "the broker is stopping".to_string(),
            Err(e) => break e.to_string(),
        }
    };
    close(&waiting, why);
}
