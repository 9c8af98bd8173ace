//! A model of one pool in Kubernetes and of its brokers. It implements the reconciler's two interfaces, and nothing else of the
//! operator.
//!
//! | module | job |
//! |---|---|
//! | `kubernetes`, `stored` | nodes, volumes, claims, pods and the other objects, with their controllers |
//! | `api_server`, `objects`, `requests` | the interface to Kubernetes: what it shows, and what requests do |
//! | `brokers` | the quorum and the partitions |
//! | `admin` | the interface to the brokers |
//! | `events` | what users and faults do |
//! | `rules` | rejects the steps that do harm |
//! | `person` | does what the status asks for |

mod admin;
mod api_server;
mod brokers;
mod events;
mod kubernetes;
mod objects;
mod person;
mod requests;
mod rules;
mod stored;

use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, Mutex};

use chronik_base_threads::lock;
use chronik_logic_data::empty_volumes;
use futures::FutureExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{from_value, json};

pub use self::admin::{DiskLoss, PreRestart, Responds};
pub use self::brokers::MIN_IN_SYNC;
use self::brokers::{Brokers, MOUNTS};
use self::kubernetes::{BROKEN, Kubernetes, SIZE};
pub use self::kubernetes::{Denied, Kind, Phase, Setup};
use self::objects::{CLASS, gibibytes};
pub use self::objects::{broker_of, pod_status};
pub use self::person::Help;
pub use self::requests::ClaimPatch;
use crate::cluster::build::tests::{options, small};
use crate::cluster::names::{self, BOOTSTRAP};
use crate::cluster::observed::racks::testing::spread_over;
use crate::cluster::observed::search::Searches;
use crate::cluster::plan::Lease;
use crate::cluster::reconcile::Reconciler;
use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;
use crate::metrics::Metrics;

pub const BROKERS_MAX: usize = 5;
pub const ZONES: usize = 3;
pub const RETENTION: &str = "log.retention.ms";
const MISMATCH: &str = "the WAL belongs to another disk";

/// What a step has done that it must not.
pub type Harm = String;

/// A planted bug falsifies what passes through the interfaces, which has the effect of removing the check that depends on it.
/// It is given each answer, and each list of objects.
pub type Bug = fn(&World, &mut dyn Any);

/// The process of the operator.
#[derive(Clone, Debug, Default)]
pub struct Operator {
    pub bug: Option<Bug>,
    /// After so many more writes it is killed, and stays down until this is `None` again.
    pub writes_left: Option<usize>,
    searches: Searches,
    /// The requests for nodes and volumes in the last reconciliation, and the objects that they have returned.
    pub reads: (usize, usize),
    /// The reasons of the Events that it has recorded.
    pub events: Vec<String>,
}

impl Operator {
    /// Whether it is still alive for a write, which brings its end closer if it `is_counted`.
    fn may_write(&mut self, is_counted: bool) -> bool {
        let is_alive = self.writes_left != Some(0);
        self.writes_left = self.writes_left.map(|left| left.saturating_sub(is_counted.into()));
        is_alive
    }
}

/// The world during a reconciliation.
struct Model<'a>(RefCell<&'a mut World>);

#[derive(Clone, Debug)]
pub struct World {
    pub now: Timestamp,
    /// The spec and the status.
    pub cluster: ChronikCluster,
    /// The spec's settings.
    pub version: u32,
    pub kubernetes: Kubernetes,
    pub brokers: Brokers,
    pub lease: Lease,
    pub operator: Operator,
    /// The brokers whose last pod the operator has taken from its node.
    stopped: BTreeSet<usize>,
    /// Those that were in service then, and are not again.
    restarting: BTreeSet<usize>,
    /// The volumes of brokers of whose claims the operator has deleted one.
    condemned: BTreeSet<usize>,
    has_left_rack: bool,
    /// Whether the ChronikCluster was created again when no claim was left, so that nothing could tell of the old cluster.
    has_forgotten_cluster: bool,
    /// The first rule that was broken.
    harm: Option<Harm>,
}

/// What clients would find in a [`World`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientView {
    /// For each broker of the StatefulSet, whether it runs.
    pub running: Vec<bool>,
    pub registered: BTreeSet<usize>,
    pub voters: BTreeSet<usize>,
    /// The replicas of each partition, and those that are in sync.
    pub partitions: Vec<(BTreeSet<usize>, BTreeSet<usize>)>,
}

impl World {
    /// A cluster that is ready, with a node for each broker.
    pub fn new(setup: Setup) -> World {
        static READY: Mutex<BTreeMap<Setup, World>> = Mutex::new(BTreeMap::new());
        lock(&READY).entry(setup).or_insert_with(|| World::start(setup)).clone()
    }

