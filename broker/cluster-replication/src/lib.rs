//! Replication of partitions between brokers. Core decides (`logic-data/replication`), [`chronik_store_disk::partition::replica`] keeps a
//! partition's role next to its log, and this carries what they say to each other.
//!
//! ```text
//! follower: fetchers for each leader        leader: two requests of each fetcher at a time
//!
//!   what to send, and what was flushed ───────> counts it, moves the high watermark,
//!                                               answers acks=all
//!                                               waits until records go to its own disk
//!   append <─────────────────────────────────── records of all partitions that have some
//! ```
//!
//! So leader and followers flush at the same time. Only partitions in which something happens are mentioned: the leader
//! remembers which ones a follower wants, and sends each record once. Both sides forget everything when a
//! [session](chronik_cluster_peer::message::replication::ReplicateRequest::session) ends.
//!
//! Replicas that are behind [catch up](catching_up) apart from that.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod catching_up;
mod comparison;
mod continuation;
mod error;
mod follower;
mod isr;
mod leader;
mod repair;
mod round_trip;
mod service;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId};
use chronik_base_threads::lock;
use chronik_cluster_peer::{Part, Peers};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_data::replication::{Throttles, Window};
use chronik_store_disk::logs::LogManager;
use error::ReplicationError;
use round_trip::RoundTrips;
use session::Session;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// The longest time for which a leader lets a follower wait for records.
const POLL_MAX_MS: i64 = 2_500;
/// Two responses in flight, the unflushed records, and a response for replicas that catch up.
const WINDOWS_PER_FETCHER: usize = 4;

/// The part of a broker in the replication of its cluster's partitions.
pub struct Replication {
    logs: Arc<LogManager>,
    metadata: Arc<MetadataStore>,
    peers: Arc<Peers>,
    /// `replica.lag.time.max.ms`
    lag_max_ms: i64,
    /// How long a leader lets a follower wait for records. It only serves to notice a silent follower: new
    /// records are sent at once.
    poll: Duration,
    /// `num.replica.fetchers`
    fetchers: u8,
    /// The memory for the records that are on their way from all leaders, or not flushed yet.
    memory_bytes: usize,
    /// The sessions of followers, by broker and the index of the fetcher.
    sessions: Mutex<BTreeMap<(BrokerId, u8), Arc<Session>>>,
    /// Notified when registrations change, since the replicas of an unfenced broker may join the ISR.
    brokers_changed: Notify,
    throttles: Mutex<Throttles>,
    round_trips: RoundTrips,
    tasks: Mutex<Tasks>,
}

#[derive(Default)]
struct Tasks {
    running: JoinSet<()>,
    /// The brokers that are followed, if they lead anything.
    leaders: BTreeSet<BrokerId>,
    has_stopped: bool,
}

/// Saves what unclean elections have left behind, one partition at a time. Runs until it is aborted.
async fn set_aside(logs: Arc<LogManager>) {
    loop {
        logs.queues.set_aside.any().await;
        for partition in logs.queues.set_aside.take().into_iter().filter_map(|id| logs.get(id)) {
            chronik_store_disk::partition::replica::set_aside_pending(&partition).await;
        }
    }
}

impl Replication {
    /// Begins to follow other brokers, and to be followed. A broker without a peer listener does neither.
    pub fn start(
        logs: Arc<LogManager>,
        metadata: Arc<MetadataStore>,
        lag_max_ms: i64,
        fetchers: u8,
        memory_bytes: usize,
    ) -> Option<Arc<Self>> {
        let poll = Duration::from_millis((lag_max_ms / 4).clamp(1, POLL_MAX_MS).unsigned_abs());
        Replication::start_polling(logs, metadata, lag_max_ms, fetchers, memory_bytes, poll)
    }

