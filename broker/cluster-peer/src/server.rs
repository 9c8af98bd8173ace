//! Serves the connections of other brokers.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_logging::LineLimit;
use chronik_base_net::listener::{self, Place};
use chronik_base_protocol::ids::{BrokerId, DiskUuid};
use chronik_base_threads::BoxFuture;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use super::direct_json::DirectJson;
use super::frame::{DecodeError, Frame, Message, Messages, encode, send};
use super::message::Numbered;
use super::stream::{self, Writer};
use super::{Channel, Introduction, PeerRequest, PeerResponse, Peers, Purpose, handshake};

/// A connection with this many requests in progress is not read until one is answered.
const REQUESTS_MAX: usize = 64;

/// The answer to a request, or the reason why there is none.
pub type Answer = Numbered<Result<PeerResponse, String>>;

impl Message for Numbered<PeerRequest> {
    fn write_direct(&self, out: &mut Vec<u8>) -> Option<()> {
        self.write(out)
    }

    fn read_direct(input: &mut &[u8]) -> Option<Self> {
        Self::read(input)
    }
}

impl Message for Answer {
    fn write_direct(&self, out: &mut Vec<u8>) -> Option<()> {
        self.write(out)
    }

    fn read_direct(input: &mut &[u8]) -> Option<Self> {
        Self::read(input)
    }

    fn attached(&self) -> Vec<Bytes> {
        match &self.body {
            Ok(PeerResponse::Replicated(answers)) => answers.attached().cloned().collect(),
            _ => Vec::new(),
        }
    }

    fn attach(&mut self, bytes: Bytes) -> Result<(), DecodeError> {
        match &mut self.body {
            Ok(PeerResponse::Replicated(answers)) => answers.attach(bytes),
            _ if bytes.is_empty() => Ok(()),
            _ => Err(DecodeError::UnexpectedBytes(bytes.len())),
        }
    }
}

/// The open connections. A broker that connects again has abandoned its last connection, which may still look open here.
type Open = HashMap<(BrokerId, DiskUuid, Channel), Served>;

/// A connection whose requests are being served.
struct Served {
    /// Connections are numbered in the order in which they were accepted.
    number: u64,
    task: AbortHandle,
}

static FAILURES: LineLimit = LineLimit::new();

impl Peers {
    /// Accepts at most `max` connections of other brokers until it is dropped, which also closes them.
    pub fn serve(self: Arc<Self>, listener: TcpListener, max: usize) -> BoxFuture<'static, ()> {
        // Boxed, so that the connections are compiled in this crate, with its optimisation level.
        Box::pin(self.serve_all(listener, max))
    }

    async fn serve_all(self: Arc<Self>, listener: TcpListener, max: usize) {
        let open = Arc::new(std::sync::Mutex::new(Open::new()));
        let mut number = 0;
        let serve = move |stream, from: SocketAddr, place| {
            let peers = self.clone();
            let open = open.clone();
            number += 1;
            async move {
                if peers.is_isolated() {
                    return;
                }
                if let Err(e) = connection(peers, stream, from, &open, number, place).await {
                    let line = || format!("connection of another broker closed: {e} from={}", from.ip());
                    if let Some(line) = FAILURES.admit(line) {
                        tracing::warn!("{line}");
                    }
                }
            }
        };
        listener::accept("the peer listener", listener, max, serve).await;
    }
}

/// Makes the handshake, and then has the requests served, until the connection ends or a newer one replaces it.
/// `number` is its [`Served::number`], and `place` its slot within the listener's limit of connections.
async fn connection(
    peers: Arc<Peers>,
    stream: TcpStream,
    from: SocketAddr,
    open: &std::sync::Mutex<Open>,
    number: u64,
    place: Place,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // In both handshakes, `None` is not a failure: the other side may only have checked whether this broker runs.
    let Some((read, mut write)) = stream::accept(peers.tls.as_ref(), stream).await? else { return Ok(()) };
    let mut messages = Messages::new(read);
    let Some((caller, channel)) = handshake::accept(&peers, &mut messages, &mut write).await? else {
        return Ok(());
    };
    let purpose = channel.purpose;
    tracing::debug!(%from, "{caller} has connected for {purpose:?}");

    // The caller's peer listener is probably at the IP address that it connects from.
    if let Some(port) = caller.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) {
        peers.record_handshake(&caller, SocketAddr::new(from.ip().to_canonical(), port));
    }
    // A kept connection is never closed to make room for a new one. Only additional replica fetchers have an index above 0.
    // They are not kept, since they must not take the slots that the quorum needs.
    if channel.fetcher == 0 {
        place.keep();
    }
    messages.accept_large();

    let key = (caller.broker_id, caller.disk_uuid, channel);
    let runtime = peers.runtime(purpose).clone();
    // The serving task is aborted when this task ends, and this task ends when it does.
    let mut serving = JoinSet::new();
    let start = || {
        let requests = serve_requests(peers, messages, write, from, caller, purpose);
        Served { number, task: serving.spawn_on(requests, &runtime) }
    };
    match super::lock(open).entry(key) {
        // The caller has abandoned this connection for a later one, whose handshake has finished first. That happens after
        // a pause of this process, when both were waiting to be accepted.
        Entry::Occupied(newer) if newer.get().number > number => return Ok(()),
        Entry::Occupied(mut last) => {
            last.get().task.abort();
            last.insert(start());
        }
        Entry::Vacant(first) => _ = first.insert(start()),
    }

    match serving.join_next().await {
        Some(Ok(ended)) => ended,
        Some(Err(e)) if e.is_panic() => Err(io::Error::other(e)),
        // A newer connection has replaced it, or this broker is stopping.
        Some(Err(_)) | None => Ok(()),
    }
}

