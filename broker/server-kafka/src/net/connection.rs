//! One connection: a reader that splits, validates and dispatches requests in the order of their arrival, and a
//! writer that sends the responses in the same order. Both are parts of one task: waking another one for each
//! response would cost as much as building it.
//!
//! Small requests arrive in the connection's own buffer of a few kilobytes. A larger one gets a buffer of its own,
//! which is charged to the broker's [`Budget`]. At a limit, and while the client is over a quota, the broker stops
//! reading from the connection.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_base_logging::LineLimit;
use chronik_base_protocol::wire::frame::{FrameError, FrameSplitter, READ_BUFFER_MIN, SIZE_LEN};
use chronik_base_protocol::wire::guard;
use kafka_protocol::protocol::StrBytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::futures::Notified;

use super::activity::{Activity, CloseReason};
use super::authentication::{self, Session};
use super::budget::{Budget, Charge};
use super::ordering;
use super::responses::{self, Pending, Responses, WriteError, WriteHalf, WriterGone};
use crate::api::quota::Account;
use crate::api::{self, ApiKey, Close, Reply, Request, RequestHead, RequestPermit, response_size};
use crate::broker::pace::{SendPace, TELLING_BYTES};
use crate::broker::{Broker, ConnectionInfo};

/// How long a connection that is being closed may take to receive its remaining responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon a muted connection notices that its quotas have changed.
const MUTE_CHECK: Duration = Duration::from_millis(500);
/// The buffer of a large request begins with at most this size, which is enough for the defaults of all clients. Beyond that, it
/// grows by [`GROWTH_FACTOR`] whenever it is full. While the client's pace is unknown, it begins with [`TELLING_BYTES`].
const FIRST_BUFFER_BYTES: usize = 2 << 20;
const GROWTH_FACTOR: usize = 4;
/// What a request takes beside its decoded form: its task, and its places in queues.
const REQUEST_OVERHEAD_BYTES: usize = 2 << 10;

type ReadHalf<'a> = &'a mut (dyn AsyncRead + Send + Sync + Unpin);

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