    /// Like [`Replication::start`], with a given [`Replication::poll`] instead of one that is derived from `lag_max_ms`.
    fn start_polling(
        logs: Arc<LogManager>,
        metadata: Arc<MetadataStore>,
        lag_max_ms: i64,
        fetchers: u8,
        memory_bytes: usize,
        poll: Duration,
    ) -> Option<Arc<Self>> {
        let peers = metadata.peers()?.clone();
        let replication = Arc::new(Replication {
            logs,
            metadata: metadata.clone(),
            peers: peers.clone(),
            lag_max_ms,
            poll,
            fetchers,
            memory_bytes,
            sessions: Mutex::default(),
            brokers_changed: Notify::new(),
            throttles: Mutex::default(),
            round_trips: RoundTrips::default(),
            tasks: Mutex::default(),
        });
        peers.services().register(Part::Replication, &replication);
        // Lets partitions replace damaged batches with those of other replicas.
        repair::connect(&replication);

        replication.spawn_tasks();

        // Any broker may become a leader, so each is followed as soon as it has registered.
        let weak = Arc::downgrade(&replication);
        let image = metadata.subscribe(Box::new(move |_, changes| {
            if let Some(replication) = weak.upgrade()
                && !changes.brokers_changed.is_empty()
            {
                replication.follow(&changes.brokers_changed);
                replication.brokers_changed.notify_one();
            }
        }));
        // The subscription reports only later changes. `image` has the brokers that have registered before.
        replication.follow(image.brokers().keys());
        Some(replication)
    }

    /// Starts the tasks that do not depend on the other brokers.
    fn spawn_tasks(self: &Arc<Self>) {
        let mut tasks = lock(&self.tasks);
        // On the control thread, so that clients cannot delay a change of the in-sync replicas.
        tasks.running.spawn_on(isr::run(self.clone()), self.metadata.control());
        tasks.running.spawn(comparison::run(self.clone()));
        tasks.running.spawn(set_aside(self.logs.clone()));
    }

    /// Starts the tasks for each broker that has none yet.
    fn follow<'a>(self: &Arc<Self>, brokers: impl IntoIterator<Item = &'a BrokerId>) {
        let mut tasks = lock(&self.tasks);
        for id in brokers {
            if *id != self.logs.queues.me && !tasks.has_stopped && tasks.leaders.insert(*id) {
                for index in 0..self.fetchers {
                    tasks.running.spawn(follower::follow(self.clone(), *id, index));
                }
                tasks.running.spawn(catching_up::catch_up(self.clone(), *id));
            }
        }
    }

    /// The largest window with which all fetchers together stay within their memory.
    fn window_bytes_max(&self) -> usize {
        (self.memory_bytes / (self.all_fetchers() * WINDOWS_PER_FETCHER)).max(Window::BYTES_MIN)
    }

    /// The number of fetchers if this broker follows all others.
    fn all_fetchers(&self) -> usize {
        let leaders = self.metadata.image().brokers().len().saturating_sub(1).max(1);
        leaders * usize::from(self.fetchers)
    }

    /// A fetcher's part of the records that keep this broker's disk busy during its flushes.
    fn flush_window(&self) -> usize {
        let due_bytes = self.logs.disk.flow.profiles.due_bytes_max().unwrap_or(0);
        due_bytes as usize / self.all_fetchers()
    }

    /// The size of a window for a request.
    fn asked_bytes(&self, window: Window) -> Option<usize> {
        window.asked().map(|bytes| bytes.min(self.window_bytes_max()))
    }

    /// This incarnation of the broker, which leaders must know.
    fn own_epoch(&self) -> Result<BrokerEpoch, ReplicationError> {
        let image = self.metadata.image();
        let broker = image.broker(self.logs.queues.me);
        broker.map(|broker| broker.broker_epoch).ok_or(ReplicationError::NotRegistered)
    }

    /// Appends nothing more, and answers nobody.
    pub fn stop(&self) {
        let mut tasks = lock(&self.tasks);
        tasks.has_stopped = true;
        tasks.running.abort_all();
    }
}

#[cfg(test)]
mod tests;
