//! A quorum in one process, for tests. Its brokers talk to each other over the loopback device.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, Uuid};
use chronik_cluster_peer::metrics::PeerMetrics;
use chronik_cluster_peer::slow_link::SlowLink;
use chronik_cluster_peer::{Introduction, PEER_LISTENER, Peers};
use chronik_logic_controller::{BrokerAnswer, BrokerRequest, DiskDelay, Join, Registration};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::metadata::{Listener, LocalConfig, MetadataRecord, SecurityProtocol};
use openraft::async_runtime::WatchReceiver;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::controller::Controller;
use crate::*;

/// Longer than any test, so that no broker is fenced by its heartbeats.
pub(crate) const SESSION_MS: i64 = 600_000;

/// One broker. Its log and its snapshots outlive it.
pub struct Node {
    /// Each test has its own: a port of one that has ended may go to another.
    pub(crate) cluster_id: String,
    pub(crate) id: i32,
    pub(crate) disk: u128,
    pub(crate) generation: u32,
    pub(crate) session_ms: i64,
    pub(crate) snapshot_every: u64,
    pub(crate) seeds: Vec<String>,
    pub(crate) wal: MemoryWal,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) running: Option<Running>,
    /// If set, the others reach it over a `link` of this rate.
    pub(crate) link_bytes_per_second: Option<usize>,
    pub(crate) link: Option<SlowLink>,
    /// What its heartbeats say of its disk from the start.
    pub(crate) disk_delay: DiskDelay,
    pub metrics: PeerMetrics,
}

pub(crate) struct Running {
    pub(crate) peers: Arc<Peers>,
    pub(crate) store: Arc<MetadataStore>,
    pub(crate) controller: Arc<Controller>,
    pub(crate) serving: JoinHandle<()>,
}

