//! Requests between brokers, on a listener of their own (`chronik.peer.listener`).
//!
//! A connection begins with a [handshake](handshake), in which both sides say who they are, and check it. Then one side
//! sends requests, as many at once as it likes, and the other answers each as soon as it can. There is one connection for
//! each [`Channel`] and pair of brokers, so that nothing large delays the heartbeats of the quorum. Connections for records and
//! for clients' requests are served by the workers, all others by [the control thread](chronik_base_threads::control).
//!
//! To add a request: a variant of [`PeerRequest`] (and of [`PeerResponse`], unless the answer is
//! [`PeerResponse::Done`]), and its arm in the [`Service`] that answers it. Others then call it with [`Peers::call`], once
//! the cluster has a feature level at which all brokers know it.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod client;
mod dial;
mod direct_json;
mod frame;
mod handshake;
pub mod message;
pub mod metrics;
mod server;
mod services;
#[cfg(any(test, feature = "testing"))]
pub mod slow_link;
mod stream;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use chronik_base_protocol::ids::{BrokerId, IdHasher, Uuid};
use chronik_base_threads::lock;
use chronik_logic_controller::DiskClaim;
use client::PeerClient;
use dial::Dialer;
pub use handshake::{Caller, Channel, Introduction, Purpose, Reason};
pub use message::{PeerRequest, PeerResponse};
pub use services::{Part, Service, ServiceError, Services};
pub use stream::{PeerTls, TlsMode};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::metrics::PeerMetrics;

#[cfg(test)]
mod tests;

/// The name under which a broker registers the address of its peer listener. It is never given to clients.
pub const PEER_LISTENER: &str = "PEER";

/// How long a request may take, unless the caller has another limit.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// A port that refuses connections does so at once.
const REFUSAL_LIMIT: Duration = Duration::from_millis(200);

/// Why a request to another broker got no answer.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PeerError {
    #[error("the address of broker {0} is not known")]
    NoAddress(BrokerId),
    #[error("{address} cannot be reached: {why}")]
    Unreachable { address: String, why: String },
    #[error("{address} is this broker itself")]
    Itself { address: String },
    /// One of the sides does not accept the other. Trying again does not help until something is changed.
    #[error("{address}: {why}")]
    Refused { address: String, why: String, reason: Reason },
    #[error("{address} did not answer within {} ms", .limit.as_millis())]
    TimedOut { address: String, limit: Duration },
    /// The connection ended before the answer. The request may have had its effect.
    #[error("{address} closed the connection: {why}")]
    Closed { address: String, why: String },
    /// The broker has answered that it cannot serve the request.
    #[error("{address}: {why}")]
    Failed { address: String, why: String },
    #[error("the response does not match the type of the request")]
    UnexpectedAnswer,
}

/// Where a broker may be reached. An address that is wrong does no harm, since the handshake tells who answers.
#[derive(Debug, Default)]
struct Addresses {
    /// The address that the broker gave in its last handshake; tried first.
    met: Option<String>,
    /// The address in the metadata.
    registered: Option<String>,
    /// The IP address of its last connection, if `met` is a name. For a while after a broker has moved, as a pod does with each
    /// restart, its name leads nowhere or to somebody else.
    seen: Option<SocketAddr>,
    /// [`Introduction::process`] at its last connection.
    process: watch::Sender<Uuid>,
    /// Whether its last connection has named no [`Introduction::feature_level`].
    is_older: bool,
    /// How far its clock was ahead of [`chronik_base_clock::steady_ms`] when this broker last connected to it.
    clock_offset_ms: Option<i64>,
}

/// One way to a broker.
struct Route {
    /// What the broker advertises.
    address: String,
    /// The address to connect to: the advertised one, or the IP address of the last connection.
    target: String,
}