/// Runs the reader and the writer of a connection. When one of them ends, the other may still finish its work.
async fn serve_requests(
    read: ReadHalf<'_>,
    write: WriteHalf<'_>,
    conn: Arc<ConnectionInfo>,
    broker: Arc<Broker>,
    budget: Arc<Budget>,
    activity: Arc<Activity>,
) {
    let responses = Responses::new(broker.config.responses_per_connection);
    let reader = Reader {
        read,
        conn: &conn,
        broker: &broker,
        budget: &budget,
        activity: &activity,
        responses: &responses,
        closing: Box::pin(activity.close_requested.notified()),
        received: Instant::now(),
        pace: SendPace::default(),
        client_id: ClientId::default(),
        session: Session::new(&broker, &conn),
    };
    let has_sasl = reader.session.is_some();

    let mut reader = pin!(reader.run());
    let mut writer = pin!(async {
        if let Err(WriteError::Closed(Close(why))) =
            responses::write_all(write, &responses, &broker, &budget, &conn.read_pace).await
        {
            log_closed(&broker, &conn, &why);
        }
    });

    // The reader usually ends first. A client that does not authenticate in time ends both at once.
    let shutdown = tokio::select! {
        biased;
        shutdown = &mut reader => shutdown,
        // Writing has failed. Requests that have arrived are still processed: those with acks=0 expect no response.
        () = &mut writer => {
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
    /// Resolves when the connection has to be closed.
    closing: Pin<Box<Notified<'a>>>,
    /// When the last bytes have arrived, or the last pause has ended.
    received: Instant,
    pace: SendPace,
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
        let mut buffer = BytesMut::new();
        loop {
            if let Err(shutdown) = self.next_request(&mut buffer).await {
                return shutdown;
            }
        }
    }

    /// Receives and processes one request.
    async fn next_request(&mut self, buffer: &mut BytesMut) -> Result<(), Shutdown> {
        let (frame, charge) = loop {
            // With an empty buffer, a paused connection keeps reading, to notice if the client disconnects.
            if !buffer.is_empty() {
                self.pause_if_needed().await?;
            }

            let splitter = self.splitter();
            if let Some(frame) = splitter.next_frame(buffer).map_err(|e| self.frame_error(buffer, e))? {
                break (frame, None);
            }
            if let Some(size) = self.large_frame_size(buffer) {
                // Boxed, so that the future of every other request stays small.
                let (frame, charge) = Box::pin(self.receive_large(buffer, size)).await?;
                break (frame, Some(charge));
            }

            splitter.reserve(buffer).map_err(|e| self.frame_error(buffer, e))?;
            if !buffer.is_empty() {
                self.activity.expect_rest();
            }
            self.receive(buffer).await?;
        };
        self.request(frame, charge).await
    }

    /// Waits while the client is over a quota. If memory is short, waits in place of its last Fetch, and for its
    /// earlier responses.
    async fn pause_if_needed(&mut self) -> Result<(), Shutdown> {
        while let Some(left) = self.broker.throttler.pause_left(self.conn) {
            self.unless_closed(Box::pin(tokio::time::sleep(left.min(MUTE_CHECK)))).await?;
            self.received = Instant::now();
        }
        if let Some(until) = self.conn.read_pause.take() {
            self.unless_closed(Box::pin(tokio::time::sleep_until(until.into()))).await?;
            self.received = Instant::now();
        }
        if !self.budget.allows_pipelining() && !self.responses.is_empty() {
            self.budget.count_wait();
            self.unless_closed(self.responses.until_empty()).await?;
            self.received = Instant::now();
        }
        Ok(())
    }

    async fn unless_closed<T>(&mut self, wait: impl Future<Output = T>) -> Result<T, Shutdown> {
        tokio::select! {
            biased;
            result = wait => Ok(result),
            () = &mut self.closing => Err(self.close_requested()),
        }
    }

    /// The size of the incomplete frame in `buffer`, if it is to get a buffer of its own now. An announced size alone allocates
    /// nothing, and a client that has yet to authenticate takes nothing from the budget.
    fn large_frame_size(&self, buffer: &BytesMut) -> Option<usize> {
        if buffer.len() < READ_BUFFER_MIN / 2 || self.sasl_limit().is_some() {
            return None;
        }
        self.splitter().size(buffer).ok()?.filter(|size| *size > READ_BUFFER_MIN)
    }

    /// Receives the rest of a frame of `size` bytes, whose start it takes from `buffer`.
    async fn receive_large(
        &mut self,
        buffer: &mut BytesMut,
        size: usize,
    ) -> Result<(Bytes, Charge), Shutdown> {
        let mut frame = buffer[SIZE_LEN..].to_vec();
        buffer.clear();

        let mut charge = self.budget.empty_charge();
        let mut capacity = 0;
        let mut slow_permit = None;
        // The time spent waiting for the client, and not for memory.
        let mut waited = Duration::ZERO;
        while frame.len() < size {
            if frame.len() >= capacity {
                if slow_permit.is_none() && self.pace.is_slow(size, frame.len(), waited) {
                    slow_permit = Some(self.budget.admit_slow_sender(&charge, size).await);
                }
                let is_judged = slow_permit.is_some() || self.pace == SendPace::Fast;
                let next = next_capacity(
                    frame.len(),
                    size,
                    if is_judged { FIRST_BUFFER_BYTES } else { TELLING_BYTES },
                );
                self.budget.grow(&mut charge, next - capacity).await;
                frame.reserve_exact(next - frame.len());
                capacity = next;
            }

            let room = capacity - frame.len();
            let began = self.activity.expect_rest();
            self.receive(&mut (&mut frame).limit(room)).await?;
            waited += self.received - began;
        }
        self.pace = self.pace.after(size, waited);
        Ok((frame.into(), charge))
    }

    /// Waits for more bytes.
    async fn receive(&mut self, buffer: &mut impl BufMut) -> Result<(), Shutdown> {
        let arrived = tokio::select! {
            biased;
            arrived = self.read.read_buf(buffer) => arrived,
            () = &mut self.closing => return Err(self.close_requested()),
        };
        match arrived {
            Ok(0) => Err(Shutdown::Abort),
            Ok(bytes) => {
                self.broker.metrics.network.bytes_received.inc_by(bytes as u64);
                self.received = Instant::now();
                self.activity.arrived(self.received);
                Ok(())
            }
            Err(e) => {
                if e.kind() != io::ErrorKind::ConnectionReset {
                    tracing::debug!(peer = %self.conn.peer, "read: {e}");
                }
                Err(Shutdown::Abort)
            }
        }
    }

    /// Closes the connection because `buffer` does not begin with a valid size.
    fn frame_error(&self, buffer: &[u8], error: FrameError) -> Shutdown {
        if buffer.starts_with(&[chronik_base_tls::HANDSHAKE_BYTE, 3]) {
            self.protocol_error("the client uses TLS, but this listener does not")
        } else if HTTP_METHODS.iter().any(|method| buffer.starts_with(method)) {
            log_http_request(self.broker, self.conn);
            Shutdown::Drain
        } else if self.sasl_limit().is_some() {
            self.protocol_error("a frame is larger than sasl.server.max.receive.size")
        } else {
            self.protocol_error(&error.to_string())
        }
    }

    /// The limit for frames of a client that has yet to authenticate.
    fn sasl_limit(&self) -> Option<usize> {
        self.session.as_ref().and_then(Session::frame_bytes_max)
    }

    fn splitter(&self) -> FrameSplitter {
        FrameSplitter::new(self.sasl_limit().unwrap_or(self.broker.config.request_bytes_max))
    }

    /// Processes one request until its response is in the writer's queue. `charge` is the memory that is already reserved
    /// for a large frame; a small frame has none yet. An error ends the reader, and says what becomes of the writer.
    async fn request(&mut self, mut frame: Bytes, charge: Option<Charge>) -> Result<(), Shutdown> {
        let received = self.received;
        // On a listener with SASL, the session answers the frames of a client that is not authenticated, or that
        // authenticates again. If that fails, `last` is the response after which the connection is closed.
        if let Some(session) = self.session.as_mut().filter(|session| !session.admits(&frame, received)) {
            drop(charge);
            return match Box::pin(session.answer(frame)).await {
                Ok(reply) => self.send(reply).await,
                Err(last) => self.send(last).await.and(Err(Shutdown::Drain)),
            };
        }

        let (head, header_bytes) = self.read_header(&frame)?;
        let api_key = head.api_key;
        if ordering::may_wait(api_key, self.conn) {
            let written = ordering::until_written(api_key, self.broker, self.conn, self.responses);
            self.unless_closed(Box::pin(written)).await?;
        }
        let cost = self.cost_of(&head, &frame[header_bytes..])?;

        let bytes = frame.len();
        let charge = match charge {
            None => self.budget.charge(bytes + cost).await,
            Some(mut charge) => {
                self.budget.grow_to_decode(&mut charge, cost).await;
                // The batches of a Produce request are needed until the write-ahead log has copied them, which may be before
                // or after the response. So the frame carries its own part of the charge.
                if head.api_key == ApiKey::Produce as i16 {
                    frame = self.budget.attach(&mut charge, frame);
                }
                charge
            }
        };
        frame.advance(header_bytes);
        let permit = self.permit_for(&head, &frame, charge).await?;
        // Slots limit how many handlers of all connections run at once. A handler counts only until it first waits.
        let mut slot = Some(self.budget.slot().await);

        let request = Request {
            broker: self.broker.clone(),
            conn: self.conn.clone(),
            head,
            body: frame,
            permit,
            received,
        };
        let mut handler = pin!(async {
            // A client with a quota has an account, which is charged for the request.
            match Account::of(&request) {
                None => api::dispatch(request).await,
                Some(account) => Box::pin(account.dispatch(request, bytes)).await,
            }
        });
        let reply = poll_fn(|context| {
            // The slot is released after the first poll, so no handler can keep it while it waits.
            let _slot = slot.take();
            handler.as_mut().poll(context)
        })
        .await;
        let reply = reply.map_err(|Close(why)| self.protocol_error(&why))?;
        match reply {
            Reply::Later(stored) if api_key == ApiKey::Produce as i16 => {
                self.push(Pending::Storing(stored)).await
            }
            reply => self.send(reply).await,
        }
    }

    /// The header of a request, and its length.
    #[inline]
    fn read_header(&mut self, frame: &[u8]) -> Result<(RequestHead, usize), Shutdown> {
        let facts = guard::check_header(frame).map_err(|e| self.protocol_error(&e.to_string()))?;
        let head = RequestHead {
            api_key: facts.api_key,
            version: facts.api_version,
            correlation_id: facts.correlation_id,
            client_id: facts.client_id.map(|id| self.client_id.of(&id)),
        };
        Ok((head, facts.header_bytes))
    }

    /// A body must pass the guard before it is decoded. The guard also says how much memory its handler will take.
    /// Requests that are not served are not decoded: `api::dispatch` closes the connection, or answers an ApiVersions.
    #[inline]
    fn cost_of(&self, head: &RequestHead, body: &[u8]) -> Result<usize, Shutdown> {
        if !api::is_served(head.api_key, head.version) {
            return Ok(REQUEST_OVERHEAD_BYTES);
        }
        let handled_bytes = api::check_body(head, body, self.broker.config.request_memory_bytes)
            .map_err(|e| self.protocol_error(&format!("{}: {e}", name_of(head))))?;
        Ok(REQUEST_OVERHEAD_BYTES + handled_bytes)
    }

    /// The memory that a request holds while it is handled: its `charge`, and room for its response if that may be large.
    async fn permit_for(
        &mut self,
        head: &RequestHead,
        body: &Bytes,
        charge: Charge,
    ) -> Result<RequestPermit, Shutdown> {
        let Some(bytes) = response_size::estimate(self.broker, head, body) else {
            return Ok(RequestPermit::new(charge));
        };

        // The response must not hold its memory behind one that waits, such as a Fetch's.
        self.unless_closed(self.responses.until_empty()).await?;

        let memory = &self.broker.response_memory;
        // Boxed, so that the future of every other request stays small.
        let room = self.unless_closed(Box::pin(memory.reserve(bytes))).await?;
        Ok(RequestPermit::new((charge, room)))
    }

    async fn send(&self, reply: Reply) -> Result<(), Shutdown> {
        match reply {
            Reply::None => Ok(()),
            Reply::Now(frame) => self.push(Pending::Ready(frame)).await,
            Reply::Later(response) => self.push(Pending::Later(response)).await,
        }
    }

    async fn push(&self, response: Pending) -> Result<(), Shutdown> {
        self.responses.push(response).await.map_err(|WriterGone| Shutdown::Abort)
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

/// The next size of the buffer for a frame, of which `arrived` bytes are there. The sizes are counted down from the
/// frame's, so that growing copies at most a third of it.
fn next_capacity(arrived: usize, frame_size: usize, first_bytes: usize) -> usize {
    let mut capacity = frame_size;
    while capacity > first_bytes.max(arrived * GROWTH_FACTOR) {
        capacity = capacity.div_ceil(GROWTH_FACTOR);
    }
    capacity
}

fn log_closed(broker: &Broker, conn: &ConnectionInfo, reason: &str) {
    broker.metrics.network.connections_broken.inc();
    tracing::info!(peer = %conn.peer, listener = &*conn.listener, "connection closed: {reason}");
}

fn name_of(head: &RequestHead) -> String {
    let name = ApiKey::try_from(head.api_key).map_or("Other", |_| crate::api::name(head.api_key));
    format!("{name} v{}", head.version)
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
