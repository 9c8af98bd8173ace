//! One connection: a reader that splits, validates and dispatches requests in the order of their arrival, and a
//! writer that sends the responses in the same order. Both are parts of one task: waking another one for each
//! response would cost as much as building it.
//!
//! Memory is bounded everywhere: the buffer grows only as bytes arrive, a request holds its share of the broker's
//! budget while it is processed, and the queue of responses is limited. At a limit, and while the client is over a
//! quota, the broker stops reading from the connection.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use chronik_protocol::wire::frame::FrameSplitter;
use chronik_protocol::wire::guard;
use chronik_storage::partition::disk::admission::Admission;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::authentication::{self, Session};
use crate::api::quota::Account;
use crate::api::{self, Close, Frame, Reply, Request, RequestHead, RequestPermit};
use crate::broker::{Broker, ConnectionInfo};
use crate::logging::LineLimit;
use crate::vectored;

/// How long a connection that is being closed may take to receive its remaining responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon a muted connection notices that its quotas have changed.
const MUTE_CHECK: Duration = Duration::from_millis(500);
/// An incomplete frame is charged to the budget in steps of this many bytes; a smaller rest is not charged.
const CHARGE_STEP: usize = 256 << 10;
/// The most buffers in one batch of writes.
const BUFFERS_MAX: usize = 256;

type ReadHalf<'a> = &'a mut (dyn AsyncRead + Send + Sync + Unpin);
type WriteHalf<'a> = &'a mut (dyn AsyncWrite + Send + Unpin);

/// Limits the number and the bytes of all requests that are being processed.
pub struct Budget {
    pub requests: Arc<Admission>,
    /// Permits one request at a time to exceed the budget. A connection that already holds part of an
    /// exhausted budget must acquire it to get more. This prevents a deadlock between connections that each
    /// hold a part.
    overcommit: Arc<tokio::sync::Semaphore>,
}

impl Budget {
    pub fn new(requests_max: usize, bytes_max: usize) -> Budget {
        Budget {
            requests: Arc::new(Admission::new(requests_max as u64, bytes_max as u64)),
            overcommit: Arc::new(tokio::sync::Semaphore::new(1)),
        }
    }
}

/// A reservation in the budget, released when dropped.
struct Reservation {
    budget: Arc<Admission>,
    requests: u64,
    bytes: u64,
    /// Held if this reservation exceeds the budget.
    overcommit: Option<tokio::sync::OwnedSemaphorePermit>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.release(self.requests, self.bytes);
    }
}

/// Why a connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CloseReason {
    /// The connection stays open.
    None = 0,
    Idle = 1,
    /// The rest of a request did not arrive in time.
    Stalled = 2,
    /// The broker is shutting down: requests that are being processed still get their responses.
    Stopping = 3,
    /// Writing to the peer failed.
    PeerGone = 4,
}

/// State that the listener's sweep checks, and its request to close the connection.
pub struct Activity {
    /// When the last byte arrived, in milliseconds since the listener started.
    last_ms: AtomicU64,
    partial: AtomicBool,
    close_reason: AtomicU8,
    close_requested: Notify,
    started: Instant,
}

impl Activity {
    pub fn new(started: Instant) -> Activity {
        Activity {
            last_ms: AtomicU64::new(started.elapsed().as_millis() as u64),
            partial: AtomicBool::new(false),
            close_reason: AtomicU8::new(CloseReason::None as u8),
            close_requested: Notify::new(),
            started,
        }
    }

    fn touch(&self, now: Instant) {
        self.last_ms.store((now - self.started).as_millis() as u64, Ordering::Relaxed);
    }

    /// The time since the last byte arrived, and whether a frame is incomplete.
    pub fn idle_time(&self) -> (Duration, bool) {
        let now_ms = self.started.elapsed().as_millis() as u64;
        let idle_ms = now_ms.saturating_sub(self.last_ms.load(Ordering::Relaxed));
        (Duration::from_millis(idle_ms), self.partial.load(Ordering::Relaxed))
    }

    pub fn request_close(&self, reason: CloseReason) {
        self.close_reason.store(reason as u8, Ordering::Relaxed);
        self.close_requested.notify_one();
    }