/// Serves the requests of a connection until it ends. Most run within this task, since a task for each would cost as much
/// as the answer.
///
/// # Errors
/// When the caller sends an invalid message or is no longer accepted, or the connection cannot be moved to this runtime.
/// A connection that is closed or breaks is not an error.
async fn serve_requests(
    peers: Arc<Peers>,
    messages: Messages,
    write: Writer,
    from: SocketAddr,
    caller: Introduction,
    purpose: Purpose,
) -> io::Result<()> {
    // The socket was accepted on the listener's runtime, and this task may run on another.
    let (mut messages, write) = messages.moved(write)?;
    // Requests are answered concurrently, and take turns to write.
    let write = &tokio::sync::Mutex::new(write);
    let sent = &peers.metrics.sent(purpose.name());
    let peers = &peers;
    let respond = |request: Numbered<PeerRequest>| async move {
        let frame = match purpose {
            // These requests may keep a worker busy for long, which in this task would hold up the connection's others.
            Purpose::Clients => answer_in_task(peers.clone(), caller.broker_id, request).await?,
            _ => answer(peers, caller.broker_id, request).await?,
        };
        // Only tests isolate a broker, or make it lose requests (below), to imitate a broken network.
        if peers.is_isolated() {
            return Ok(());
        }
        sent.count(frame.bytes);
        send(&mut *write.lock().await, frame).await
    };

    let mut running = FuturesUnordered::new();
    let why: io::Error = loop {
        tokio::select! {
            biased;
            Some(responded) = running.next() => if let Err(e) = responded {
                break e;
            },
            request = messages.next(), if running.len() < REQUESTS_MAX => match request {
                Ok(Some(_)) if peers.loses_requests() => {}
                Ok(Some(request)) => {
                    admit(peers, &caller, purpose)?;
                    running.push(respond(request));
                }
                Ok(None) => break io::ErrorKind::UnexpectedEof.into(),
                Err(e) if e.kind() == io::ErrorKind::InvalidData => return Err(e),
                Err(e) => break e,
            },
        }
    };

    tracing::debug!(%from, "{caller} has disconnected: {why}");
    if purpose == Purpose::Quorum {
        // The caller may be the active controller, and may have exited. This makes the quorum check that at once.
        peers.departures.send_replace(());
    }
    Ok(())
}

/// Notes that a request has arrived, and checks whether its sender is still accepted.
fn admit(peers: &Peers, caller: &Introduction, purpose: Purpose) -> io::Result<()> {
    // This broker may have had no cluster at the handshake.
    let mut refusal = handshake::reason_to_refuse(&peers.me.load(), caller);
    if !purpose.is_bulk() {
        super::lock(&peers.reached).insert(caller.broker_id, chronik_base_clock::steady_ms());
        // The sender was replaced while it was away, or this broker had no metadata at the handshake. The next
        // handshake tells it.
        refusal = refusal.or_else(|| peers.services.reason_to_refuse(caller));
    }

    match refusal {
        Some((why, _)) => Err(io::Error::new(io::ErrorKind::PermissionDenied, why)),
        None => Ok(()),
    }
}

/// For requests that may keep a worker busy for long, such as reports. The task ends if this is cancelled.
async fn answer_in_task(
    peers: Arc<Peers>,
    caller: BrokerId,
    request: Numbered<PeerRequest>,
) -> io::Result<Frame> {
    let mut task = JoinSet::new();
    task.spawn(async move { answer(&peers, caller, request).await });
    task.join_next().await.expect("the set has a task")?
}

async fn answer(
    peers: &Peers,
    caller: BrokerId,
    Numbered { id, body }: Numbered<PeerRequest>,
) -> io::Result<Frame> {
    #[cfg(any(test, feature = "testing"))]
    peers.delay_entries(&body).await;
    let body = peers.services.answer(caller, body).await.map_err(|e| e.to_string());
    encode(&Answer { id, body })
        .or_else(|e| encode(&Answer { id, body: Err(format!("the answer cannot be sent: {e}")) }))
}
