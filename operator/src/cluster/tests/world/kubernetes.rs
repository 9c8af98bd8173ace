//! Kubernetes with one StatefulSet: its controller, the scheduler, a provisioner, and the protection of claims. Pods and claims are
//! known by their broker's id. Each node takes one broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::Timestamp;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use super::objects::size_of;
use super::stored::Stored;
use crate::cluster::desired::storage::deletes_claims;
use crate::cluster::names::MIN_DOMAINS;
use crate::context::fnv;

/// A setting with which no broker starts, and one whose value counts the changes of the spec.
pub const BROKEN: &str = "broken.setting";
pub const VERSION: &str = "num.io.threads";

/// The size of static volumes, and of claims at first, in GiB.
pub const SIZE: u32 = 10;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    pub zone: usize,
    pub is_cordoned: bool,
    /// Whether it has the label that a pool may select.
    pub has_label: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Volume {
    pub node: usize,
    /// The UID of the claim that it is or was bound to.
    pub claim: Option<u32>,
    /// The id that a broker has written to it.
    pub disk: Option<u32>,
    /// Whether its broker has set records aside on it.
    pub has_set_aside: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Data,
    Wal,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Claim {
    pub uid: u32,
    pub created: Timestamp,
    pub size: u32,
    pub volume: Option<usize>,
    pub selected_node: Option<usize>,
    pub annotations: BTreeMap<String, String>,
    pub owners: Vec<OwnerReference>,
    pub is_deleting: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Template {
    pub revision: u64,
    pub selects_label: bool,
    pub min_domains: Option<i32>,
}

/// What a broker reads from the ConfigMap when it starts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config {
    pub cluster_id: String,
    pub version: u32,
    pub is_broken: bool,
}

impl Config {
    pub fn parse(text: &str) -> Config {
        let mut settings: BTreeMap<String, String> = serde_yaml::from_str(text).unwrap();
        Config {
            cluster_id: settings.remove("chronik.cluster.id").unwrap(),
            version: settings.get(VERSION).map_or(0, |version| version.parse().unwrap()),
            is_broken: settings.contains_key(BROKEN),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Phase {
    #[default]
    New,
    Unschedulable,
    /// It has a node, but no container yet.
    Creating,
    Starting,
    Failing(String),
    Ready,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pod {
    pub uid: u32,
    pub created: Timestamp,
    pub template: Template,
    /// Its StatefulSet, unless it is an orphan.
    pub owner: Option<OwnerReference>,
    /// The version of the settings with which its broker has started.
    pub version: u32,
    pub node: Option<usize>,
    /// The node on which the scheduler keeps room for it, already while its volumes are created.
    pub assumed: Option<usize>,
    pub phase: Phase,
    pub is_terminating: bool,
    pub annotations: BTreeMap<String, String>,
}

/// What an admission policy denies.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Denied {
    ClaimDeletions,
    WalDeletions,
    PodDeletions,
    PodCreations,
}

/// What does not change in a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Setup {
    pub replicas: usize,
    pub is_disposable: bool,
    /// Whether volumes are created with their nodes, rather than by a provisioner.
    pub is_static: bool,
    pub has_wal: bool,
    /// Whether the pool requires an even spread over zones.
    pub is_spread: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Kubernetes {
    pub setup: Setup,
    pub nodes: BTreeMap<usize, Node>,
    /// The nodes that were deleted. They may return.
    pub gone: BTreeMap<usize, Node>,
    pub volumes: Vec<Volume>,
    pub claims: BTreeMap<(usize, Kind), Claim>,
    pub pods: BTreeMap<usize, Pod>,
    /// All other objects, by kind and name.
    pub objects: BTreeMap<(String, String), Arc<Stored>>,
    /// The StatefulSet as it was for each revision of its pod template.
    pub revisions: BTreeMap<u64, Arc<Stored>>,
    pub config: Config,
    /// These three are from the StatefulSet, and stay when it is deleted.
    pub replicas: usize,
    pub template: Template,
    pub claim_size: u32,
    pub denied: Option<Denied>,
    pub uids: u32,
    /// Whether a pod was scheduled while another one had no node that counts.
    pub had_two_absent: bool,
}

pub fn set_key() -> (String, String) {
    ("StatefulSet".to_string(), "demo-main".to_string())
}

impl Kubernetes {
    pub fn set(&self) -> Option<&StatefulSet> {
        Some(self.objects.get(&set_key())?.typed())
    }

    /// Its controller processes a changed StatefulSet at once, and adopts the pods of an earlier one.
    pub fn store_set(&mut self, mut object: Value) {
        let revision = fnv(object["spec"]["template"].to_string().as_bytes());
        object["status"] = json!({"replicas": 0, "updateRevision": revision.to_string()});
        let stored = Stored::new(object);
        let set: &StatefulSet = stored.typed();
        let spec = set.spec.as_ref().unwrap();

        let annotations = spec.template.metadata.as_ref().unwrap().annotations.as_ref().unwrap();
        let min_domains = annotations.get(MIN_DOMAINS).map(|count| count.parse().unwrap());
        let selects_label = spec.template.spec.as_ref().unwrap().node_selector.is_some();
        self.template = Template { revision, selects_label, min_domains };
        self.replicas = spec.replicas.unwrap() as usize;
        let claim = spec.volume_claim_templates.as_ref().unwrap()[0].spec.as_ref().unwrap();
        self.claim_size = size_of(&claim.resources.as_ref().unwrap().requests.as_ref().unwrap()["storage"]);

        for pod in self.pods.values_mut().filter(|pod| pod.owner.is_none()) {
            pod.owner = set.controller_owner_ref(&());
        }
        self.revisions.insert(revision, stored.clone());
        self.objects.insert(set_key(), stored);
    }

    /// The controller makes the StatefulSet the owner of a pod's claims if its retention policy says so.
    fn own_claims(&mut self, id: usize) {
        let Some(set) = self.set() else { return };
        let (reference, deletes) = (set.controller_owner_ref(&()).unwrap(), deletes_claims(set));
        for (_, claim) in self.claims.iter_mut().filter(|((owner, _), _)| *owner == id) {
            claim.owners.retain(|owner| *owner != reference);
            claim.owners.extend(deletes.then(|| reference.clone()));
        }
    }

    /// The claims that the garbage collector deletes with the object that has this UID.
    pub fn claims_owned_by(&self, uid: &str) -> Vec<(usize, Kind)> {
        let owned = self.claims.iter().filter(|(_, claim)| claim.owners.iter().any(|owner| owner.uid == uid));
        owned.map(|(key, _)| *key).collect()
    }

    pub fn kinds(&self) -> &'static [Kind] {
        if self.setup.has_wal { &[Kind::Data, Kind::Wal] } else { &[Kind::Data] }
    }

    pub fn new_uid(&mut self) -> u32 {
        self.uids += 1;
        self.uids
    }

    pub fn add_node(&mut self, zone: usize) {
        let node = self.nodes.len() + self.gone.len();
        self.nodes.insert(node, Node { zone, is_cordoned: false, has_label: self.template.selects_label });
        if self.setup.is_static {
            self.volumes.extend(self.kinds().iter().map(|_| Volume { node, ..Volume::default() }));
        }
    }

    pub fn volume(&self, id: usize, kind: Kind) -> Option<&Volume> {
        Some(&self.volumes[self.claims.get(&(id, kind))?.volume?])
    }

    /// A pod without a node is gone at once.
    pub fn delete_pod(&mut self, id: usize) {
        match self.pods.get_mut(&id) {
            Some(pod) if pod.node.is_some() => pod.is_terminating = true,
            _ => _ = self.pods.remove(&id),
        }
        self.release_claims(id);
    }

    pub fn delete_claim(&mut self, id: usize, kind: Kind) {
        self.claims.entry((id, kind)).and_modify(|claim| claim.is_deleting = true);
        self.release_claims(id);
    }

    /// A deleted claim stays as long as a pod with a node uses it.
    fn release_claims(&mut self, id: usize) {
        if self.pods.get(&id).is_none_or(|pod| pod.node.is_none()) {
            self.claims.retain(|(owner, _), claim| *owner != id || !claim.is_deleting);
        }
    }

    /// The next step of Kubernetes for one pod, up to the start of its container.
    pub fn advance(&mut self, id: usize, now: Timestamp) {
        self.provision(id);
        let Some(pod) = self.pods.get(&id).cloned() else { return self.create_pod(id, now) };
        if pod.is_terminating || pod.node.is_some_and(|node| !self.nodes.contains_key(&node)) {
            self.pods.remove(&id);
            return self.release_claims(id);
        }
        if self.set().is_some() && id >= self.replicas {
            return self.delete_pod(id);
        }

        self.create_claims(id, now);
        self.own_claims(id);
        if self.kinds().iter().any(|kind| !self.claims.contains_key(&(id, *kind))) {
            return;
        }
        let is_usable =
            |kind: &Kind| self.volume(id, *kind).is_some() && !self.claims[&(id, *kind)].is_deleting;
        match pod.phase {
            Phase::New | Phase::Unschedulable => self.schedule(id, pod.template),
            Phase::Creating if self.kinds().iter().all(is_usable) => self.set_phase(id, Phase::Starting),
            _ => (),
        }
    }

    pub fn set_phase(&mut self, id: usize, phase: Phase) {
        self.pods.entry(id).and_modify(|pod| pod.phase = phase);
    }

    fn create_pod(&mut self, id: usize, created: Timestamp) {
        let owner = self.set().and_then(|set| set.controller_owner_ref(&()));
        if owner.is_some() && id < self.replicas && self.denied != Some(Denied::PodCreations) {
            self.create_claims(id, created);
            let uid = self.new_uid();
            self.pods.insert(id, Pod { uid, created, template: self.template, owner, ..Pod::default() });
        }
    }

    fn create_claims(&mut self, id: usize, created: Timestamp) {
        for kind in self.kinds() {
            if !self.claims.contains_key(&(id, *kind))
                && let Some(set) = self.set()
            {
                let template = &set.spec.as_ref().unwrap().volume_claim_templates.as_ref().unwrap()[0];
                let (annotations, uid, size) =
                    (template.annotations().clone(), self.new_uid(), self.claim_size);
                self.claims
                    .insert((id, *kind), Claim { uid, created, size, annotations, ..Claim::default() });
            }
        }
    }

    /// The provisioner never gives up a selected node.
    fn provision(&mut self, id: usize) {
        for (_, claim) in
            self.claims.iter_mut().filter(|((owner, _), claim)| *owner == id && claim.volume.is_none())
        {
            if let Some(node) = claim.selected_node.filter(|node| self.nodes.contains_key(node)) {
                claim.volume = Some(self.volumes.len());
                self.volumes.push(Volume { node, claim: Some(claim.uid), ..Volume::default() });
            }
        }
    }

    /// Takes the newest node that fits, and assigns the pod once all its claims are bound.
    fn schedule(&mut self, id: usize, template: Template) {
        let fits = |node: &&usize| self.takes_pod(**node, id, template) && self.has_volumes(**node, id);
        let found = self.nodes.keys().rev().find(fits).copied();
        let phase = if found.is_some() { Phase::New } else { Phase::Unschedulable };
        self.pods.entry(id).and_modify(|pod| (pod.assumed, pod.phase) = (found, phase));
        let Some(node) = found else { return };
        let is_present = |other: usize| {
            let pod = self.pods.get(&other).filter(|pod| !pod.is_terminating);
            pod.and_then(|pod| self.nodes.get(&pod.node?))
                .is_some_and(|node| node.has_label || !template.selects_label)
        };
        self.had_two_absent |= !(0..self.replicas).filter(|other| *other != id).all(is_present);

        for kind in self.kinds() {
            let claim = self.claims.get_mut(&(id, *kind)).unwrap();
            if claim.volume.is_none() && self.setup.is_static {
                let free = self
                    .volumes
                    .iter()
                    .position(|volume| volume.node == node && volume.claim.is_none())
                    .unwrap();
                (claim.volume, self.volumes[free].claim) = (Some(free), Some(claim.uid));
            } else if claim.volume.is_none() {
                claim.selected_node = Some(node);
            }
        }
        if self.kinds().iter().all(|kind| self.volume(id, *kind).is_some()) {
            self.pods.entry(id).and_modify(|pod| (pod.node, pod.phase) = (Some(node), Phase::Creating));
        }
    }

    fn has_volumes(&self, node: usize, id: usize) -> bool {
        let claims = || self.kinds().iter().map(|kind| &self.claims[&(id, *kind)]);
        let home =
            |claim: &Claim| claim.volume.map(|volume| self.volumes[volume].node).or(claim.selected_node);
        let unbound = || claims().filter(|claim| claim.volume.is_none());
        claims().all(|claim| home(claim).is_none_or(|home| home == node))
            && (!self.setup.is_static
                || (unbound().count() <= self.free_volumes(node)
                    && unbound().all(|claim| claim.size <= SIZE)))
    }

    pub fn free_volumes(&self, node: usize) -> usize {
        self.volumes.iter().filter(|volume| volume.node == node && volume.claim.is_none()).count()
    }

    /// Whether a node takes a pod of this broker, apart from its volumes.
    pub fn takes_pod(&self, node: usize, id: usize, template: Template) -> bool {
        let is_selected = |node: &Node| node.has_label || !template.selects_label;
        let others = || self.pods.iter().filter(|(other, _)| **other != id).map(|(_, pod)| pod);
        let Some(own) = self.nodes.get(&node) else { return false };
        if own.is_cordoned || !is_selected(own) || others().any(|pod| pod.assumed == Some(node)) {
            return false;
        }

        let pods_in = |zone: usize| {
            let nodes =
                others().filter(|pod| !pod.is_terminating).filter_map(|pod| self.nodes.get(&pod.assumed?));
            nodes.filter(|node| node.zone == zone && is_selected(node)).count()
        };
        let zones: BTreeSet<usize> =
            self.nodes.values().filter(|node| is_selected(node)).map(|node| node.zone).collect();
        let has_all_zones = zones.len() as i32 >= template.min_domains.unwrap_or(1);
        let least = zones.iter().map(|zone| pods_in(*zone)).min().filter(|_| has_all_zones).unwrap_or(0);
        !self.setup.is_spread || pods_in(own.zone) <= least
    }
}