pub async fn until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(60), "{what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl Node {
    pub(crate) fn new(cluster_id: &str, id: i32, disk: u128) -> Node {
        let dir = tempfile::tempdir().unwrap();
        Node {
            cluster_id: cluster_id.to_string(),
            id,
            disk,
            generation: 0,
            session_ms: SESSION_MS,
            snapshot_every: 20,
            seeds: Vec::new(),
            wal: MemoryWal::default(),
            dir,
            running: None,
            link_bytes_per_second: None,
            link: None,
            disk_delay: DiskDelay::default(),
            metrics: PeerMetrics::default(),
        }
    }

    pub fn store(&self) -> &Arc<MetadataStore> {
        &self.running.as_ref().unwrap().store
    }

    pub fn controller(&self) -> &Arc<Controller> {
        &self.running.as_ref().unwrap().controller
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.running.as_ref().unwrap().peers
    }

    /// Starts the broker on a new port. With an empty disk, it joins the cluster of `seed`, or founds one.
    pub async fn start(&mut self, seed: Option<&Node>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut address = listener.local_addr().unwrap();
        if let Some(rate) = self.link_bytes_per_second {
            address = self.link.insert(SlowLink::to(address, rate).await).address;
        }
        let disk_uuid = DiskUuid(Uuid::from_u128(self.disk));
        let broker_id = BrokerId(self.id);
        let is_new = self.wal.replay().is_empty();
        let me = Introduction {
            cluster_id: (!is_new).then(|| self.cluster_id.clone()),
            ..Introduction::new(broker_id, disk_uuid, address.to_string())
        };
        let peers = Peers::new(me, Handle::current(), self.metrics.clone(), None);
        let serving = tokio::spawn(peers.clone().serve(listener, 1_000));
        if let Some(seed) = seed.filter(|_| is_new) {
            let join = Join {
                is_restored: false,
                feature_level: FEATURE_LEVEL,
                cluster_id: None,
                broker_id,
                disk_uuid,
                address: address.to_string(),
            };
            let mut seeds = Seeds { addresses: vec![seed.peers().me().address.clone()], current: None };
            let (cluster_id, generation) = join_cluster(&peers, &mut seeds, &join, |_| {}).await.unwrap();
            assert_eq!(cluster_id, self.cluster_id);
            self.generation = generation;
            peers.introduce(|me| me.cluster_id = Some(cluster_id.clone()));
        }
        let options = QuorumOptions {
            expected_brokers: 1,
            restore: None,
            cluster_id: self.cluster_id.clone(),
            disk_uuid,
            generation: self.generation,
            local: Arc::new(LocalConfig { broker_id, ..LocalConfig::default() }),
            snapshot_dir: Path::join(self.dir.path(), "snapshots"),
            bootstrap: is_new,
            snapshot_every: self.snapshot_every,
            peers: Some(peers.clone()),
            seeds: self.seeds.clone(),
        };
        let store =
            MetadataStore::open(options, Arc::new(self.wal.clone()), &self.wal.replay()).await.unwrap();
        let controller = Controller::start(broker_id, store.clone(), self.session_ms);
        peers.introduce(|me| me.cluster_id = Some(self.cluster_id.clone()));
        let registration = Registration {
            cluster_id: self.cluster_id.clone(),
            broker_id,
            incarnation: Uuid::new_v4(),
            disk_uuid,
            wal_disk_uuid: disk_uuid,
            listeners: vec![Listener {
                name: PEER_LISTENER.to_string(),
                host: address.ip().to_string(),
                port: address.port(),
                security_protocol: SecurityProtocol::Plaintext,
            }],
            rack: None,
            damaged: Default::default(),
            losses: Default::default(),
            log_dir: None,
            start: None,
            is_restored: false,
            clean_stop: None,
        };
        let registered = store.request(BrokerRequest::Register(Box::new(registration))).await.unwrap();
        let BrokerAnswer::Registered(epoch) = registered else { panic!("{registered:?}") };
        assert_eq!(store.image().broker(broker_id).unwrap().broker_epoch, epoch, "it sees its own change");
        peers.introduce(|me| me.broker_epoch = Some(epoch));
        controller.report_disk(self.disk_delay);
        controller.registered(epoch);
        controller.unfenced().await;
        self.running = Some(Running { peers, store, controller, serving });
    }

    /// Stops the broker as if it had been killed, except that nothing is written later.
    pub async fn stop(&mut self) {
        let Running { store, serving, .. } = self.running.take().unwrap();
        serving.abort();
        store.shutdown().await;
    }
}

/// Brokers 1, 2 and so on. The first one is the active controller.
pub async fn cluster<const N: usize>() -> [Node; N] {
    cluster_with(SESSION_MS).await
}

/// Such a cluster with this `broker.session.timeout.ms`.
pub async fn cluster_with<const N: usize>(session_ms: i64) -> [Node; N] {
    let cluster_id = Uuid::new_v4().to_string();
    let node = |n| Node { session_ms, ..Node::new(&cluster_id, n as i32 + 1, n as u128 + 1) };
    let mut nodes = std::array::from_fn(node);
    nodes[0].start(None).await;
    let Some((first, others)) = nodes.split_first_mut() else { return nodes };
    for other in others {
        other.start(Some(&*first)).await;
    }
    nodes
}

/// Three brokers of which only the first votes, so that the others can reach each other and still have no controller.
pub async fn three_with_one_voter() -> [Node; 3] {
    let nodes = cluster().await;
    // Otherwise the controller's own choice could come later.
    until_voters_are(3, &nodes).await;

    let voters = MetadataRecord::Voters { brokers: Some([BrokerId(1)].into()) };
    nodes[0].store().change(|_| Ok((vec![voters.clone()], ()))).await.unwrap();
    until_voters_are(1, &nodes).await;
    nodes
}

pub(crate) async fn until_voters_are(count: usize, nodes: &[Node]) {
    // The change of the voters has a first and a second half.
    let agrees = |node: &Node| {
        let membership = node.store().raft.metrics().borrow_watched().membership_config.clone();
        matches!(&membership.membership().get_joint_config()[..], [voters] if voters.len() == count)
    };
    until("the voters have changed", || nodes.iter().all(agrees)).await;
}
