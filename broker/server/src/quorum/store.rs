//! [`MetadataStore`]: the interface of the quorum for the rest of the broker.
//!
//! Every broker follows the metadata log, and has the image of all committed records. One of the voters leads the quorum: it
//! is the active controller, and the only one that makes changes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex as StdMutex, OnceLock, PoisonError};
use std::time::Duration;

use chronik_controller::{
    BrokerAnswer, BrokerRequest, ControllerError, Join, ProducerIdBlock, Quorum, decide,
};
use chronik_core::feature_level::{FEATURE_LEVEL, SEVERAL_BROKERS_LEVEL};
use chronik_core::log::LINKED_PRODUCER_IDS;
use chronik_core::metadata::tier::Restore;
use chronik_core::metadata::{LocalConfig, MetadataDelta, MetadataImage, MetadataRecord, batches};
use chronik_core::plant;
use chronik_protocol::ids::{BrokerId, DiskUuid, ProducerId, TopicId, Uuid};
use kafka_protocol::error::ResponseError;
use openraft::error::{CheckIsLeaderError, ClientWriteError, Fatal, RaftError};
use openraft::raft::InstallSnapshotRequest;
use openraft::{Config, LogIdOptionExt, RaftMetrics, ServerState, SnapshotPolicy};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::joining::{JoinError, check_seeds};
use super::log::{LogError, LogStore};
use super::machine::{Machine, Publisher, Shared};
use super::network::{Network, follow_newer_leaders};
use super::resignation::Resignation;
use super::snapshot::{SnapshotDir, SnapshotError};
use super::state::QuorumState;
use super::waiting::Waiting;
use super::wal::{MemoryWal, MetaWal, Replayed};
use super::{election, members, missing_snapshot};
use crate::peer::message::quorum::{QuorumRequest, QuorumResponse};
use crate::peer::message::raft::{
    Applied, LogId, Membership, NodeId, Raft, Vote, Voter, broker_id as broker_id_of, generation, node_id,
};
use crate::peer::{Introduction, PEER_LISTENER, Part, PeerRequest, PeerResponse, Peers, ServiceError};

/// If the only voter does not become leader within this time, the start fails.
const LEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a broker asks for the active controller's answer.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);
/// How long the answer to a write may take after the next leader was elected.
const ANSWER_DELAY: Duration = Duration::from_secs(2);
/// The pause between attempts.
const RETRY: Duration = Duration::from_millis(50);
/// A follower that starts tells the others where it is as often as this, until it has caught up.
const ANNOUNCE: Duration = Duration::from_millis(500);
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(5);
/// A voter counts as caught up if it gets the committed entries within this time.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(500);
/// How long the active controller may take to say which voters are caught up.
const VOTERS_LIMIT: Duration = Duration::from_secs(3);
/// A part of a snapshot must be answered within this time, and the last part when the snapshot is installed.
const SNAPSHOT_LIMIT_MS: u64 = 30_000;
const SNAPSHOT_PART_BYTES: u64 = 1 << 20;

/// The maximum number of bytes that openraft adds to a batch in a log entry.
const ENTRY_OVERHEAD: u64 = 512;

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
    /// The default for [`QuorumOptions::snapshot_every`].
    pub const SNAPSHOT_EVERY: u64 = 10_000;
    /// This part of [`QuorumOptions::snapshot_every`] is kept behind a snapshot, so that a follower that lags a little does
    /// not need the whole snapshot.
    const KEPT_PART: u64 = 50;
}

/// Why the store cannot be opened.
#[derive(Debug, Error)]
pub enum QuorumError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(
        "the metadata log is empty, but this disk already belongs to cluster {cluster_id}: the log was lost. The broker does not start, so as not to create a second cluster; restore the metadata directory"
    )]
    LostLog { cluster_id: String },
    #[error(
        "the snapshot of the metadata up to entry {index} is missing. Restore the metadata directory, or set chronik.peer.listener if other brokers have the snapshot"
    )]
    LostSnapshot { index: u64 },
    #[error("the metadata on this disk belongs to cluster {found}, not to {expected}")]
    OtherCluster { found: String, expected: String },
    #[error(
        "broker {broker_id} is a voter with disk {voter}, but was started on disk {found}: a voter that lost its disk may not vote under its old identity"
    )]
    OtherDisk { broker_id: BrokerId, voter: DiskUuid, found: DiskUuid },
    #[error("the metadata on this disk belongs to broker {voters}, not to broker {broker_id}")]
    NotAVoter { broker_id: BrokerId, voters: String },
    #[error(
        "the metadata quorum has the voters {voters}, which this broker can only reach with a peer listener: set chronik.peer.listener"
    )]
    NoPeerListener { voters: String },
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
    /// Where the quorum runs.
    control: Handle,
    /// Held while a change is decided, written and applied, so that each change sees the result of the one before. Contains
    /// the term of which this broker has applied all earlier entries, if it leads.
    deciding: Arc<Mutex<Option<u64>>>,
    snapshots: SnapshotDir,
    wal: Arc<dyn MetaWal>,
    producer_ids: Mutex<ProducerIdBlock>,
    snapshot_every: u64,
    tasks: StdMutex<JoinSet<()>>,
    resignation: Arc<Resignation>,
    /// The newest leader that has sent entries. While openraft waits for a disk that hangs, it does not learn of it.
    last_sender: StdMutex<Option<Vote>>,
    in_doubt: OnceLock<InDoubt>,
}

