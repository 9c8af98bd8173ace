//! A model of one pool in Kubernetes, against which the operator's real observation, plan and status run.
//!
//! | module | job |
//! |---|---|
//! | `kubernetes`, `objects` | nodes, volumes, claims and pods, and what the API server shows of them |
//! | `brokers` | the quorum and the partitions |
//! | `operator` | one reconciliation, which may be killed before any write |
//! | `rules` | rejects the steps that do harm |
//! | `person` | does what the status asks for |

mod brokers;
mod kubernetes;
mod objects;
mod operator;
mod person;
mod rules;

use std::collections::BTreeSet;

use chronik_logic_data::empty_volumes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{from_value, json};

pub use self::brokers::MIN_IN_SYNC;
use self::brokers::{Brokers, MOUNTS};
pub use self::kubernetes::{Denied, Kind, Setup};
use self::kubernetes::{Kubernetes, Node, Phase, SIZE, Volume};
use self::objects::{CLASS, LABEL, gibibytes};
pub use self::operator::Bug;
use self::operator::Operator;
pub use self::person::Help;
use crate::cluster::build::tests::small;
use crate::cluster::names::BOOTSTRAP;
use crate::cluster::observed::racks::testing::spread_over;
use crate::cluster::plan::Lease;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Pool, Restart};

pub const BROKERS_MAX: usize = 5;
pub const ZONES: usize = 3;
const MISMATCH: &str = "the WAL belongs to another disk";

/// What a step has done that it must not.
pub type Harm = String;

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
}