    fn close_reason(&self) -> CloseReason {
        match self.close_reason.load(Ordering::Relaxed) {
            1 => CloseReason::Idle,
            2 => CloseReason::Stalled,
            3 => CloseReason::Stopping,
            4 => CloseReason::PeerGone,
            _ => CloseReason::None,
        }
    }
}

/// A response that is to be sent.
enum Pending {
    Ready(Frame),
    Later(Pin<Box<dyn Future<Output = Result<Frame, Close>> + Send>>),
}

/// The responses that are to be sent, in the order of their requests. Reader and writer are polled together, the reader
/// first. So neither has to wake the other, unless the reader waits for space in the queue.
struct Responses {
    queue: Mutex<Queue>,
    max: usize,
}

#[derive(Default)]
struct Queue {
    pending: VecDeque<Pending>,
    /// No responses are added any more.
    closed: bool,
}

impl Responses {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn close(&self) {
        self.queue().closed = true;
    }

    /// Drops the responses when they can no longer be sent. They must not hold memory, for which the reader may be waiting.
    fn discard(&self) {
        let discarded = std::mem::replace(&mut *self.queue(), Queue { closed: true, ..Queue::default() });
        drop(discarded);
    }

    /// Adds a response, and waits while the queue is full.
    async fn push(&self, response: Pending) -> Result<(), Shutdown> {
        let mut response = Some(response);
        let push = |_: &mut Context<'_>| {
            let mut queue = self.queue();
            if queue.closed {
                return Poll::Ready(Err(Shutdown::Abort));
            }
            if queue.pending.len() >= self.max {
                return Poll::Pending; // `poll_take` wakes the task.
            }
            queue.pending.extend(response.take());
            Poll::Ready(Ok(()))
        };
        poll_fn(push).await
    }

    /// Moves the responses that are ready into `out`, up to the first that is not, and waits until there are any. `out`
    /// stays empty if there will be none.
    fn poll_take(&self, context: &mut Context<'_>, out: &mut Vec<Bytes>) -> Poll<Result<(), Close>> {
        let mut queue = self.queue();
        let was_full = queue.pending.len() >= self.max;
        while out.len() < BUFFERS_MAX
            && let Some(next) = queue.pending.front_mut()
        {
            let frame = match next {
                Pending::Ready(frame) => std::mem::take(frame),
                Pending::Later(response) => match response.as_mut().poll(context) {
                    // Responses cannot be skipped: the client would match the next one to the wrong request.
                    Poll::Ready(done) => done?,
                    Poll::Pending => break,
                },
            };
            out.extend(frame.pieces);
            queue.pending.pop_front();
        }
        if out.is_empty() && !(queue.closed && queue.pending.is_empty()) {
            return Poll::Pending;
        }
        if was_full {
            context.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }
}

/// What becomes of the writer after the reader has ended.
enum Shutdown {
    /// The writer ends at once, because the client does not read any more.
    Abort,
    /// The writer sends the responses to all accepted requests.
    Drain,
}

/// Serves a connection until it ends.
pub async fn serve(
    mut stream: TcpStream,
    conn: Arc<ConnectionInfo>,
    broker: Arc<Broker>,
    budget: Arc<Budget>,
    activity: Arc<Activity>,
) {
    let Some(tls) = broker.config.tls.clients.get(&*conn.listener) else {
        let (mut read, mut write) = stream.split();
        return serve_requests(&mut read, &mut write, conn, broker, budget, activity).await;
    };
    let accepted = tokio::select! {
        biased;
        () = activity.close_requested.notified() => None,
        accepted = super::tls::accept(tls, stream, &conn.listener, &broker.metrics, &broker.audit) => accepted,
    };
    let Some(stream) = accepted else { return };
    if let Err(why) = super::tls::identify(&stream, &broker, &conn) {
        return authentication::log_failure(&broker, &conn, &why.to_string());
    }
    let (mut read, mut write) = tokio::io::split(stream);
    serve_requests(&mut read, &mut write, conn, broker, budget, activity).await;
    // Clients log an error if TLS ends without close_notify. A client that does not read is not waited for.
    let _ = tokio::time::timeout(Duration::ZERO, write.shutdown()).await;
}