type InDoubt = Box<dyn Fn(BrokerId) -> Option<BrokerId> + Send + Sync>;

fn names(membership: &Membership) -> String {
    let voters = membership.voter_ids().map(|id| broker_id_of(id).to_string());
    voters.collect::<Vec<_>>().join(", ")
}

/// Checks that this broker with this disk is a member.
fn check_member(membership: &Membership, options: &QuorumOptions) -> Result<(), QuorumError> {
    let broker_id = options.local.broker_id;
    let same = membership.nodes().find(|(id, _)| **id == node_id(broker_id, options.generation));
    match same {
        Some((_, voter)) if voter.disk_uuid != options.disk_uuid => {
            Err(QuorumError::OtherDisk { broker_id, voter: voter.disk_uuid, found: options.disk_uuid })
        }
        // The log of a disk that is joining does not mention it at first.
        None if options.generation == 0 => {
            Err(QuorumError::NotAVoter { broker_id, voters: names(membership) })
        }
        _ => Ok(()),
    }
}

fn failed(e: impl ToString) -> QuorumError {
    QuorumError::Failed(e.to_string())
}

fn not_controller(why: impl Into<String>) -> ControllerError {
    ControllerError::new(ResponseError::NotController, why)
}

/// This broker does not lead, or not any more; `leader` may.
fn elsewhere(leader: Option<NodeId>) -> ControllerError {
    match leader.map(broker_id_of) {
        Some(leader) => not_controller(format!("The active controller is broker {leader}")),
        None => not_controller("There is no active controller"),
    }
}

/// Another broker will be the active controller.
fn stopping() -> ControllerError {
    not_controller("This broker is stopping")
}

fn storage_error(why: impl Into<String>) -> ControllerError {
    ControllerError::new(ResponseError::KafkaStorageError, why)
}

impl MetadataStore {
    /// Opens the store with the replayed log, which is continued in `wal`. Returns when all entries are applied that were
    /// committed when it was called. An only voter then leads; other brokers wait for a majority of the voters.
    pub async fn open(
        options: QuorumOptions,
        wal: Arc<dyn MetaWal>,
        replayed: &[Replayed],
    ) -> Result<Arc<MetadataStore>, QuorumError> {
        let dir = SnapshotDir::open(&options.snapshot_dir)?;
        MetadataStore::start(options, dir, wal, replayed).await
    }

    /// A store without a disk, for tests of code that uses one.
    pub async fn in_memory(
        local: Arc<LocalConfig>,
        cluster_id: &str,
    ) -> Result<Arc<MetadataStore>, QuorumError> {
        let options = QuorumOptions {
            cluster_id: cluster_id.to_string(),
            disk_uuid: DiskUuid::default(),
            generation: 0,
            local,
            snapshot_dir: PathBuf::new(),
            bootstrap: true,
            expected_brokers: 1,
            restore: None,
            snapshot_every: QuorumOptions::SNAPSHOT_EVERY,
            peers: None,
            seeds: Vec::new(),
        };
        let wal = Arc::new(MemoryWal::default());
        MetadataStore::start(options, SnapshotDir::in_memory(), wal, &[]).await
    }

    async fn start(
        options: QuorumOptions,
        dir: SnapshotDir,
        wal: Arc<dyn MetaWal>,
        replayed: &[Replayed],
    ) -> Result<Arc<MetadataStore>, QuorumError> {
        let me = node_id(options.local.broker_id, options.generation);
        let mut log = LogStore::recover(wal.clone(), replayed)?;
        let mut machine = Machine::open(dir.clone(), options.local.clone())?;
        if let Some(purged) = log.purged().filter(|purged| Some(*purged) > machine.applied()) {
            if let Some(peers) = &options.peers {
                learn_addresses(peers, &machine.shared(), &log);
            }
            missing_snapshot::fetch(&options, &dir, &mut log, purged).await?;
            machine = Machine::open(dir.clone(), options.local.clone())?;
        }
        log.purge_only(machine.saved());
        let shared = machine.shared();

        // After a crash, the log may still have entries that a snapshot has replaced.
        let logged = log.membership().filter(|logged| logged.log_id() > machine.membership().log_id());
        let membership = logged.as_ref().unwrap_or(machine.membership()).membership().clone();
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        if !voters.is_empty() {
            check_member(&membership, &options)?;
        } else if !options.bootstrap {
            return Err(QuorumError::LostLog { cluster_id: options.cluster_id });
        }
        let founds = voters.is_empty() && options.generation == 0;
        let is_alone = founds || voters == [me];
        if let Some(peers) = &options.peers {
            learn_addresses(peers, &shared, &log);
        } else if !is_alone {
            return Err(QuorumError::NoPeerListener { voters: names(&membership) });
        }
        if let Some(peers) = options.peers.as_ref().filter(|_| is_alone && !founds) {
            check_seeds(peers, &options.seeds).await?;
            // It would lead without asking anybody whether its disk is current.
            let _ = timeout(ANNOUNCE, peers.announce(&[])).await;
            if peers.is_restored() {
                return Err(QuorumError::Excluded(peers.excluded().await));
            }
        }

        let config = Config {
            cluster_name: options.cluster_id.clone(),
            heartbeat_interval: election::HEARTBEAT_MS,
            election_timeout_min: election::LEASE_MS - 1,
            election_timeout_max: election::LEASE_MS,
            enable_elect: false,
            install_snapshot_timeout: SNAPSHOT_LIMIT_MS,
            snapshot_max_chunk_size: SNAPSHOT_PART_BYTES,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every.max(1)),
            max_in_snapshot_log_to_keep: match options.peers {
                Some(_) => options.snapshot_every / QuorumOptions::KEPT_PART,
                None => 0,
            },
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(failed)?);
        let resignation = Arc::new(Resignation::default());
        let (newer_leader, newer_leaders) = tokio::sync::watch::channel(Vote::default());
        let network = Network {
            peers: options.peers.clone(),
            resignation: resignation.clone(),
            newer_leader,
            log: log.clone(),
        };
        let control = options.peers.as_ref().map_or_else(Handle::current, |peers| peers.control().clone());
        // All of its tasks run where this one does.
        let raft = control.spawn(Raft::new(me, config, network, log.clone(), machine));
        let raft = raft.await.map_err(failed)?.map_err(failed)?;
        let store = Arc::new(MetadataStore {
            shared,
            raft,
            me,
            log,
            peers: options.peers.clone(),
            control,
            deciding: Arc::default(),
            snapshots: dir,
            wal,
            producer_ids: Mutex::new(ProducerIdBlock { first: ProducerId(0), count: 0 }),
            snapshot_every: options.snapshot_every.max(1),
            tasks: StdMutex::default(),
            resignation,
            last_sender: StdMutex::default(),
            in_doubt: OnceLock::new(),
        });
        if let Some(peers) = &options.peers {
            store.spawn(follow_newer_leaders(store.raft.clone(), newer_leaders));
            // From here on the other members are answered, so that they can elect a leader.
            peers.services().register(Part::Metadata, &store);
        }
        let opened = match is_alone {
            true => store.lead(&options, founds).await,
            false => store.catch_up(&options.seeds).await,
        };
        let opened = match opened {
            Ok(()) => store.finish_opening(&options).await,
            Err(e) => Err(e),
        };
        match opened {
            Ok(()) => Ok(store),
            Err(e) => {
                store.shutdown().await;
                Err(e)
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).spawn_on(task, &self.control);
    }

