//! A person who reads the condition `Degraded`, and does what it or the manual says. Nothing else is known to them.

use kube::ResourceExt;

use super::kubernetes::{BROKEN, Kind, SIZE};
use super::objects::{claim_name, node_name};
use super::{BROKERS_MAX, MISMATCH, World, ZONES};
use crate::cluster::names::{DISCARD_SET_ASIDE, START_EMPTY};

/// What came of a look at the status.
#[derive(Debug, PartialEq, Eq)]
pub enum Help {
    Given,
    /// The status names a procedure that gives records up, and that is not modelled.
    Disaster,
    NoRemedy,
}

impl World {
    pub fn follow_advice(&mut self) -> Help {
        let Some(degraded) = self.condition("Degraded").cloned() else { return Help::NoRemedy };
        let says = |words: &[&str]| words.iter().any(|words| degraded.message.contains(words));
        let before = (self.kubernetes.clone(), self.brokers.clone(), self.cluster.clone());

        if says(&["denied"]) {
            self.kubernetes.denied = None;
        }
        if says(&[BROKEN]) {
            self.break_settings(false);
        }
        if says(&["is reserved"]) {
            self.break_spec(false);
        }
        if let Some((_, id)) = degraded.message.trim_end_matches('`').split_once(&format!("{START_EMPTY}=")) {
            self.cluster.annotations_mut().insert(START_EMPTY.to_string(), id.to_string());
        }
        for (index, node) in &mut self.kubernetes.nodes {
            node.is_cordoned &= !(says(&["kubectl uncordon"]) && says(&[&node_name(*index)]));
        }
        if says(&["bring the node back", "bring nodes"]) {
            self.return_nodes();
        }
        if says(&["set the size back"]) {
            self.set_size(1);
        }
        if says(&["nodeSelector"]) {
            self.select_label(false);
        }
        if says(&["topologySpreadConstraint"]) {
            self.drop_spread();
        }
        for id in 0..BROKERS_MAX {
            self.mend_volumes(id, &degraded.message);
            self.discard_set_aside(id, &degraded.message);
        }

        let has_acted = |world: &World| {
            (&world.kubernetes, &world.brokers, &world.cluster) != (&before.0, &before.1, &before.2)
        };
        if !has_acted(self) && says(&["add a node", "add such a volume", "Unschedulable"]) {
            self.make_room();
        }
        if !has_acted(self) && says(&["give-up"]) {
            self.brokers.delete_unreplicated_topics();
        }
        match has_acted(self) {
            true => Help::Given,
            false if says(&["kubectl chronik recover", "give-up"]) => Help::Disaster,
            false => Help::NoRemedy,
        }
    }

    /// The manual's replacement of a disk on a running node.
    fn mend_volumes(&mut self, id: usize, message: &str) {
        let says = |words: &str| message.contains(&format!("demo-main-{id}{words}"));
        if says(" is marked for deletion") {
            self.delete_pod(id);
        } else if says(&format!(": exit status 1: {MISMATCH}"))
            || says(": exit status 1: the volumes are empty")
            || says(" has no volume, but")
            || says(": Unschedulable Broker ")
        {
            self.delete_claims_and_pod(id, &[Kind::Data, Kind::Wal]);
        }
    }

    /// Gives up the records that a broker has set aside.
    fn discard_set_aside(&mut self, id: usize, message: &str) {
        let command = format!("pvc {} {DISCARD_SET_ASIDE}=1`", claim_name(id, Kind::Data));
        if let Some(claim) =
            self.kubernetes.claims.get_mut(&(id, Kind::Data)).filter(|_| message.contains(&command))
        {
            claim.annotations.insert(DISCARD_SET_ASIDE.to_string(), "1".to_string());
        }
    }

    pub fn delete_claims_and_pod(&mut self, id: usize, kinds: &[Kind]) {
        kinds.iter().for_each(|kind| self.kubernetes.delete_claim(id, *kind));
        self.delete_pod(id);
    }

    /// For a pod that cannot be scheduled, the manual has a list of causes. They are removed in turn.
    fn make_room(&mut self) {
        let is_free = |world: &World, zone: usize| {
            let kubernetes = &world.kubernetes;
            let is_unused = |index: &usize| {
                kubernetes.volumes.iter().all(|volume| volume.node != *index || volume.claim.is_none())
            };
            let is_selected = |has_label: bool| has_label || !kubernetes.template.selects_label;
            let mut nodes = kubernetes.nodes.iter();
            nodes.any(|(index, node)| {
                node.zone == zone && !node.is_cordoned && is_selected(node.has_label) && is_unused(index)
            })
        };
        let full: Vec<usize> = (0..ZONES).filter(|zone| !is_free(self, *zone)).collect();
        if !full.is_empty() {
            full.into_iter().for_each(|zone| self.kubernetes.add_node(zone));
        } else if self.kubernetes.setup.is_static && self.kubernetes.claim_size > SIZE {
            self.set_size(1);
        } else if self.kubernetes.template.selects_label {
            self.select_label(false);
        } else if self.kubernetes.setup.is_spread {
            self.drop_spread();
        } else {
            self.pool().replicas = 3;
        }
    }

    fn drop_spread(&mut self) {
        self.pool().topology_spread_constraints.clear();
        self.kubernetes.setup.is_spread = false;
    }
}