async fn serve_requests(
    read: ReadHalf<'_>,
    write: WriteHalf<'_>,
    conn: Arc<ConnectionInfo>,
    broker: Arc<Broker>,
    budget: Arc<Budget>,
    activity: Arc<Activity>,
) {
    let responses = Responses { queue: Mutex::default(), max: broker.config.responses_per_connection.max(1) };
    let reader = Reader {
        read,
        conn: &conn,
        broker: &broker,
        budget: &budget,
        activity: &activity,
        responses: &responses,
        held: None,
        overcommit: None,
        client_id: ClientId::default(),
        session: Session::new(&broker, &conn),
    };
    let has_sasl = reader.session.is_some();
    let mut reader = pin!(reader.run());
    let mut writer = pin!(write_responses(write, &responses, &broker, &conn));
    let shutdown = tokio::select! {
        biased;
        shutdown = &mut reader => shutdown,
        // Writing has failed. Requests that have arrived are still processed: those with acks=0 expect no response.
        _ = &mut writer => {
            responses.discard();
            activity.request_close(CloseReason::PeerGone);
            reader.await;
            return;
        }
        () = authentication::timed_out(&broker, &conn), if has_sasl => return,
    };
    responses.close();
    if let Shutdown::Drain = shutdown {
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, writer).await;
    }
}

struct Reader<'a> {
    read: ReadHalf<'a>,
    conn: &'a Arc<ConnectionInfo>,
    broker: &'a Arc<Broker>,
    budget: &'a Budget,
    activity: &'a Activity,
    responses: &'a Responses,
    /// The reservation for the bytes in the buffer.
    held: Option<Reservation>,
    overcommit: Option<tokio::sync::OwnedSemaphorePermit>,
    client_id: ClientId,
    /// `None` on a listener without SASL.
    session: Option<Session<'a>>,
}

/// The client id of the last request. A client sends the same one each time, so it is copied only once.
#[derive(Default)]
struct ClientId(StrBytes);

impl ClientId {
    fn of(&mut self, id: &str) -> StrBytes {
        if *self.0 != *id {
            self.0 = StrBytes::from_string(id.to_owned());
        }
        self.0.clone()
    }
}

