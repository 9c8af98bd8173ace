//! Opens the store: recovers the log, starts openraft, and founds the cluster or catches up with it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex as StdMutex, OnceLock};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, DiskUuid, ProducerId};
use chronik_base_threads::lock;
use chronik_cluster_peer::message::raft::{Membership, NodeId, Voter, broker_id as broker_id_of, node_id};
use chronik_cluster_peer::{PEER_LISTENER, Part, Peers};
use chronik_logic_controller::{BrokerAnswer, BrokerRequest, ProducerIdBlock};
use chronik_logic_data::balance::Usage;
use chronik_logic_data::metadata::{Listener, LocalConfig, MetadataImage, MetadataLimits, MetadataRecord};
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, SnapshotPolicy};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::{MetadataStore, QuorumError, QuorumOptions, RETRY};
use crate::joining::check_seeds;
use crate::log::LogStore;
use crate::machine::{Machine, Shared};
use crate::network::Network;
use crate::resignation::Resignation;
use crate::snapshot::SnapshotDir;
use crate::waiting::WaitLog;
use crate::wal::{MemoryWal, MetaWal, Replayed};
use crate::{Raft, election, members, missing_snapshot};

/// If the only voter does not become leader within this time, the start fails.
const LEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// A starting broker announces itself: it connects to the others, so that they learn its address. This is the longest that
/// it waits for one announcement.
pub(super) const ANNOUNCE: Duration = Duration::from_millis(500);
/// The pause between the announcements that are made while a request waits for its answer.
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(5);
/// A part of a snapshot must be answered within this time, and the last part when the snapshot is installed.
/// Unit tests have small snapshots, and drop requests to isolate a member.
const SNAPSHOT_LIMIT_MS: u64 = if cfg!(test) { 5_000 } else { 30_000 };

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

pub(super) fn failed(e: impl ToString) -> QuorumError {
    QuorumError::Failed(e.to_string())
}

/// What a starting broker is to the quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// There is no quorum yet, and this broker creates it.
    Founder,
    OnlyVoter,
    /// It needs other voters, whether or not it votes itself.
    OneOfSeveral,
}

impl Role {
    /// Fails if this disk must not take part in the quorum.
    fn in_membership(membership: &Membership, options: &QuorumOptions) -> Result<Role, QuorumError> {
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        if voters.is_empty() {
            if !options.bootstrap {
                return Err(QuorumError::LostLog { cluster_id: options.cluster_id.clone() });
            }
            // A disk with a generation has joined a cluster, and will get its log from there.
            return Ok(if options.generation == 0 { Role::Founder } else { Role::OneOfSeveral });
        }

        check_member(membership, options)?;
        let me = node_id(options.local.broker_id, options.generation);
        Ok(if voters == [me] { Role::OnlyVoter } else { Role::OneOfSeveral })
    }
}

/// Rebuilds the log and the state machine from the disk. A snapshot that is missing is fetched from another broker.
async fn recover(
    options: &QuorumOptions,
    dir: &SnapshotDir,
    wal: Arc<dyn MetaWal>,
    replayed: &[Replayed],
) -> Result<(LogStore, Machine), QuorumError> {
    let mut log = LogStore::recover(wal, replayed)?;
    let mut machine = Machine::open(dir.clone(), options.local.clone())?;

    if let Some(purged) = log.purged().filter(|purged| Some(*purged) > machine.applied()) {
        if let Some(peers) = &options.peers {
            learn_addresses(peers, &machine.shared(), &log);
        }
        missing_snapshot::fetch(options, dir, &mut log, purged).await?;
        machine = Machine::open(dir.clone(), options.local.clone())?;
    }

    log.purge_only(machine.saved());
    Ok((log, machine))
}

fn newest_membership(log: &LogStore, machine: &Machine) -> Membership {
    // After a crash, the log may still have entries that a snapshot has replaced.
    let logged = log.membership().filter(|logged| logged.log_id() > machine.membership().log_id());
    logged.as_ref().unwrap_or(machine.membership()).membership().clone()
}