    /// Starts elections when they are needed.
    fn watch_leader(&self) {
        self.spawn(election::run(
            self.raft.clone(),
            self.me,
            self.log.clone(),
            self.peers.clone(),
            self.resignation.clone(),
        ));
        self.spawn(election::report(self.raft.clone()));
    }

    /// The only voter does not have to wait for an election timeout. Founds the quorum first if it does not exist.
    async fn lead(&self, options: &QuorumOptions, founds: bool) -> Result<(), QuorumError> {
        if founds {
            let voters = BTreeMap::from([(self.me, Voter { disk_uuid: options.disk_uuid })]);
            self.raft.initialize(voters).await.map_err(failed)?;
        } else if self.raft.metrics().borrow().current_leader != Some(self.me) {
            self.raft.trigger().elect().await.map_err(failed)?;
        }
        let wait = self.raft.wait(Some(LEAD_TIMEOUT));
        wait.current_leader(self.me, "the only voter leads").await.map_err(failed)?;
        self.watch_leader();
        // The first change of a term is made on all entries before it.
        self.change(|_| Ok((Vec::new(), ()))).await.map_err(failed)?;
        if self.image().cluster_id().is_empty() && options.bootstrap {
            let cluster_id = &options.cluster_id;
            let founding = |_: &MetadataImage| {
                let cluster = MetadataRecord::Cluster { cluster_id: cluster_id.clone() };
                let defaults = MetadataRecord::SafeDefaults { expected_brokers: options.expected_brokers };
                let mut records =
                    vec![cluster, MetadataRecord::FeatureLevel { level: FEATURE_LEVEL }, defaults];
                records.extend(options.restore.clone().map(MetadataRecord::Restore));
                Ok((records, ()))
            };
            self.change(founding).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Waits until there is an active controller, and this broker has all entries that were committed then.
    async fn catch_up(&self, seeds: &[String]) -> Result<(), QuorumError> {
        self.watch_leader();
        self.request_with_retries(&BrokerRequest::CatchUp, seeds).await.map(drop)
    }

    /// Like [`MetadataStore::request`], for a broker that starts: waits for an active controller as long as it takes.
    ///
    /// # Errors
    /// The controller's, and when this broker can never have its answer.
    pub async fn request_with_retries(
        &self,
        request: &BrokerRequest,
        seeds: &[String],
    ) -> Result<BrokerAnswer, QuorumError> {
        let asking = async {
            let mut waiting = Waiting::new();
            loop {
                let e = match self.ask_controller(request).await {
                    Err(e) if e.is_for_next_controller() => e,
                    answer => return answer,
                };
                if let Some(peers) = &self.peers {
                    let why = format!("{e}{}", peers.troubles());
                    if waiting.is_due(&why) {
                        let voters = names(self.raft.metrics().borrow().membership_config.membership());
                        tracing::info!("waiting for the metadata quorum (brokers {voters}): {why}");
                    }
                    // The others may know this broker by another address.
                    let _ = timeout(ANNOUNCE, peers.announce(seeds)).await;
                }
                sleep(RETRY).await;
            }
        };
        // A controller that restarts after its answer has forgotten the address of a broker that is not registered yet.
        let announcing = async {
            loop {
                sleep(ANNOUNCE_AGAIN).await;
                if let Some(peers) = &self.peers {
                    let _ = timeout(ANNOUNCE, peers.announce(seeds)).await;
                }
            }
        };
        tokio::select! {
            never = announcing => never,
            answer = asking => answer.map_err(QuorumError::Refused),
            why = self.failed() => Err(failed(why)),
            why = self.excluded() => Err(QuorumError::Excluded(why)),
        }
    }

    async fn finish_opening(self: &Arc<Self>, options: &QuorumOptions) -> Result<(), QuorumError> {
        let found = self.image().cluster_id().to_string();
        if found != options.cluster_id {
            return Err(QuorumError::OtherCluster { found, expected: options.cluster_id.clone() });
        }
        if self.wal.is_crowded() {
            // Each start uses a new file, so wait until files are released: a broker that is restarted again and again
            // must not fill its disk.
            let upto = self.applied_offset();
            let is_released = || self.raft.metrics().borrow().purged.is_some_and(|id| id.index >= upto);
            // Repeated, because openraft forgets a purge that it has postponed as a leader when it is deposed.
            let released = async {
                while self.wal.is_crowded() && !is_released() {
                    self.maybe_snapshot().await;
                    sleep(RETRY).await;
                }
            };
            timeout(LEAD_TIMEOUT, released)
                .await
                .map_err(|_| failed("no file of its log could be released"))?;
        }
        self.spawn(members::run(Arc::downgrade(self)));
        Ok(())
    }

    /// The current metadata. Takes no lock.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.shared.image()
    }

    /// Calls `publisher` for every change from now on. Returns the image to which the first of these changes applies.
    pub fn subscribe(&self, publisher: Publisher) -> Arc<MetadataImage> {
        let subscriber = Handle::current();
        self.shared.subscribe(Box::new(move |image, changes| {
            // The tasks that it starts belong to the subscriber, and not beside the quorum.
            let _context = subscriber.enter();
            publisher(image, changes);
        }))
    }

    /// Where the quorum runs, for what clients must not delay either.
    pub fn control(&self) -> &Handle {
        &self.control
    }

    /// Makes a change, on the active controller only: calls `decide` with the newest image and writes the records it returns,
    /// if any. Returns when these are durable and applied and every publisher has been called. Changes are made one at a
    /// time. If the caller is cancelled, the change is still completed, and later ones wait for it.
    ///
    /// `decide` is called again if others have changed the metadata before its records were written.
    pub async fn change<T>(
        &self,
        decide: impl FnMut(&MetadataImage) -> Result<(Vec<MetadataRecord>, T), ControllerError>,
    ) -> Result<T, ControllerError> {
        self.change_at(decide).await.map(|(outcome, _)| outcome)
    }

    /// Like [`MetadataStore::change`]. Returns the offset at which the outcome is true, too.
    async fn change_at<T>(
        &self,
        mut decide: impl FnMut(&MetadataImage) -> Result<(Vec<MetadataRecord>, T), ControllerError>,
    ) -> Result<(T, u64), ControllerError> {
        loop {
            let deciding = self.deciding.clone().lock_owned().await;
            self.check_leads()?;
            // The term of an earlier leadership does not count: others may have decided since.
            let current = self.raft.metrics().borrow().current_term;
            let mut term = deciding.filter(|term| *term == current);
            plant!(DecidedOnOldMetadata => term = Some(current));
            let Some(term) = term else {
                // Committing an entry of the new term also commits and applies everything before it.
                self.write(deciding, vec![Vec::new()]).await?;
                continue;
            };
            let image = self.image();
            let decided = decide(&image);
            let writes = decided.as_ref().is_ok_and(|(records, _)| !records.is_empty());
            if !writes && self.peers.is_some() {
                // One that was cut off may not know yet that others have decided since.
                self.confirm().await?;
            }
            let (records, outcome) = decided?;
            if records.is_empty() {
                return Ok((outcome, image.offset()));
            }
            self.check(&image, &records)?;
            let batches = match image.feature_level() >= SEVERAL_BROKERS_LEVEL {
                true => batches(term, &records),
                false => vec![records],
            };
            let (applied, offset) = self.write(deciding, batches).await?;
            match applied {
                Applied::Whole => {
                    self.maybe_snapshot().await;
                    return Ok((outcome, offset));
                }
                // By then everything before it was applied.
                Applied::Overtaken => {}
                Applied::Contradictory(why) => {
                    return Err(ControllerError::new(ResponseError::UnknownServerError, why));
                }
            }
        }
    }

    /// Checks that a majority of the voters takes this broker for the active controller.
    async fn confirm(&self) -> Result<(), ControllerError> {
        let confirmed = self.raft.ensure_linearizable().await;
        confirmed.map(drop).map_err(|e| match e {
            RaftError::APIError(CheckIsLeaderError::ForwardToLeader(forward)) => elsewhere(forward.leader_id),
            RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)) => {
                not_controller("The active controller does not reach a majority of the voters")
            }
            RaftError::Fatal(e) => not_controller(e.to_string()),
        })
    }

    /// Checks records before they get into the log.
    fn check(&self, image: &MetadataImage, records: &[MetadataRecord]) -> Result<(), ControllerError> {
        let encoded = serde_json::to_vec(records).map(|json| json.len()).unwrap_or(usize::MAX);
        if u64::try_from(encoded).unwrap_or(u64::MAX).saturating_add(ENTRY_OVERHEAD)
            > self.wal.max_entry_bytes()
        {
            let message = "Unable to perform excessively large batch operation.";
            return Err(ControllerError::new(ResponseError::PolicyViolation, message));
        }
        let mut delta = MetadataDelta::new(image);
        for record in records {
            let applied = delta.replay(record);
            applied.map_err(|e| ControllerError::new(ResponseError::UnknownServerError, e.to_string()))?;
        }
        Ok(())
    }

    /// Writes the batches of a decision. Keeps the lock until they are applied, even if the caller is cancelled, and no longer,
    /// even if the caller is slow. Returns what has become of the decision, and its offset.
    async fn write(
        &self,
        mut deciding: OwnedMutexGuard<Option<u64>>,
        batches: Vec<Vec<MetadataRecord>>,
    ) -> Result<(Applied, u64), ControllerError> {
        let raft = self.raft.clone();
        let write = self.control.spawn(async move {
            let term = raft.metrics().borrow().current_term;
            let mut written = None;
            for batch in batches {
                written = tokio::select! {
                    written = raft.client_write(batch) => Some(written),
                    () = forgotten(&raft, term) => None,
                };
                if !matches!(&written, Some(Ok(response)) if response.data == Applied::Whole) {
                    break;
                }
            }
            let response = written.as_ref().and_then(|written| written.as_ref().ok());
            *deciding = response.map(|response| response.log_id.leader_id.term);
            written
        });
        let written = write.await.map_err(|e| storage_error(e.to_string()))?;
        let written = written.ok_or_else(|| not_controller("The active controller has changed"))?;
        match written {
            Ok(response) => Ok((response.data, response.log_id.index)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(elsewhere(forward.leader_id))
            }
            Err(RaftError::Fatal(Fatal::Stopped)) => Err(stopping()),
            Err(e) => Err(storage_error(format!("The metadata could not be written: {e}"))),
        }
    }

    /// Requests a snapshot if there are many entries to replay, or if the log is running out of files.
    pub(super) async fn maybe_snapshot(&self) {
        let is_crowded = self.wal.is_crowded();
        let snapshot = self.raft.metrics().borrow().snapshot;
        let requested = async {
            if is_crowded && let Some(snapshot) = snapshot {
                self.raft.trigger().purge_log(snapshot.index).await?;
            }
            if is_crowded || self.shared.unsaved_records() >= self.snapshot_every {
                self.raft.trigger().snapshot().await?;
            }
            Ok::<_, Fatal<NodeId>>(())
        };
        if let Err(e) = requested.await {
            // The change itself has succeeded. If the quorum has stopped, `failed` reports it.
            tracing::warn!("cannot take a metadata snapshot: {e}");
        }
    }

    /// Asks the active controller, which may be this broker. Returns once the answer is true of this broker's own image, too.
    ///
    /// # Errors
    /// The controller's, or NOT_CONTROLLER if none has answered within half a minute. Then the request may have had its
    /// effect.
    pub async fn request(&self, request: BrokerRequest) -> Result<BrokerAnswer, ControllerError> {
        if self.peers.is_none() {
            return self.ask_controller(&request).await;
        }
        let mut last = not_controller("There is no active controller");
        let asking = async {
            loop {
                match self.ask_controller(&request).await {
                    Err(e) if e.code == ResponseError::NotController => last = e,
                    answer => return answer,
                }
                sleep(RETRY).await;
            }
        };
        let answer = timeout(REQUEST_LIMIT, asking).await;
        answer.unwrap_or(Err(last))
    }

    /// Asks the active controller once.
    async fn ask_controller(&self, request: &BrokerRequest) -> Result<BrokerAnswer, ControllerError> {
        let Some(peers) = &self.peers else {
            return self.decide(request).await.map(|(answer, _)| answer);
        };
        if self.leads() {
            return self.decide(request).await.map(|(answer, _)| answer);
        }
        let controller = self.leader().ok_or_else(|| not_controller("There is no active controller"))?;
        let answered = tokio::select! {
            answered = peers.call(controller, PeerRequest::Controller(request.clone())) => answered,
            () = self.deposed(controller) => return Err(not_controller("The active controller has changed")),
        };
        match answered {
            Ok(PeerResponse::Controller(answer)) => {
                let (answer, offset) = answer?;
                self.shared.reached(offset).await;
                Ok(answer)
            }
            Ok(other) => Err(not_controller(format!("an unexpected answer: {other:?}"))),
            Err(e) => Err(not_controller(e.to_string())),
        }
    }

    /// Decides on the request of a broker, on the active controller only. Returns the offset at which the answer is true, too.
    async fn decide(&self, request: &BrokerRequest) -> Result<(BrokerAnswer, u64), ControllerError> {
        if *request == BrokerRequest::CatchUp {
            // The controller of an earlier start, which is alone, would wait for others without a word.
            self.confirm().await?;
        }
        if let BrokerRequest::Join(join) = request {
            // Whoever joins needs this broker's disk. If it founds the cluster, it must be sure to go on with that.
            if self.peers.as_ref().is_some_and(|peers| peers.me().cluster_id.is_none()) {
                return Err(not_controller("The cluster is still being founded"));
            }
            self.check_not_running(join.broker_id, join.disk_uuid).await?;
            if join.is_restored {
                self.check_original_stopped(join).await?;
            }
        }
        if let BrokerRequest::Register(registration) = request {
            // Two may have joined at the same time.
            self.check_not_running(registration.broker_id, registration.disk_uuid).await?;
            // A restored disk goes first, or the others could leave it as the last one in sync.
            if let Some(in_doubt) = self.in_doubt.get().filter(|_| !registration.is_restored)
                && let Some(other) = in_doubt(registration.broker_id)
            {
                return Err(not_controller(format!("It is not known yet whether broker {other} is there")));
            }
        }
        let mut fresh = || TopicId(Uuid::new_v4());
        let term = self.leading_term();
        let mut decide = |image: &MetadataImage| {
            // The broker may have asked another controller since, and act on that answer.
            if self.leading_term() != term {
                return Err(not_controller("The active controller has changed"));
            }
            decide(image, request, &mut fresh)
        };
        let decided = loop {
            let decided = self.change_at(&mut decide).await?;
            if decided.0 != BrokerAnswer::Unfinished {
                break decided;
            }
        };
        if let (BrokerRequest::Join(join), BrokerAnswer::Joined { generation, .. }) = (request, &decided.0) {
            self.add_learner(join, *generation).await?;
        }
        Ok(decided)
    }

    /// Checks that no other broker runs with the id of one that wants to join with this disk.
    async fn check_not_running(&self, id: BrokerId, disk_uuid: DiskUuid) -> Result<(), ControllerError> {
        let image = self.image();
        let other = image.broker(id).filter(|b| b.disk_uuid != disk_uuid);
        let (Some(other), Some(peers)) = (other, &self.peers) else { return Ok(()) };
        let taken = |address: &str| {
            let why = format!(
                "broker {id} already runs at {address}. Start the new one with another broker.id and an empty data directory"
            );
            Err(ControllerError::new(ResponseError::DuplicateBrokerRegistration, why))
        };
        if id == image.local().broker_id {
            return taken(&peers.me().address);
        }
        let Some(listener) = other.listener(PEER_LISTENER) else { return Ok(()) };
        let address = format!("{}:{}", listener.host, listener.port);
        match peers.ask(&address, PeerRequest::Ping).await {
            Ok((found, _)) if found.disk_uuid == other.disk_uuid => taken(&address),
            _ => Ok(()),
        }
    }

    /// Checks that the broker of which a backup wants to join does not run itself.
    async fn check_original_stopped(&self, join: &Join) -> Result<(), ControllerError> {
        let image = self.image();
        let listener = image.broker(join.broker_id).and_then(|broker| broker.listener(PEER_LISTENER));
        let (Some(listener), Some(peers)) = (listener, &self.peers) else { return Ok(()) };
        let address = format!("{}:{}", listener.host, listener.port);
        match timeout(VOTERS_LIMIT, peers.ask(&address, PeerRequest::Ping)).await {
            Ok(Ok((found, _))) if found.disk_uuid == join.disk_uuid && found.broker_epoch.is_some() => {
                let why = format!("{found} runs with the disk of which this one is a copy");
                Err(ControllerError::new(ResponseError::DuplicateBrokerRegistration, why))
            }
            _ => Ok(()),
        }
    }

    /// Makes a disk a member that follows the log, and does not vote yet.
    async fn add_learner(&self, join: &Join, generation: u32) -> Result<(), ControllerError> {
        if let Some(peers) = &self.peers {
            peers.learn(join.broker_id, &join.address);
        }
        let id = node_id(join.broker_id, generation);
        let membership = self.raft.metrics().borrow().membership_config.clone();
        if membership.membership().get_node(&id).is_some() {
            return Ok(());
        }
        let added = self.raft.add_learner(id, Voter { disk_uuid: join.disk_uuid }, false).await;
        added.map(drop).map_err(|e| not_controller(e.to_string()))
    }

    /// Allocates a producer id that was never used before (KIP-98), from this broker's block.
    pub async fn allocate_producer_id(&self) -> Result<ProducerId, ControllerError> {
        let mut block = self.producer_ids.lock().await;
        let image = self.image();
        if block.count == 0
            || block.first < LINKED_PRODUCER_IDS && image.next_producer_id() >= LINKED_PRODUCER_IDS
        {
            let broker_id = image.local().broker_id;
            let broker_epoch = image.broker(broker_id).map(|b| b.broker_epoch).unwrap_or_default();
            let request = BrokerRequest::AllocateProducerIds { broker_id, broker_epoch };
            match self.request(request).await? {
                BrokerAnswer::ProducerIds(next) => *block = next,
                other => return Err(not_controller(format!("an unexpected answer: {other:?}"))),
            }
        }
        let id = block.first;
        *block = ProducerIdBlock { first: ProducerId(id.0.saturating_add(1)), count: block.count - 1 };
        Ok(id)
    }

    /// The other brokers; `None` if this one has no peer listener.
    pub fn peers(&self) -> Option<&Arc<Peers>> {
        self.peers.as_ref()
    }

    /// Registrations wait while `in_doubt` names another broker of which it is not known yet whether it runs.
    pub fn delay_registrations(&self, in_doubt: InDoubt) {
        let _ = self.in_doubt.set(in_doubt);
    }

    /// Index of the last metadata log entry applied here.
    pub fn applied_offset(&self) -> u64 {
        self.shared.offset()
    }

    /// Waits until the entry at `offset` is applied here.
    pub async fn reached(&self, offset: u64) {
        self.shared.reached(offset).await;
    }

    /// Whether this broker is the active controller.
    pub fn leads(&self) -> bool {
        self.is_leading(&self.raft.metrics().borrow())
    }

    fn is_leading(&self, metrics: &RaftMetrics<NodeId, Voter>) -> bool {
        leads(metrics) && !self.resignation.is_silent() && self.newer_leader(metrics).is_none()
    }

    fn newer_leader(&self, metrics: &RaftMetrics<NodeId, Voter>) -> Option<NodeId> {
        let sender = (*self.last_sender.lock().unwrap_or_else(PoisonError::into_inner))?.leader_id;
        (sender.term > metrics.current_term).then_some(sender.node_id)
    }

    /// Lets the other voters elect another controller, unless this one has done so too recently. Returns whether it does.
    pub fn resign(&self) -> bool {
        self.resignation.begin()
    }

    /// The term in which this broker is the active controller; `None` if it is not.
    pub fn leading_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        self.is_leading(&metrics).then_some(metrics.current_term)
    }

    /// Resolves when another broker than `known` has become the active controller.
    pub async fn deposed(&self, known: BrokerId) {
        let mut metrics = self.raft.metrics();
        let other = |leader: NodeId| broker_id_of(leader) != known;
        if metrics.wait_for(|m| m.current_leader.is_some_and(other)).await.is_err() {
            // The quorum has stopped, and there will not be another.
            std::future::pending().await
        }
    }

    fn check_leads(&self) -> Result<(), ControllerError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        match &metrics.running_state {
            Err(Fatal::Stopped) => Err(stopping()),
            Err(e) => Err(storage_error(format!("The metadata could not be written: {e}"))),
            Ok(()) if self.is_leading(&metrics) => Ok(()),
            Ok(()) => Err(elsewhere(metrics.current_leader.filter(|leader| *leader != self.me))),
        }
    }

    /// The active controller, if one is known.
    pub fn leader(&self) -> Option<BrokerId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader.filter(|leader| *leader != self.me || self.is_leading(&metrics));
        self.newer_leader(&metrics).or(leader).map(broker_id_of)
    }

    /// The voters, and those of them that have all committed entries, as the active controller knows. Without one, nothing is
    /// known of other voters.
    pub async fn quorum(&self) -> Quorum {
        if let (false, Some(peers), Some(controller)) = (self.leads(), &self.peers, self.leader())
            && let Ok(PeerResponse::Voters(quorum)) =
                peers.call_within(VOTERS_LIMIT, controller, PeerRequest::Voters).await
        {
            return quorum;
        }
        self.settled_quorum().await
    }

    /// Like [`MetadataStore::known_quorum`], but gives the voters a moment. An entry is committed as soon as a majority has it,
    /// so the others are behind after each change.
    pub async fn settled_quorum(&self) -> Quorum {
        let mut metrics = self.raft.metrics();
        let committed = metrics.borrow().last_applied;
        let settled = metrics.wait_for(|metrics| {
            let quorum = quorum_at(metrics, committed);
            !leads(metrics) || quorum.caught_up == quorum.voters
        });
        // Those that take longer are not caught up.
        drop(timeout(CATCH_UP_LIMIT, settled).await);
        quorum_at(&metrics.borrow(), committed)
    }

    /// What this broker itself knows of the voters. Only the leader knows which others have all entries.
    pub fn known_quorum(&self) -> Quorum {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        quorum_at(&metrics, metrics.last_applied)
    }

    /// Whether this disk votes, as far as this broker knows. A disk does not inherit the vote of the one that it replaces.
    pub fn votes(&self, disk_uuid: DiskUuid) -> bool {
        let config = self.raft.metrics().borrow().membership_config.clone();
        let membership = config.membership();
        let image = self.image();
        let is_it = |id, voter: &Voter| voter.disk_uuid == disk_uuid && !is_former(&image, id, voter);
        membership.voter_ids().any(|id| membership.get_node(&id).is_some_and(|voter| is_it(id, voter)))
    }

    /// The log ends of all replicas; `None` if this broker is not the leader.
    pub fn quorum_state(&self) -> Option<QuorumState> {
        if !self.leads() {
            return None;
        }
        QuorumState::of(&self.raft.metrics().borrow(), self.applied_offset())
    }

    /// Why another broker does not belong to the cluster any more.
    pub(super) fn why_excluded(&self, other: &Introduction) -> Option<String> {
        let image = self.image();
        if is_replaced(&image, other.broker_id, other.disk_uuid) {
            return Some(format!(
                "the disk {} of {other} was replaced, and must not be used again. Start the broker with an empty data directory",
                other.disk_uuid
            ));
        }
        let newer = image.broker(other.broker_id).filter(|b| Some(b.broker_epoch) > other.broker_epoch);
        let newer = newer.filter(|_| other.broker_epoch.is_some());
        newer.map(|_| format!("{other} has been started again since, and this is its earlier process"))
    }

    /// Whether another broker runs on an old copy of its disk, which may have forgotten votes and entries.
    pub fn is_restored(&self, other: &Introduction) -> bool {
        plant!(RestoredDiskLeads => return false);
        let (Some(claim), image) = (other.disk, self.image()) else { return false };
        let last =
            image.disk_starts().get(&other.disk_uuid).copied().max(self.log.last_start(other.disk_uuid));
        image.is_former_generation(other.disk_uuid, claim.generation)
            || last.is_some_and(|last| last.process != other.process && claim.is_behind(&last))
    }

    /// Answers another member of the quorum.
    ///
    /// # Errors
    /// The reason why there is no answer.
    pub async fn answer_member(
        &self,
        to: NodeId,
        request: QuorumRequest,
    ) -> Result<QuorumResponse, ServiceError> {
        if to != self.me {
            return Err(ServiceError::refused(format!("broker {} has another disk", broker_id_of(to))));
        }
        let raft = &self.raft;
        match request {
            // From a deposed leader whose log was purged meanwhile. openraft would store them, and leave a gap in the log.
            QuorumRequest::Append(rpc)
                if rpc
                    .entries
                    .first()
                    .is_some_and(|first| first.log_id.index != rpc.prev_log_id.next_index()) =>
            {
                Err(ServiceError::refused("the entries do not follow the one that the request names"))
            }
            QuorumRequest::Append(rpc) => {
                let is_newer = |last: &Option<Vote>| last.is_none_or(|last| last < rpc.vote);
                if let Ok(mut last) = self.last_sender.lock()
                    && is_newer(&last)
                {
                    *last = Some(rpc.vote);
                }
                raft.append_entries(rpc).await.map(QuorumResponse::Append).map_err(ServiceError::refused)
            }
            QuorumRequest::Vote(rpc) => {
                raft.vote(rpc).await.map(QuorumResponse::Vote).map_err(ServiceError::refused)
            }
            QuorumRequest::Snapshot { vote, meta, offset, data, done } => {
                let rpc = InstallSnapshotRequest { vote, meta, offset, data: data.0.into(), done };
                raft.install_snapshot(rpc).await.map(QuorumResponse::Snapshot).map_err(ServiceError::refused)
            }
            QuorumRequest::MayElect { from, last_log_id } => {
                let peers = self.peers.as_ref();
                let may = election::may_elect(raft, self.me, &self.log, peers, from, last_log_id).await;
                Ok(QuorumResponse::MayElect(may))
            }
        }
    }

    /// Answers a broker that takes this one for the active controller.
    pub async fn answer_broker(
        &self,
        request: &BrokerRequest,
    ) -> Result<(BrokerAnswer, u64), ControllerError> {
        self.check_leads()?;
        self.decide(request).await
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
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
        if let Err(e) = self.raft.shutdown().await {
            tracing::warn!("the metadata quorum did not shut down cleanly: {e}");
        }
        self.snapshots.close().await;
    }
}