    fn start(setup: Setup) -> World {
        let mut cluster = if setup.is_spread { spread_over(&[]) } else { small() };
        let volume = json!({"storageClassName": CLASS, "size": gibibytes(SIZE)});
        let pool = &mut cluster.spec.pools[0];
        pool.replicas = setup.replicas as i32;
        pool.storage = from_value(volume.clone()).unwrap();
        pool.storage.wal_volume = setup.has_wal.then(|| from_value(volume).unwrap());
        pool.storage.disposable = setup.is_disposable;

        let mut world = World {
            now: "2026-01-01T12:00:00Z".parse().unwrap(),
            cluster,
            version: 0,
            kubernetes: Kubernetes { setup, ..Kubernetes::default() },
            brokers: Brokers::default(),
            lease: Lease::Free,
            operator: Operator::default(),
            stopped: BTreeSet::new(),
            restarting: BTreeSet::new(),
            condemned: BTreeSet::new(),
            has_left_rack: false,
            has_forgotten_cluster: false,
            harm: None,
        };
        (0..setup.replicas).for_each(|node| world.kubernetes.add_node(node % ZONES));
        world.run_until_still().unwrap();
        world.brokers.create_topic();
        world.kubernetes.had_two_absent = false;
        world.run_until_still().unwrap();
        assert!(world.is_settled(), "{:?}", world.cluster.status);
        world
    }

    pub fn pool(&mut self) -> &mut Pool {
        &mut self.cluster.spec.pools[0]
    }

    fn wanted(&self) -> usize {
        self.cluster.spec.pools[0].replicas as usize
    }

    fn distort(&self, answer: &mut dyn Any) {
        if let Some(bug) = self.operator.bug {
            bug(self, answer);
        }
    }

    /// Fails with the first rule that has been broken so far.
    pub fn verdict(&self) -> Result<(), Harm> {
        self.harm.clone().map_or(Ok(()), Err)
    }

    /// Runs the operator's reconciler once, unless it is killed.
    pub fn reconcile(&mut self) -> Result<(), Harm> {
        static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::default);
        self.now += SignedDuration::from_secs(1);
        let mut searches = std::mem::take(&mut self.operator.searches);
        if self.operator.writes_left == Some(0) {
            return self.verdict();
        }

