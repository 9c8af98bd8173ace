//! [`MetadataStore`]: the interface of the quorum for the rest of the broker.
//!
//! Every broker follows the metadata log, and has the image of all committed records. One of the voters leads the quorum: it
//! is the active controller, and the only one that makes changes.

mod change;
pub(crate) mod exclusion;
mod leadership;
mod migration;
mod open;
mod raft_messages;
mod requests;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex as StdMutex, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use chronik_base_protocol::ids::{BrokerId, DiskUuid};
use chronik_base_threads::lock;
use chronik_cluster_peer::Peers;
use chronik_cluster_peer::message::raft::{NodeId, Vote, broker_id as broker_id_of};
use chronik_logic_controller::{ControllerError, ProducerIdBlock, Registration};
use chronik_logic_data::balance::Usage;
use chronik_logic_data::feature_level::{FLOOR_LEVEL, PREVIOUS_RELEASE};
use chronik_logic_data::metadata::tier::Restore;
use chronik_logic_data::metadata::{LocalConfig, MetadataImage};
pub(super) use exclusion::{is_former, is_gone};
use kafka_protocol::error::ResponseError;
use openraft::async_runtime::WatchReceiver;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::Raft;
use super::joining::JoinError;
use super::log::{LogError, LogStore};
use super::machine::{Publisher, Shared};
use super::resignation::Resignation;
use super::snapshot::{SnapshotDir, SnapshotError};
use super::snapshot_transfer::Incoming;
use super::wal::MetaWal;

/// The pause between attempts.
const RETRY: Duration = Duration::from_millis(50);
/// How long the active controller may take to say which voters are caught up.
const VOTERS_LIMIT: Duration = Duration::from_secs(3);

/// The options for opening a store.
#[derive(Clone, Debug)]
pub struct QuorumOptions {
    pub cluster_id: String,
    /// The disk id of the data directory, which is part of the voter's identity.
    pub disk_uuid: DiskUuid,
    /// The generation that the active controller has given this disk; 0 for the one that founds the cluster.
    pub generation: u32,
    /// The broker's id, and its static configuration.
    pub local: Arc<LocalConfig>,
    /// Where snapshots are kept.
    pub snapshot_dir: PathBuf,
    /// Whether the disk is new, so that its log may be empty. A disk of generation 0 then founds the cluster. Otherwise an
    /// empty log is an error, so that a disk that lost its log never founds a second cluster.
    pub bootstrap: bool,
    /// If this broker founds the cluster: how many brokers it is meant to have.
    pub expected_brokers: u16,
    /// If this broker founds the cluster: what it is restored from.
    pub restore: Option<Restore>,
    /// A snapshot is taken after this many log entries or records.
    pub snapshot_every: u64,
    /// The other brokers; `None` if this one has no peer listener.
    pub peers: Option<Arc<Peers>>,
    /// Peer addresses at which other brokers may be found.
    pub seeds: Vec<String>,
}

impl QuorumOptions {
    /// [`QuorumOptions::snapshot_every`] divided by this is the number of entries kept behind a snapshot, so that a follower
    /// that lags a little does not need the whole snapshot.
    const KEPT_DIVISOR: u64 = 50;
}

/// Why the store cannot be opened.
#[derive(Debug, Error)]
pub enum QuorumError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(
        "the metadata log is empty, but this disk already belongs to cluster {cluster_id}: the log was \
         lost. The broker does not start, so as not to create a second cluster; restore the metadata \
         directory"
    )]
    LostLog { cluster_id: String },
    #[error(
        "the snapshot of the metadata up to entry {index} is missing. Restore the metadata directory, or \
         set chronik.peer.listener if other brokers have the snapshot"
    )]
    LostSnapshot { index: u64 },
    #[error("the metadata on this disk belongs to cluster {found}, not to {expected}")]
    OtherCluster { found: String, expected: String },
    #[error(
        "broker {broker_id} is a voter with disk {voter}, but was started on disk {found}: a voter that \
         lost its disk may not vote under its old identity"
    )]
    OtherDisk { broker_id: BrokerId, voter: DiskUuid, found: DiskUuid },
    #[error("the metadata on this disk belongs to broker {voters}, not to broker {broker_id}")]
    NotAVoter { broker_id: BrokerId, voters: String },
    #[error(
        "the metadata quorum has the voters {voters}, which this broker can only reach with a peer \
         listener: set chronik.peer.listener"
    )]
    NoPeerListener { voters: String },
    #[error(
        "the cluster has feature level {level}, and broker {older} runs an older version, but this version can \
         run beside older ones only at level {FLOOR_LEVEL}. Start this broker with {PREVIOUS_RELEASE}, and run \
         `chronik cluster upgrade` of {PREVIOUS_RELEASE} when all brokers have that version. Or stop all brokers, \
         and start them with this version"
    )]
    BelowFloor { level: u16, older: BrokerId },
    #[error("the cluster does not accept this broker any more: {0}")]
    Excluded(String),
    #[error(transparent)]
    Seeds(#[from] JoinError),
    #[error("the active controller has refused this broker: {0}")]
    Refused(ControllerError),
    #[error("the metadata quorum failed: {0}")]
    Failed(String),
}