/// The voters, and those of them that are known to have the entry `committed`.
fn quorum_at(metrics: &RaftMetrics<NodeId, Voter>, committed: Option<LogId>) -> Quorum {
    let matched = |voter: &NodeId| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(voter).copied().flatten());
        *voter == metrics.id || matched.is_some_and(|log| Some(log) >= committed)
    };
    let voters: Vec<NodeId> = metrics.membership_config.membership().voter_ids().collect();
    let caught_up = voters.iter().copied().filter(matched).map(broker_id_of).collect();
    Quorum { voters: voters.into_iter().map(broker_id_of).collect(), caught_up }
}

/// Whether a disk has lost its place in the cluster to another one of the same broker.
pub(super) fn is_replaced(image: &MetadataImage, id: BrokerId, disk: DiskUuid) -> bool {
    let generation = |disk| image.disk_generations().get(&disk);
    let now = image.broker(id).map(|broker| broker.disk_uuid).filter(|now| *now != disk);
    // One that has joined later may still take its place.
    let is_older = || now.is_some_and(|now| generation(disk).is_some() && generation(now) > generation(disk));
    image.is_retired(disk) || is_older()
}

/// Whether a member's disk was restored from a backup, and is another member since.
pub(super) fn is_former(image: &MetadataImage, id: NodeId, voter: &Voter) -> bool {
    image.is_former_generation(voter.disk_uuid, generation(id))
}