/// The other brokers, as this one reaches them and is reached by them.
pub struct Peers {
    me: ArcSwap<Introduction>,
    workers: Handle,
    control: Handle,
    dialer: Dialer,
    addresses: Mutex<BTreeMap<BrokerId, Addresses>>,
    clients: Mutex<HashMap<(BrokerId, Channel), Arc<PeerClient>, IdHasher>>,
    /// Brokers to which the last attempt to connect has failed, and why.
    lost: Mutex<BTreeMap<BrokerId, PeerError>>,
    /// When the last request of each broker has arrived on the control thread, by [`chronik_base_clock::steady_ms`].
    reached: Mutex<HashMap<BrokerId, i64>>,
    /// Changes when a broker has closed its connection for the quorum.
    departures: watch::Sender<()>,
    /// Why the other brokers will never accept this one again.
    excluded: watch::Sender<Option<String>>,
    /// The claim of this broker that another one has found to be that of an old disk, and the reason that it gave.
    restored: watch::Sender<Option<(DiskClaim, String)>>,
    /// The members of clusters that have called this broker while it had no cluster, by their addresses.
    callers: Mutex<BTreeMap<String, Caller>>,
    services: Services,
    metrics: PeerMetrics,
    tls: Option<PeerTls>,
    /// Nobody is reached, and nobody is answered, like behind a broken switch.
    #[cfg(any(test, feature = "testing"))]
    pub isolated: std::sync::atomic::AtomicBool,
    /// Requests of others get lost, but this broker's own are answered, like behind a firewall.
    #[cfg(any(test, feature = "testing"))]
    pub unreachable: std::sync::atomic::AtomicBool,
    /// How long this broker takes for each message with entries of the metadata log.
    #[cfg(any(test, feature = "testing"))]
    pub entries_delay_ms: std::sync::atomic::AtomicU64,
    /// How much later the answers to this broker's requests arrive, like over a slow link.
    #[cfg(any(test, feature = "testing"))]
    pub answers_delay_ms: std::sync::atomic::AtomicU64,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peers of {}", self.me())
    }
}

impl Peers {
    /// To be called by a worker. `control` is [the control thread](chronik_base_threads::control).
    pub fn new(me: Introduction, control: Handle, metrics: PeerMetrics, tls: Option<PeerTls>) -> Arc<Peers> {
        // Creates all counters now, so that the first messages are part of every rate.
        for purpose in Purpose::ALL {
            drop(metrics.sent(purpose.name()));
        }

        Arc::new(Peers {
            me: ArcSwap::from_pointee(me),
            workers: Handle::current(),
            dialer: Dialer::new(control.clone()),
            control,
            addresses: Mutex::default(),
            clients: Mutex::default(),
            lost: Mutex::default(),
            reached: Mutex::default(),
            departures: watch::Sender::default(),
            excluded: watch::Sender::default(),
            restored: watch::Sender::default(),
            callers: Mutex::default(),
            services: Services::default(),
            metrics,
            tls,
            #[cfg(any(test, feature = "testing"))]
            isolated: Default::default(),
            #[cfg(any(test, feature = "testing"))]
            unreachable: Default::default(),
            #[cfg(any(test, feature = "testing"))]
            entries_delay_ms: Default::default(),
            #[cfg(any(test, feature = "testing"))]
            answers_delay_ms: Default::default(),
        })
    }

    /// This broker's introduction in handshakes.
    pub fn me(&self) -> Arc<Introduction> {
        self.me.load_full()
    }

    /// Changes this broker's introduction. Open connections are not affected.
    pub fn introduce(&self, change: impl Fn(&mut Introduction)) {
        self.me.rcu(|me| {
            let mut me = Introduction::clone(me);
            change(&mut me);
            me
        });
    }

    /// The parts of this broker that answer requests of other brokers.
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// See [`chronik_base_threads::control`].
    pub fn control(&self) -> &Handle {
        &self.control
    }

    /// Where connections for this purpose are served.
    fn runtime(&self, purpose: Purpose) -> &Handle {
        if purpose.is_bulk() { &self.workers } else { &self.control }
    }

    /// Remembers the address of a broker from the metadata.
    pub fn learn(&self, id: BrokerId, address: &str) {
        lock(&self.addresses).entry(id).or_default().registered = Some(address.to_string());
    }

    /// Remembers the address of a broker that has introduced itself. One that does not belong to the cluster yet may have to
    /// take another id.
    fn record_handshake(&self, other: &Introduction, seen: SocketAddr) {
        if other.cluster_id.is_none() {
            return;
        }
        let mut addresses = lock(&self.addresses);
        let known = addresses.entry(other.broker_id).or_default();
        known.met = Some(other.address.clone());
        known.is_older = other.feature_level.is_none();
        known.seen = other.address.parse::<SocketAddr>().is_err().then_some(seen);
        known.process.send_if_modified(|process| std::mem::replace(process, other.process) != other.process);
    }

    /// The members of clusters that have called this broker while it had no cluster.
    pub fn callers(&self) -> Vec<Caller> {
        lock(&self.callers).values().cloned().collect()
    }

    /// A broker that ran an older version when this one last met it.
    pub fn older_broker(&self) -> Option<BrokerId> {
        lock(&self.addresses).iter().find(|(_, known)| known.is_older).map(|(id, _)| *id)
    }

    /// The time on the clock of another broker, as of the last connection to it. Steps of this broker's clock do not affect it.
    pub fn clock_of(&self, id: BrokerId) -> Option<i64> {
        let offset_ms = lock(&self.addresses).get(&id)?.clock_offset_ms?;
        Some(offset_ms.saturating_add(chronik_base_clock::steady_ms()))
    }