impl Reader<'_> {
    async fn run(mut self) -> Shutdown {
        let mut close_requested = pin!(self.activity.close_requested.notified());
        let mut buffer = BytesMut::new();
        let mut received = Instant::now();
        loop {
            loop {
                // A muted connection pauses here. With an empty buffer it keeps reading, to notice if the client
                // disconnects. If it holds budget, it completes its frame first, because others may be waiting for that
                // budget.
                while !buffer.is_empty()
                    && let Some(left) = self.broker.throttler.pause_left(self.conn)
                    && !self.holds_budget()
                {
                    if tokio::time::timeout(left.min(MUTE_CHECK), &mut close_requested).await.is_ok() {
                        return self.close_requested();
                    }
                    received = Instant::now();
                }
                let frame = match self.splitter().next_frame(&mut buffer) {
                    Ok(Some(frame)) => frame,
                    Ok(None) => break,
                    Err(_) if buffer.starts_with(&[chronik_tls::HANDSHAKE_BYTE, 3]) => {
                        return self.protocol_error("the client uses TLS, but this listener does not");
                    }
                    Err(_) if HTTP_METHODS.iter().any(|method| buffer.starts_with(method)) => {
                        log_http_request(self.broker, self.conn);
                        return Shutdown::Drain;
                    }
                    Err(_) if self.sasl_limit().is_some() => {
                        return self.protocol_error("a frame is larger than sasl.server.max.receive.size");
                    }
                    Err(e) => return self.protocol_error(&e.to_string()),
                };
                if let Err(why) = self.request(frame, received).await {
                    return why;
                }
            }
            self.activity.partial.store(!buffer.is_empty(), Ordering::Relaxed);
            if let Err(e) = self.splitter().reserve(&mut buffer) {
                return self.protocol_error(&e.to_string());
            }
            if self.sasl_limit().is_none() {
                self.charge(buffer.len()).await;
            }
            let arrived = tokio::select! {
                biased;
                arrived = self.read.read_buf(&mut buffer) => arrived,
                () = &mut close_requested => return self.close_requested(),
            };
            match arrived {
                Ok(0) => return Shutdown::Abort,
                Ok(n) => {
                    self.broker.metrics.network.bytes_received.inc_by(n as u64);
                    received = Instant::now();
                    self.activity.touch(received);
                }
                Err(e) => {
                    if e.kind() != io::ErrorKind::ConnectionReset {
                        tracing::debug!(peer = %self.conn.peer, "read: {e}");
                    }
                    return Shutdown::Abort;
                }
            }
        }
    }

    /// The limit for frames of a client that has yet to authenticate.
    fn sasl_limit(&self) -> Option<usize> {
        self.session.as_ref().and_then(Session::frame_bytes_max)
    }

    fn splitter(&self) -> FrameSplitter {
        FrameSplitter::new(self.sasl_limit().unwrap_or(self.broker.config.request_bytes_max))
    }

    fn holds_budget(&self) -> bool {
        self.overcommit.is_some() || self.held.as_ref().is_some_and(|held| held.bytes > 0)
    }

    /// Reserves budget for the bytes of an incomplete frame.
    async fn charge(&mut self, arrived: usize) {
        let steps = (arrived / CHARGE_STEP) as u64 * CHARGE_STEP as u64;
        let held = self.held.as_ref().map_or(0, |share| share.bytes);
        if steps < held {
            drop(self.split_held(held - steps));
        }
        if steps <= held || self.overcommit.is_some() {
            return;
        }
        let budget = &self.budget.requests;
        if budget.try_admit(0, steps - held) {
            match &mut self.held {
                Some(share) => share.bytes = steps,
                None => {
                    let budget = budget.clone();
                    self.held = Some(Reservation { budget, requests: 0, bytes: steps, overcommit: None });
                }
            }
            return;
        }
        self.broker.metrics.network.read_pauses.inc();
        self.overcommit = self.budget.overcommit.clone().acquire_owned().await.ok();
    }

    /// Splits up to `at_most` bytes off the buffer's reservation.
    fn split_held(&mut self, at_most: u64) -> Reservation {
        let held = self.held.as_mut().map_or(0, |share| {
            let taken = share.bytes.min(at_most);
            share.bytes -= taken;
            taken
        });
        Reservation { budget: self.budget.requests.clone(), requests: 0, bytes: held, overcommit: None }
    }

    /// Reserves budget for a request. What was reserved while its frame arrived is reused, and not released
    /// in between.
    async fn admit(&mut self, cost: u64) -> Reservation {
        let mut share = self.split_held(cost);
        let rest = cost - share.bytes;
        let budget = &self.budget.requests;
        share.overcommit = self.overcommit.take();
        if budget.try_admit(1, rest) {
            share.overcommit = None;
        } else {
            self.broker.metrics.network.read_pauses.inc();
            if share.bytes == 0
                && self.held.as_ref().is_none_or(|held| held.bytes == 0)
                && share.overcommit.is_none()
            {
                // This connection holds no budget, so waiting cannot cause a deadlock.
                budget.admit(1, rest).await;
            } else {
                if share.overcommit.is_none() {
                    share.overcommit = self.budget.overcommit.clone().acquire_owned().await.ok();
                }
                budget.force(1, rest);
            }
        }
        share.requests = 1;
        share.bytes += rest;
        share
    }

    /// Processes one request until its response is in the writer's queue.
    async fn request(&mut self, mut frame: Bytes, received: Instant) -> Result<(), Shutdown> {
        if let Some(session) = self.session.as_mut().filter(|session| !session.admits(&frame, received)) {
            (self.held, self.overcommit) = (None, None);
            return match Box::pin(session.answer(frame)).await {
                Ok(reply) => self.send(reply).await,
                Err(last) => self.send(last).await.and(Err(Shutdown::Drain)),
            };
        }
        let facts = guard::check_header(&frame).map_err(|e| self.protocol_error(&e.to_string()))?;
        let head = RequestHead {
            api_key: facts.api_key,
            version: facts.api_version,
            correlation_id: facts.correlation_id,
            client_id: facts.client_id.map(|id| self.client_id.of(&id)),
        };
        let header_bytes = facts.header_bytes;
        // A body must pass the guard before it is decoded. Requests that are not served are not decoded.
        let mut cost = frame.len();
        if api::is_served(head.api_key, head.version) {
            let limits = guard::Limits::default();
            let body = guard::check_body(head.api_key, head.version, &frame[header_bytes..], &limits);
            cost += body.map_err(|e| self.protocol_error(&format!("{}: {e}", name_of(&head))))?.decoded_bytes;
        }
        let share = self.admit(cost as u64).await;
        let bytes = frame.len();
        frame.advance(header_bytes);
        let request = Request {
            broker: self.broker.clone(),
            conn: self.conn.clone(),
            head,
            body: frame,
            permit: RequestPermit::new(share),
            received,
        };
        let reply = match Account::of(&request) {
            None => api::dispatch(request).await,
            Some(account) => Box::pin(account.dispatch(request, bytes)).await,
        };
        let reply = reply.map_err(|Close(why)| self.protocol_error(&why))?;
        self.send(reply).await
    }

    async fn send(&self, reply: Reply) -> Result<(), Shutdown> {
        let pending = match reply {
            Reply::None => return Ok(()),
            Reply::Now(frame) => Pending::Ready(frame),
            Reply::Later(response) => Pending::Later(response),
        };
        self.responses.push(pending).await
    }

    /// Closes the connection because of an invalid request or a response that could not be built.
    fn protocol_error(&self, reason: &str) -> Shutdown {
        match self.sasl_limit() {
            Some(_) => authentication::log_failure(self.broker, self.conn, reason),
            None => log_closed(self.broker, self.conn, reason),
        }
        Shutdown::Drain
    }

    fn close_requested(&self) -> Shutdown {
        match self.activity.close_reason() {
            CloseReason::Idle => {
                tracing::debug!(peer = %self.conn.peer, "connection closed: idle");
                Shutdown::Abort
            }
            CloseReason::Stalled => {
                self.protocol_error("timed out waiting for the rest of a request");
                Shutdown::Abort
            }
            CloseReason::PeerGone => Shutdown::Abort,
            CloseReason::Stopping | CloseReason::None => Shutdown::Drain,
        }
    }
}