/// The replicated metadata: read without a lock, changed one batch at a time.
pub struct MetadataStore {
    shared: Arc<Shared>,
    pub(super) raft: Raft,
    me: NodeId,
    log: LogStore,
    pub(super) peers: Option<Arc<Peers>>,
    /// The runtime on which the quorum runs.
    control: Handle,
    /// Held while a change is decided, written and applied, so that each change sees the result of the one before. Contains
    /// the term of which this broker has applied all earlier entries, if it leads.
    deciding: Arc<Mutex<Option<u64>>>,
    snapshots: SnapshotDir,
    incoming_snapshot: StdMutex<Incoming>,
    wal: Arc<dyn MetaWal>,
    producer_ids: Mutex<ProducerIdBlock>,
    /// When the last successful [`MetadataStore::refresh`] began. Held during one.
    refreshed: Mutex<Option<Instant>>,
    snapshot_every: u64,
    tasks: StdMutex<JoinSet<()>>,
    resignation: Arc<Resignation>,
    /// The newest leader that has sent entries. While openraft waits for a disk that hangs, it does not learn of it.
    last_sender: StdMutex<Option<Vote>>,
    in_doubt: OnceLock<InDoubt>,
    has_caught_up: AtomicBool,
    usage: ArcSwap<Usage>,
}

type InDoubt = Box<dyn Fn(&Registration) -> Option<BrokerId> + Send + Sync>;

fn not_controller(why: impl Into<String>) -> ControllerError {
    ControllerError::new(ResponseError::NotController, why)
}

/// The error of a broker that is not the active controller. It names `leader`, if that is known.
fn redirect_to(leader: Option<NodeId>) -> ControllerError {
    match leader.map(broker_id_of) {
        Some(leader) => not_controller(format!("The active controller is broker {leader}")),
        None => not_controller("There is no active controller"),
    }
}

/// The error of a stopping broker. It is NOT_CONTROLLER, so that the caller asks the next controller.
fn stopping() -> ControllerError {
    not_controller("This broker is stopping")
}

fn storage_error(why: impl Into<String>) -> ControllerError {
    ControllerError::new(ResponseError::KafkaStorageError, why)
}

impl MetadataStore {
    /// The current metadata. Takes no lock.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.shared.image()
    }

    /// The current metadata with the brokers' last reports, which only the active controller has. Its decisions get this image.
    pub fn image_with_usage(&self) -> Arc<MetadataImage> {
        Arc::new(self.image().with_usage(self.usage.load_full()))
    }

    pub fn set_usage(&self, usage: Usage) {
        self.usage.store(Arc::new(usage));
    }

    /// Calls `publisher` for every change from now on. Returns the image to which the first of these changes applies.
    pub fn subscribe(&self, publisher: Publisher) -> Arc<MetadataImage> {
        let subscriber = Handle::current();
        self.shared.subscribe(Box::new(move |image, changes| {
            // Tasks that the publisher spawns must run on the subscriber's runtime, not on the quorum's.
            let _context = subscriber.enter();
            publisher(image, changes);
        }))
    }

    /// The runtime of the quorum, for other tasks that clients must not delay.
    pub fn control(&self) -> &Handle {
        &self.control
    }

    /// The other brokers; `None` if this one has no peer listener.
    pub fn peers(&self) -> Option<&Arc<Peers>> {
        self.peers.as_ref()
    }

    /// Index of the last metadata log entry applied here.
    pub fn applied_offset(&self) -> u64 {
        self.shared.offset()
    }

    /// Waits until the entry at `offset` is applied here.
    pub async fn reached(&self, offset: u64) {
        self.shared.reached(offset).await;
    }

    /// Resolves with the reason when the quorum has stopped, for example because a write of its log failed. The broker must
    /// stop then, too.
    pub async fn failed(&self) -> String {
        let mut metrics = self.raft.metrics();
        loop {
            if let Err(e) = &metrics.borrow_and_update().running_state {
                return e.to_string();
            }
            if metrics.changed().await.is_err() {
                return "the metadata quorum has stopped".to_string();
            }
        }
    }

    /// Resolves with the reason when the other brokers will never accept this one again. It must stop then.
    pub async fn excluded(&self) -> String {
        match &self.peers {
            Some(peers) => peers.excluded().await,
            None => std::future::pending().await,
        }
    }

    /// Leaves the quorum. Afterwards nothing can be changed, and nothing is written.
    pub async fn shutdown(&self) {
        lock(&self.tasks).abort_all();
        if let Err(e) = self.raft.shutdown().await {
            tracing::warn!("the metadata quorum did not shut down cleanly: {e}");
        }
        self.snapshots.close().await;
    }
}