/// Resolves some time after the term of a write has ended. If the next leader sends a snapshot, openraft never answers the
/// write, and no other change could be made on this broker.
async fn forgotten(raft: &Raft, term: u64) {
    let mut metrics = raft.metrics();
    if metrics.wait_for(|metrics| metrics.current_term > term).await.is_err() {
        // The quorum has stopped, which the write will say.
        std::future::pending::<()>().await;
    }
    sleep(ANSWER_DELAY).await;
}

/// Whether these are the metrics of a leader that still reaches a majority. openraft's own answer does not change until the
/// leader hears of another.
fn leads(metrics: &RaftMetrics<NodeId, Voter>) -> bool {
    let is_alone = metrics.membership_config.membership().voter_ids().count() <= 1;
    let is_cut_off = metrics.millis_since_quorum_ack.is_some_and(|ms| ms > 2 * election::LEASE_MS);
    metrics.state == ServerState::Leader && (is_alone || !is_cut_off)
}

/// Learns where the other brokers are from the log, even from entries that are not known to be committed yet: after a stop of
/// the whole cluster, the voters have to find each other to know more.
fn learn_addresses(peers: &Arc<Peers>, shared: &Shared, log: &LogStore) {
    let learn = |peers: &Peers, id: BrokerId, listeners: &[chronik_core::metadata::Listener]| {
        if let Some(listener) = listeners.iter().find(|l| l.name == PEER_LISTENER) {
            peers.learn(id, &format!("{}:{}", listener.host, listener.port));
        }
    };
    let weak = Arc::downgrade(peers);
    let image = shared.subscribe(Box::new(move |image, changes| {
        let Some(peers) = weak.upgrade() else { return };
        let changed = changes.brokers_changed.iter().filter_map(|id| image.broker(*id));
        changed.for_each(|broker| learn(&peers, broker.broker_id, &broker.listeners));
    }));
    image.brokers().values().for_each(|broker| learn(peers, broker.broker_id, &broker.listeners));
    for record in log.records() {
        if let MetadataRecord::RegisterBroker { broker_id, listeners, .. }
        | MetadataRecord::BrokerRegistrationChange { broker_id, listeners, .. } = &record
        {
            learn(peers, *broker_id, listeners);
        }
    }
}