fn log_closed(broker: &Broker, conn: &ConnectionInfo, reason: &str) {
    broker.metrics.network.connections_broken.inc();
    tracing::info!(peer = %conn.peer, listener = &*conn.listener, "connection closed: {reason}");
}

fn name_of(head: &RequestHead) -> String {
    let name = ApiKey::try_from(head.api_key).map(api::name).unwrap_or("Other");
    format!("{name} v{}", head.version)
}

/// Writes responses in the order of their requests. Responses that are ready are written together.
async fn write_responses(
    write: WriteHalf<'_>,
    responses: &Responses,
    broker: &Broker,
    conn: &ConnectionInfo,
) -> io::Result<()> {
    let mut out: Vec<Bytes> = Vec::new();
    loop {
        if let Err(Close(why)) = poll_fn(|context| responses.poll_take(context, &mut out)).await {
            log_closed(broker, conn, &why);
            return Err(io::Error::other(why));
        }
        if out.is_empty() {
            return Ok(());
        }
        let total: usize = out.iter().map(Bytes::len).sum();
        vectored::write_all(write, &mut out).await?;
        broker.metrics.network.bytes_sent.inc_by(total as u64);
    }
}

/// The first four bytes of HTTP requests. As the size of a frame, each is above a gigabyte.
const HTTP_METHODS: [&[u8]; 5] = [b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI"];

/// Health checks repeat, so each client is logged once a minute.
fn log_http_request(broker: &Broker, conn: &ConnectionInfo) {
    static LIMIT: LineLimit = LineLimit::new();
    broker.metrics.network.connections_broken.inc();
    let line = || {
        format!(
            "{} sent an HTTP request to the Kafka listener {}; health checks and metrics are at chronik.admin.listen",
            conn.peer.ip(),
            conn.listener
        )
    };
    if let Some(line) = LIMIT.admit(line) {
        tracing::warn!("{line}");
    }
}

#[cfg(test)]
mod tests;