/// What clients would find in a [`World`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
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
        let mut cluster = if setup.is_spread { spread_over(&[]) } else { small() };
        let volume = json!({"storageClassName": CLASS, "size": gibibytes(SIZE)});
        let pool = &mut cluster.spec.pools[0];
        pool.replicas = setup.replicas as i32;
        pool.storage = from_value(volume.clone()).unwrap();
        pool.storage.wal_volume = setup.has_wal.then(|| from_value(volume).unwrap());
        pool.storage.disposable = setup.is_disposable;

        let mut world = World {
            now: super::now(),
            cluster,
            version: 0,
            kubernetes: Kubernetes { setup, claim_size: SIZE, ..Kubernetes::default() },
            brokers: Brokers::default(),
            lease: Lease::Free,
            operator: Operator::default(),
            stopped: BTreeSet::new(),
            restarting: BTreeSet::new(),
            condemned: BTreeSet::new(),
            has_left_rack: false,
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

    pub fn select_label(&mut self, selects: bool) {
        self.pool().node_selector =
            selects.then(|| (LABEL.to_string(), "true".to_string())).into_iter().collect();
    }

    /// As a multiple of the first size.
    pub fn set_size(&mut self, factor: u32) {
        let storage = &mut self.pool().storage;
        storage.volume.size = gibibytes(factor * SIZE);
        storage.wal_volume.iter_mut().for_each(|wal| wal.size = gibibytes(factor * SIZE));
    }

    pub fn request_restart(&mut self, id: usize, force: bool) {
        self.now += SignedDuration::from_secs(1);
        let requested_at = k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(self.now);
        self.cluster.spec.restart = Some(Restart { requested_at, broker_ids: vec![id as i32], force });
    }

    /// Adds nodes that take no broker, with volumes that are in use.
    pub fn add_nodes_of_others(&mut self, count: usize, volumes_each: usize) {
        let kubernetes = &mut self.kubernetes;
        for node in (kubernetes.nodes.len() + kubernetes.gone.len()..).take(count) {
            kubernetes.nodes.insert(node, Node { is_cordoned: true, ..Node::default() });
            kubernetes.volumes.extend(vec![Volume { node, claim: Some(0), disk: None }; volumes_each]);
        }
    }

    /// The node of a broker's pod, or else of its claims.
    pub fn node_of(&self, id: usize) -> Option<usize> {
        let Kubernetes { pods, claims, .. } = &self.kubernetes;
        let of_volume = || Some(self.kubernetes.volume(id, Kind::Data)?.node);
        pods.get(&id)
            .and_then(|pod| pod.node)
            .or_else(of_volume)
            .or_else(|| claims.get(&(id, Kind::Data))?.selected_node)
    }

    pub fn set_cordoned(&mut self, id: usize, is_cordoned: bool) {
        if let Some(node) = self.node_of(id).and_then(|node| self.kubernetes.nodes.get_mut(&node)) {
            node.is_cordoned = is_cordoned;
        }
    }

    pub fn delete_pod(&mut self, id: usize) {
        self.brokers.stop(id);
        self.kubernetes.delete_pod(id);
    }

    pub fn crash(&mut self, id: usize) {
        if self.is_ready(id) {
            self.brokers.stop(id);
            self.kubernetes.set_phase(id, Phase::Starting);
        }
    }

    pub fn delete_node(&mut self, id: usize) {
        let Some((index, node)) = self.node_of(id).and_then(|node| self.kubernetes.nodes.remove_entry(&node))
        else {
            return;
        };
        self.kubernetes.gone.insert(index, node);
        let there: Vec<usize> = self
            .kubernetes
            .pods
            .iter()
            .filter(|(_, pod)| pod.node == Some(index))
            .map(|(id, _)| *id)
            .collect();
        there.into_iter().for_each(|id| self.crash(id));
    }

    /// Returns whether any was gone.
    pub fn return_nodes(&mut self) -> bool {
        let gone = std::mem::take(&mut self.kubernetes.gone);
        let any = !gone.is_empty();
        self.kubernetes.nodes.extend(gone);
        any
    }

    /// The node of a broker starts again with empty disks.
    pub fn empty_disk(&mut self, id: usize) {
        let Some(node) = self.node_of(id) else { return };
        for other in (0..BROKERS_MAX).filter(|other| self.node_of(*other) == Some(node)).collect::<Vec<_>>() {
            self.crash(other);
            self.brokers.stop(other);
            self.brokers.forget_records(other);
        }
        self.kubernetes
            .volumes
            .iter_mut()
            .filter(|volume| volume.node == node)
            .for_each(|volume| volume.disk = None);
    }

    fn is_ready(&self, id: usize) -> bool {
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
            Some("allowed") if self.brokers.members.is_empty() => (),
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
        self.check_racks()
    }

    /// Whether the spec has fewer brokers than the StatefulSet.
    pub fn is_shrinking(&self) -> bool {
        self.kubernetes.replicas > self.wanted()
    }

    /// Runs until a round changes nothing. Returns the reasons for which the cluster was `Degraded` while it took records.
    pub fn run_until_still(&mut self) -> Result<BTreeSet<String>, Harm> {
        let mut reasons = BTreeSet::new();
        for _ in 0..200 {
            let state =
                |world: &World| (world.kubernetes.clone(), world.brokers.clone(), world.lease.clone());
            let (before, was_serving) = (state(self), self.brokers.under_min_isr() == 0);
            self.run_round()?;
            if was_serving && self.brokers.under_min_isr() == 0 {
                reasons.extend(self.condition("Degraded").map(|degraded| degraded.reason.clone()));
            }
            if state(self) == before {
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
                && pods[&id].template.version == self.version
                && member.is_some_and(|m| !m.draining && !m.decommissioning)
        };
        let is_unmarked = |name: &String| name.ends_with("disk-uuid") || name.ends_with("mounts");

        self.condition("Ready").is_some()
            && (0..self.wanted()).all(is_in_service)
            && self.brokers.members.len() == self.wanted()
            && claims.iter().all(|((id, _), claim)| {
                (*id < self.wanted() || self.kubernetes.denied.is_some())
                    && claim.annotations.keys().all(is_unmarked)
            })
            && self.brokers.partitions.iter().all(|p| p.in_sync == p.replicas)
            && self.lease == Lease::Free
    }

    pub fn snapshot(&self) -> Snapshot {
        let ids = || 0..self.kubernetes.replicas;
        let ready: BTreeSet<usize> = ids().filter(|id| self.is_ready(*id)).collect();
        Snapshot {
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