        self.operator.reads = (0, 0);
        let model = Model(RefCell::new(self));
        let reconciler =
            Reconciler { kubernetes: &model, brokers: &model, options: &options(), metrics: &METRICS };
        let result = reconciler.reconcile("demo", &mut searches).now_or_never().unwrap();
        if self.operator.writes_left != Some(0) {
            self.operator.searches = searches;
            self.check(|_| result.map(drop).map_err(|e| format!("the reconciliation fails: {e}")));
        }
        self.verdict()
    }

    pub fn is_ready(&self, id: usize) -> bool {
        self.kubernetes.pods.get(&id).is_some_and(|pod| pod.phase == Phase::Ready && !pod.is_terminating)
    }

    /// The next step of Kubernetes, or of a starting broker.
    pub fn advance_pod(&mut self, id: usize) {
        let has_started = self
            .kubernetes
            .pods
            .get(&id)
            .is_some_and(|pod| matches!(pod.phase, Phase::Starting | Phase::Failing(_)));
        self.kubernetes.advance(id, self.now);
        match self.kubernetes.pods.get(&id).filter(|pod| !pod.is_terminating) {
            Some(pod) if pod.node.is_some() => {
                self.stopped.remove(&id);
                if has_started {
                    let phase = self.start_broker(id);
                    self.kubernetes.set_phase(id, phase);
                }
            }
            _ => self.brokers.stop(id),
        }

        if self.kubernetes.volume(id, Kind::Data).is_none() {
            self.brokers.forget_records(id);
        }
        if self.is_ready(id) || self.kubernetes.volume(id, Kind::Data).is_none() {
            self.restarting.remove(&id);
        }
    }

    fn start_broker(&mut self, id: usize) -> Phase {
        let config = &self.kubernetes.config;
        if config.is_broken && !self.brokers.running.contains(&id) {
            return Phase::Failing(format!("unknown setting {BROKEN}"));
        }
        self.kubernetes.pods.get_mut(&id).unwrap().version = config.version;

        let disks: BTreeSet<Option<u32>> = self
            .kubernetes
            .kinds()
            .iter()
            .map(|kind| self.kubernetes.volume(id, *kind).and_then(|volume| volume.disk))
            .collect();
        match disks.first().copied().flatten() {
            _ if disks.len() > 1 => return Phase::Failing(MISMATCH.to_string()),
            Some(disk) if self.brokers.disks.get(&id) != Some(&disk) => {
                return Phase::Failing(MISMATCH.to_string());
            }
            Some(_) => (),
            None => {
                if let Err(phase) = self.format_disk(id) {
                    return phase;
                }
            }
        }

        self.brokers.running.insert(id);
        self.brokers.fence();
        if self.brokers.has_quorum() { Phase::Ready } else { Phase::Starting }
    }

    /// Fails with the phase in which the pod stays.
    fn format_disk(&mut self, id: usize) -> Result<(), Phase> {
        let pod = &self.kubernetes.pods[&id];
        let node = pod.node.unwrap();
        let zone = self.kubernetes.nodes[&node].zone;
        match pod.annotations.get(BOOTSTRAP).map(String::as_str) {
            Some("forbidden") => {
                return Err(Phase::Failing(format!("{}it has had a disk", empty_volumes::report(MOUNTS))));
            }
            Some("allowed") => {
                self.check(World::check_founding);
                self.brokers =
                    Brokers { cluster_id: self.kubernetes.config.cluster_id.clone(), ..Brokers::default() };
                self.lease = Lease::Free;
            }
            Some(seeds) if seeds.starts_with("join") && self.brokers.has_quorum() => (),
            _ => return Err(Phase::Starting),
        }
        if !self.brokers.is_in_sync_elsewhere(id) {
            return Err(Phase::Failing(
                "this broker cannot join the cluster: see `chronik cluster give-up`".to_string(),
            ));
        }

        let disk = self.kubernetes.new_uid();
        for kind in self.kubernetes.kinds() {
            let volume = self.kubernetes.claims[&(id, *kind)].volume.unwrap();
            self.kubernetes.volumes[volume].disk = Some(disk);
        }
        let racks = self.racks();
        self.brokers.join(id, disk, zone, objects::node_name(node));
        self.note_move(racks);
        Ok(())
    }

    /// Everybody takes a step.
    pub fn run_round(&mut self) -> Result<(), Harm> {
        self.reconcile()?;
        for id in 0..BROKERS_MAX {
            self.advance_pod(id);
            self.brokers.advance(id);
        }
        self.check(World::check_racks);
        self.verdict()
    }

    /// Whether the spec has fewer brokers than the StatefulSet.
    pub fn is_shrinking(&self) -> bool {
        self.kubernetes.replicas > self.wanted()
    }

    /// Like [`World::run_round`]. Returns whether anything has changed, apart from the time and the conditions.
    fn run_and_compare(&mut self) -> Result<bool, Harm> {
        let state = |world: &World| {
            let id = world.cluster.status.as_ref().and_then(|status| status.cluster_id.clone());
            (world.kubernetes.clone(), world.brokers.clone(), world.lease.clone(), id)
        };
        let before = state(self);
        self.run_round()?;
        Ok(state(self) != before)
    }

    /// Runs so many rounds of one second. Once nothing happens any more, only the time passes, which is much quicker.
    pub fn run(&mut self, rounds: usize) -> Result<(), Harm> {
        for done in 1..=rounds {
            let status = self.cluster.status.clone();
            if !self.run_and_compare()? && self.cluster.status == status && self.operator.searches.is_empty()
            {
                self.now += SignedDuration::from_secs((rounds - done) as i64);
                break;
            }
        }
        Ok(())
    }

    /// Runs until a round changes nothing. Returns the reasons for which the cluster was `Degraded` while it took records.
    pub fn run_until_still(&mut self) -> Result<BTreeSet<String>, Harm> {
        let mut reasons = BTreeSet::new();
        for _ in 0..200 {
            let was_serving = self.brokers.under_min_isr() == 0;
            let has_changed = self.run_and_compare()?;
            if was_serving && self.brokers.under_min_isr() == 0 {
                reasons.extend(self.condition("Degraded").map(|degraded| degraded.reason.clone()));
            }
            if !has_changed {
                return Ok(reasons);
            }
        }
        Err(format!("never ends: {:?}", self.cluster.status))
    }

    /// A condition of the status, if it is true.
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        let mut conditions = self.cluster.status.iter().flat_map(|status| &status.conditions);
        conditions.find(|condition| condition.type_ == kind && condition.status == "True")
    }

    /// Whether everything is as the spec says, and no operation has left anything behind.
    pub fn is_settled(&self) -> bool {
        let Kubernetes { pods, claims, .. } = &self.kubernetes;
        let is_in_service = |id: usize| {
            let member = self.brokers.members.get(&id);
            self.is_ready(id)
                && pods[&id].version == self.version
                && member.is_some_and(|m| !m.draining && !m.decommissioning)
        };
        let marks =
            [names::NEEDS_SHARE, names::RETIRED, names::REPLACED_WITH, names::STOPPED_POD, names::COPYING];

        self.condition("Ready").is_some()
            && (0..self.wanted()).all(is_in_service)
            && self.brokers.members.len() == self.wanted()
            && claims.iter().all(|((id, _), claim)| {
                (*id < self.wanted() || self.kubernetes.denied.is_some())
                    && marks.iter().all(|mark| !claim.annotations.contains_key(*mark))
            })
            && self.brokers.partitions.iter().all(|p| p.in_sync == p.replicas)
            && self.lease == Lease::Free
    }

    pub fn client_view(&self) -> ClientView {
        let ids = || 0..self.kubernetes.replicas;
        let ready: BTreeSet<usize> = ids().filter(|id| self.is_ready(*id)).collect();
        ClientView {
            running: ids().map(|id| ready.contains(&id)).collect(),
            registered: self.brokers.members.keys().copied().collect(),
            voters: self.brokers.voters(),
            partitions: self
                .brokers
                .partitions
                .iter()
                .map(|p| (p.replicas.clone(), &p.in_sync & &ready))
                .collect(),
        }
    }
}