    fn record_clock(&self, id: BrokerId, clock_ms: i64) {
        let offset_ms = clock_ms.saturating_sub(chronik_base_clock::steady_ms());
        lock(&self.addresses).entry(id).or_default().clock_offset_ms = Some(offset_ms);
    }

    /// Changes when another process of this broker is met.
    fn process_of(&self, id: BrokerId) -> watch::Receiver<Uuid> {
        lock(&self.addresses).entry(id).or_default().process.subscribe()
    }

    /// Records that no connection to a broker could be opened. Logs the first failure, and each new reason for a refusal.
    fn record_unreachable(&self, id: BrokerId, why: &PeerError) {
        let before = lock(&self.lost).insert(id, why.clone());
        let is_reason = matches!(why, PeerError::Refused { .. });
        if before.is_none_or(|before| is_reason && before != *why) {
            tracing::warn!("no connection to broker {id}: {why}");
        }
    }

    fn record_reachable(&self, id: BrokerId) {
        if lock(&self.lost).remove(&id).is_some() {
            tracing::info!("broker {id} is reachable again");
        }
    }

    /// When a broker has last reached this one, by [`chronik_base_clock::steady_ms`].
    pub fn reached_ms(&self, id: BrokerId) -> Option<i64> {
        lock(&self.reached).get(&id).copied()
    }

    /// Why other brokers cannot be reached, for a message; empty if all can.
    pub fn connection_errors(&self) -> String {
        let lost = lock(&self.lost);
        let lost = lost.iter().map(|(id, why)| format!("; broker {id}: {why}"));
        lost.collect()
    }

    /// Changes whenever a broker has closed its connection for the quorum: it may have ended.
    pub fn departures(&self) -> watch::Receiver<()> {
        self.departures.subscribe()
    }

