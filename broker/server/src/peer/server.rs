//! Serves the connections of other brokers.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::ids::{BrokerId, DiskUuid};
use chronik_service::listener::{self, Place};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};

use super::frame::{DecodeError, Frame, Message, Messages, encode, send};
use super::stream::{self, Writer};
use super::{Channel, Introduction, PeerRequest, PeerResponse, Peers, Purpose, handshake};
use crate::logging::LineLimit;

/// A connection with this many requests in progress is not read until one is answered.
const REQUESTS_MAX: usize = 64;

/// A request with the number that its answer will have.
#[derive(Debug, Serialize, Deserialize)]
pub struct Numbered<T> {
    pub id: u64,
    pub body: T,
}

/// The answer to a request, or the reason why there is none.
pub type Answer = Numbered<Result<PeerResponse, String>>;

impl Message for Numbered<PeerRequest> {}

impl Message for Answer {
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

/// The open connections, and their numbers in the order in which they were accepted. A broker that connects again has
/// abandoned its last connection, which may still look open here.
type Open = HashMap<(BrokerId, DiskUuid, Channel), (u64, AbortHandle)>;

static FAILURES: LineLimit = LineLimit::new();

impl Peers {
    /// Accepts at most `max` connections of other brokers until it is dropped, which also closes them.
    pub async fn serve(self: Arc<Self>, listener: TcpListener, max: usize) {
        let open = Arc::new(std::sync::Mutex::new(Open::new()));
        let mut number = 0;
        let serve = move |stream, from: SocketAddr, place| {
            let (peers, open) = (self.clone(), open.clone());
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

async fn connection(
    peers: Arc<Peers>,
    stream: TcpStream,
    from: SocketAddr,
    open: &std::sync::Mutex<Open>,
    number: u64,
    place: Place,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let Some((read, mut write)) = stream::accept(peers.tls.as_ref(), stream).await? else { return Ok(()) };
    let mut messages = Messages::new(read);
    let Some((caller, channel)) = handshake::accept(&peers, &mut messages, &mut write).await? else {
        return Ok(());
    };
    let purpose = channel.purpose;
    tracing::debug!(%from, "{caller} has connected for {purpose:?}");
    if let Some(port) = caller.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) {
        peers.record_handshake(&caller, SocketAddr::new(from.ip().to_canonical(), port));
    }
    let key = (caller.broker_id, caller.disk_uuid, channel);
    // Additional fetchers must not take the connection slots that the quorum needs.
    if channel.fetcher == 0 {
        place.keep();
    }
    messages.accept_large();
    let runtime = peers.runtime(purpose).clone();
    // The serving task is aborted when this task ends, and this task ends when it does.
    let mut serving = JoinSet::new();
    let start = || {
        (number, serving.spawn_on(serve_requests(peers, messages, write, from, caller, purpose), &runtime))
    };
    match super::lock(open).entry(key) {
        // After a pause of this process, abandoned connections may still be waiting to be accepted.
        Entry::Occupied(newer) if newer.get().0 > number => return Ok(()),
        Entry::Occupied(mut last) => {
            last.get().1.abort();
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

async fn serve_requests(
    peers: Arc<Peers>,
    messages: Messages,
    write: Writer,
    from: SocketAddr,
    caller: Introduction,
    purpose: Purpose,
) -> io::Result<()> {
    let (mut messages, mut write) = messages.moved(write)?;
    let (answers, mut ready) = mpsc::channel::<Frame>(REQUESTS_MAX);
    let sent = peers.metrics.sent(purpose.name());
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        while let Some(frame) = ready.recv().await {
            sent.count(frame.bytes);
            // The reader notices the end of the connection, too.
            if send(&mut write, frame).await.is_err() {
                return;
            }
        }
    });
    let caller: Arc<Introduction> = Arc::new(caller);
    let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
    let ended = |e: &io::Error| e.kind() != io::ErrorKind::InvalidData;
    let departed = || {
        if purpose == Purpose::Quorum {
            peers.departures.send_replace(());
        }
    };
    loop {
        let request = match messages.next::<Numbered<PeerRequest>>().await {
            Ok(Some(request)) => request,
            Ok(None) => {
                departed();
                return Ok(());
            }
            Err(e) if ended(&e) => {
                tracing::debug!(%from, "{caller}: {e}");
                departed();
                return Ok(());
            }
            Err(e) => return Err(e),
        };
        if peers.is_isolated() {
            continue;
        }
        #[cfg(test)]
        if peers.unreachable.load(std::sync::atomic::Ordering::SeqCst) {
            continue;
        }
        if !purpose.is_bulk() {
            super::lock(&peers.reached).insert(caller.broker_id, chronik_storage::clock::steady_ms());
        }
        if let Some((why, _)) = handshake::reason_to_refuse(&peers.me.load(), &caller) {
            // This broker had no cluster at the handshake, and has another one now.
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        if !purpose.is_bulk()
            && let Some((why, _)) = peers.services.reason_to_refuse(&caller)
        {
            // It was replaced while it was away, or this broker had no metadata at the handshake. The next handshake tells it.
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        let Ok(permit) = permits.clone().acquire_owned().await else { return Ok(()) };
        while tasks.try_join_next().is_some() {}
        let (peers, caller, answers) = (peers.clone(), caller.clone(), answers.clone());
        tasks.spawn(async move {
            let _permit = permit;
            #[cfg(test)]
            peers.delay_entries(&request.body).await;
            let body = peers.services.answer(caller.broker_id, request.body).await.map_err(|e| e.to_string());
            let frame = encode(&Answer { id: request.id, body }).or_else(|e| {
                let body = Err(format!("the answer cannot be sent: {e}"));
                encode(&Answer { id: request.id, body })
            });
            if let Ok(frame) = frame
                && !peers.is_isolated()
            {
                let _ = answers.send(frame).await;
            }
        });
    }
}