/// The only voter needs nobody to be elected, so it must ask the others whether its cluster is theirs, and whether its
/// disk is current.
async fn check_only_voter(peers: &Arc<Peers>, seeds: &[String]) -> Result<(), QuorumError> {
    check_seeds(peers, seeds).await?;
    let _ = timeout(ANNOUNCE, peers.announce(&[])).await;
    if peers.is_restored() {
        return Err(QuorumError::Excluded(peers.excluded().await));
    }
    Ok(())
}

fn raft_config(options: &QuorumOptions) -> Result<Arc<Config>, QuorumError> {
    let config = Config {
        cluster_name: options.cluster_id.clone(),
        heartbeat_interval: election::HEARTBEAT_MS,
        election_timeout_min: election::LEASE_MS - 1,
        election_timeout_max: election::LEASE_MS,
        // See the module `election`.
        enable_elect: false,
        enable_leader_restore: Some(false),
        // A member's log is shorter than it has reported if its disk was restored from a snapshot.
        allow_log_reversion: Some(true),
        install_snapshot_timeout: SNAPSHOT_LIMIT_MS,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every.max(1)),
        max_in_snapshot_log_to_keep: match options.peers {
            Some(_) => options.snapshot_every / QuorumOptions::KEPT_DIVISOR,
            None => 0,
        },
        ..Config::default()
    };
    Ok(Arc::new(config.validate().map_err(failed)?))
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
            snapshot_every: MetadataLimits::DEFAULT.snapshot_every,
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
        let (log, machine) = recover(&options, &dir, wal.clone(), replayed).await?;
        let membership = newest_membership(&log, &machine);
        let role = Role::in_membership(&membership, &options)?;

        if let Some(peers) = &options.peers {
            learn_addresses(peers, &machine.shared(), &log);
            if role == Role::OnlyVoter {
                // If other brokers have joined this cluster, a seed with another one is the broker that is wrong.
                let seeds = if membership.nodes().count() == 1 { &options.seeds[..] } else { &[] };
                check_only_voter(peers, seeds).await?;
            }
        } else if role == Role::OneOfSeveral {
            return Err(QuorumError::NoPeerListener { voters: names(&membership) });
        }

        let store = MetadataStore::start_raft(&options, dir, wal, log, machine).await?;
        if let Err(e) = store.become_ready(&options, role).await {
            store.shutdown().await;
            return Err(e);
        }
        Ok(store)
    }

    /// Starts openraft on the recovered log, and begins to answer the other members.
    async fn start_raft(
        options: &QuorumOptions,
        dir: SnapshotDir,
        wal: Arc<dyn MetaWal>,
        log: LogStore,
        machine: Machine,
    ) -> Result<Arc<MetadataStore>, QuorumError> {
        let me = node_id(options.local.broker_id, options.generation);
        let shared = machine.shared();
        let config = raft_config(options)?;
        let resignation = Arc::new(Resignation::default());
        let network = Network { peers: options.peers.clone(), resignation: resignation.clone() };

        let control = options.peers.as_ref().map_or_else(Handle::current, |peers| peers.control().clone());
        // openraft spawns all its tasks on the runtime that creates it. With peers, that must be the control thread's.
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
            incoming_snapshot: StdMutex::default(),
            wal,
            // The block is empty: no producer ids are reserved yet.
            producer_ids: Mutex::new(ProducerIdBlock { first: ProducerId(0), count: 0 }),
            refreshed: Mutex::default(),
            snapshot_every: options.snapshot_every.max(1),
            tasks: StdMutex::default(),
            resignation,
            last_sender: StdMutex::default(),
            in_doubt: OnceLock::new(),
            has_caught_up: AtomicBool::new(false),
            usage: Arc::new(Usage::of([])).into(),
        });

        if let Some(peers) = &options.peers {
            // From here on the other members are answered, so that they can elect a leader.
            peers.services().register(Part::Metadata, &store);
        }
        Ok(store)
    }

    /// Waits until the image has all that was committed, the log has space, and this version can run at the feature level.
    async fn become_ready(self: &Arc<Self>, options: &QuorumOptions, role: Role) -> Result<(), QuorumError> {
        match role {
            Role::Founder | Role::OnlyVoter => self.lead(options, role).await?,
            Role::OneOfSeveral => self.catch_up(&options.seeds).await?,
        }

        let found = self.image().cluster_id().to_string();
        if found != options.cluster_id {
            return Err(QuorumError::OtherCluster { found, expected: options.cluster_id.clone() });
        }

        if self.wal.is_short_of_files() {
            self.release_files().await?;
        }
        self.reach_floor(&options.seeds).await?;
        self.has_caught_up.store(true, Ordering::Release);
        self.spawn(members::run(Arc::downgrade(self)));
        Ok(())
    }

    /// Whether the image has all that was committed before this broker's start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        lock(&self.tasks).spawn_on(task, &self.control);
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
    async fn lead(&self, options: &QuorumOptions, role: Role) -> Result<(), QuorumError> {
        if role == Role::Founder {
            let voters = BTreeMap::from([(self.me, Voter { disk_uuid: options.disk_uuid })]);
            self.raft.initialize(voters).await.map_err(failed)?;
        } else {
            election::start_election(&self.raft).await.map_err(failed)?;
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
                let mut records = vec![
                    cluster,
                    MetadataRecord::FeatureLevel { level: options.local.newest_level() },
                    defaults,
                ];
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
    /// When the controller refuses the request, the quorum has failed, or the cluster has excluded this broker.
    pub async fn request_with_retries(
        &self,
        request: &BrokerRequest,
        seeds: &[String],
    ) -> Result<BrokerAnswer, QuorumError> {
        let asking = async {
            let mut waiting = WaitLog::new();
            loop {
                // Only an error that another active controller might not return leads to a further attempt.
                let e = match self.ask_controller(request).await {
                    Err(e) if e.is_for_next_controller() => e,
                    answer => return answer,
                };
                if let Some(peers) = &self.peers {
                    let why = format!("{e}{}", peers.connection_errors());
                    if waiting.is_due(&why) {
                        let voters =
                            names(self.raft.metrics().borrow_watched().membership_config.membership());
                        tracing::info!("waiting for the metadata quorum (brokers {voters}): {why}");
                    }
                    // The others may know this broker by another address.
                    let _ = timeout(ANNOUNCE, peers.announce(seeds)).await;
                }
                sleep(RETRY).await;
            }
        };

        // `asking` announces this broker only after a failure, which is not enough: a controller that restarts after its
        // answer has forgotten the address of a broker that is not registered yet.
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

    /// Waits until a snapshot has released files of the log. Each start uses a new file, and a broker that is restarted
    /// again and again must not fill its disk.
    async fn release_files(&self) -> Result<(), QuorumError> {
        let upto = self.applied_offset();
        let is_released = || self.raft.metrics().borrow_watched().purged.is_some_and(|id| id.index >= upto);
        // Repeated, because openraft forgets a purge that it has postponed as a leader when it is deposed.
        let released = async {
            while self.wal.is_short_of_files() && !is_released() {
                self.maybe_snapshot().await;
                sleep(RETRY).await;
            }
        };
        timeout(LEAD_TIMEOUT, released).await.map_err(|_| {
            failed("the metadata log is short of files, and no snapshot has released one in time")
        })
    }
}

/// Learns where the other brokers are from the log, even from entries that are not known to be committed yet: after a stop of
/// the whole cluster, the voters have to find each other to know more.
fn learn_addresses(peers: &Arc<Peers>, shared: &Shared, log: &LogStore) {
    let weak = Arc::downgrade(peers);
    let image = shared.subscribe(Box::new(move |image, changes| {
        let Some(peers) = weak.upgrade() else { return };
        for broker in changes.brokers_changed.iter().filter_map(|id| image.broker(*id)) {
            learn_address(&peers, broker.broker_id, &broker.listeners);
        }
    }));

    for broker in image.brokers().values() {
        learn_address(peers, broker.broker_id, &broker.listeners);
    }
    for record in log.records() {
        if let MetadataRecord::RegisterBroker { broker_id, listeners, .. }
        | MetadataRecord::BrokerRegistrationChange { broker_id, listeners, .. } = &record
        {
            learn_address(peers, *broker_id, listeners);
        }
    }
}

fn learn_address(peers: &Peers, id: BrokerId, listeners: &[Listener]) {
    if let Some(listener) = listeners.iter().find(|listener| listener.name == PEER_LISTENER) {
        peers.learn(id, &format!("{}:{}", listener.host, listener.port));
    }
}