    /// Whether a broker's process has ended: each of its addresses refuses connections. Any other failure says nothing about
    /// the broker.
    pub async fn refuses_connections(&self, id: BrokerId) -> bool {
        let routes = self.routes_to(id);
        for Route { target, .. } in &routes {
            let connected = self.dialer.connect(target, REFUSAL_LIMIT).await;
            let refused = connected.is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused);
            if !refused {
                return false;
            }
        }
        !routes.is_empty()
    }

    /// Resolves with the reason when another broker has said that this one can never be a part of the cluster again, or
    /// not as the member of the quorum that it claims to be: see [`Peers::is_restored`].
    pub async fn excluded(&self) -> String {
        let mut excluded = self.excluded.subscribe();
        let mut restored = self.restored.subscribe();
        // The senders exist as long as `self`.
        let why = tokio::select! {
            why = excluded.wait_for(Option::is_some) => why.ok().and_then(|why| why.clone()),
            refusal = restored.wait_for(|refusal| self.is_own_claim(refusal.as_ref())) => {
                refusal.ok().and_then(|refusal| refusal.as_ref().map(|(_, why)| why.clone()))
            }
        };
        why.unwrap_or_default()
    }

    /// Whether another broker has said that this one runs on an old copy of its disk.
    pub fn is_restored(&self) -> bool {
        self.is_own_claim(self.restored.borrow().as_ref())
    }

    fn is_own_claim(&self, refused: Option<&(DiskClaim, String)>) -> bool {
        refused.is_some_and(|(claim, _)| Some(*claim) == self.me().disk)
    }

    /// Connects to all known brokers, and to whoever is at the addresses `seeds`, so that they learn where this one is.
    pub async fn announce(self: &Arc<Self>, seeds: &[String]) {
        let known = lock(&self.addresses).keys().copied().collect();
        self.clone().greet(known, seeds).await;
    }

    /// Like [`Peers::announce`], for these brokers only.
    pub async fn greet(self: Arc<Self>, brokers: Vec<BrokerId>, seeds: &[String]) {
        let mut greetings = JoinSet::new();
        for id in brokers.into_iter().filter(|id| *id != self.me().broker_id) {
            let peers = self.clone();
            greetings.spawn(async move { drop(peers.call(id, PeerRequest::Ping).await) });
        }
        for seed in seeds {
            let peers = self.clone();
            let seed = seed.clone();
            greetings.spawn(async move { drop(peers.ask(&seed, PeerRequest::Ping).await) });
        }
        while greetings.join_next().await.is_some() {}
    }

    /// The addresses at which any other broker may be, including `seeds`.
    pub fn addresses_with(&self, seeds: &[String]) -> BTreeSet<String> {
        let me = self.me();
        let others: Vec<BrokerId> =
            lock(&self.addresses).keys().copied().filter(|id| *id != me.broker_id).collect();
        let known = others.into_iter().flat_map(|id| self.addresses_of(id));
        known.chain(seeds.iter().cloned()).filter(|address| *address != me.address).collect()
    }

    /// The addresses at which a broker may be, the likeliest first.
    fn addresses_of(&self, id: BrokerId) -> Vec<String> {
        let addresses = lock(&self.addresses);
        let Some(Addresses { met, registered, .. }) = addresses.get(&id) else { return Vec::new() };
        let registered = registered.as_ref().filter(|address| met.as_ref() != Some(address));
        met.iter().chain(registered).cloned().collect()
    }

    /// The broker's addresses, and then the IP address of its last connection, which may be a proxy or on another
    /// network than the intended one.
    fn routes_to(&self, id: BrokerId) -> Vec<Route> {
        let seen = lock(&self.addresses).get(&id).and_then(|known| known.met.clone().zip(known.seen));
        let seen = seen.map(|(address, seen)| Route { address, target: seen.to_string() });
        let direct = |address: String| Route { target: address.clone(), address };
        self.addresses_of(id).into_iter().map(direct).chain(seen).collect()
    }

    /// Sends a request, and waits for its answer. Connects first if necessary.
    ///
    /// # Errors
    /// When there is no answer within ten seconds, or the broker cannot serve the request. After [`PeerError::TimedOut`] and
    /// [`PeerError::Closed`] the request may have had its effect.
    pub async fn call(
        self: &Arc<Self>,
        to: BrokerId,
        request: PeerRequest,
    ) -> Result<PeerResponse, PeerError> {
        self.call_within(CALL_LIMIT, to, request).await
    }

    /// Like [`Peers::call`], with another limit.
    pub async fn call_within(
        self: &Arc<Self>,
        limit: Duration,
        to: BrokerId,
        request: PeerRequest,
    ) -> Result<PeerResponse, PeerError> {
        let addresses = self.addresses_of(to);
        let first = addresses.first().ok_or(PeerError::NoAddress(to))?;
        if to == self.me.load().broker_id {
            // For a moment, the quorum still has the disk that this broker's has replaced.
            return Err(PeerError::Itself { address: first.clone() });
        }
        if self.is_isolated() {
            return Err(PeerError::Unreachable { address: first.clone(), why: "isolated".to_string() });
        }

        let channel = request.channel();
        let new_client = || Arc::new(PeerClient::new(to, channel));
        let client = lock(&self.clients).entry((to, channel)).or_insert_with(new_client).clone();
        let answer = client.call(self, &addresses, request, limit).await;
        #[cfg(any(test, feature = "testing"))]
        self.delay_answer(first, limit).await?;
        answer
    }

    /// Sends a request to whoever is reached at an address, on a connection for this request only. Returns who it was, too.
    pub async fn ask(
        self: &Arc<Self>,
        address: &str,
        request: PeerRequest,
    ) -> Result<(Introduction, PeerResponse), PeerError> {
        client::ask(self, address, request, CALL_LIMIT).await
    }

    #[cfg(any(test, feature = "testing"))]
    async fn delay_entries(&self, request: &PeerRequest) {
        if let PeerRequest::Quorum { request, .. } = request
            && let message::quorum::QuorumRequest::Append(rpc) = &**request
            && !rpc.entries.is_empty()
        {
            let delay = self.entries_delay_ms.load(std::sync::atomic::Ordering::SeqCst);
            // Even a sleep of no time waits for the timer's next tick, and ordinary builds may have this feature.
            if delay > 0 {
                tokio::time::sleep(Duration::from_millis(delay)).await;
            }
        }
    }

    #[cfg(any(test, feature = "testing"))]
    async fn delay_answer(&self, address: &str, limit: Duration) -> Result<(), PeerError> {
        let delay = Duration::from_millis(self.answers_delay_ms.load(std::sync::atomic::Ordering::SeqCst));
        if !delay.is_zero() {
            tokio::time::sleep(delay.min(limit)).await;
        }
        if delay > limit { Err(PeerError::TimedOut { address: address.to_string(), limit }) } else { Ok(()) }
    }

    fn loses_requests(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        if self.unreachable.load(std::sync::atomic::Ordering::SeqCst) {
            return true;
        }
        self.is_isolated()
    }

    #[cfg(any(test, feature = "testing"))]
    fn is_isolated(&self) -> bool {
        self.isolated.load(std::sync::atomic::Ordering::SeqCst)
    }

    #[cfg(not(any(test, feature = "testing")))]
    fn is_isolated(&self) -> bool {
        false
    }
}
