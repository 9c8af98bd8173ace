//! What the operator must never do. The rules are judged by what has really happened, not by what the operator has read.

use std::collections::BTreeSet;

use super::kubernetes::{Kind, Phase, Pod, Template};
use super::{Harm, World};
use crate::cluster::plan::{Action, Cause, Decision, Delete, Lease};

fn check(holds: bool, otherwise: &str) -> Result<(), Harm> {
    if holds { Ok(()) } else { Err(otherwise.to_string()) }
}

impl World {
    pub(super) fn check_decision(&self, decision: &Decision) -> Result<(), Harm> {
        let Some(operation) = decision.operation() else { return Ok(()) };
        let id = operation.broker_id as usize;
        check(!operation.blocked_by.is_empty(), "waits without a reason")?;
        match decision {
            Decision::Delete(delete) if !delete.forced => self.check_restart(id, delete),
            Decision::Act(Action::Begin(_) | Action::Undo(_), _) => {
                check(self.lease == Lease::Ours(1), "without the lease")
            }
            Decision::Act(Action::Retire(_), _) => {
                check(self.brokers.held_by(id).count() == 0, "retired with replicas")?;
                self.check_stop(id)
            }
            Decision::Act(Action::AcceptEmptyDisk { .. }, _) => self.check_records_survive(id),
            Decision::Act(Action::RaiseFeatureLevel(_), _) => {
                Err("the feature level raised without need".to_string())
            }
            _ => Ok(()),
        }
    }

    fn check_restart(&self, id: usize, delete: &Delete) -> Result<(), Harm> {
        self.check_stop(id)?;
        if !self.is_ready(id) || delete.cause == Cause::Evicted {
            return Ok(());
        }
        let kubernetes = &self.kubernetes;
        let has_node = |other: usize| kubernetes.pods.get(&other).is_some_and(|pod| pod.node.is_some());
        check((0..kubernetes.replicas).all(has_node), "restarted while a pod waits for a node")?;

        let node = kubernetes.pods[&id].node.unwrap();
        check(kubernetes.takes_pod(node, id, kubernetes.template), "stopped a broker that could not return")
    }

    fn check_stop(&self, id: usize) -> Result<(), Harm> {
        if !self.is_ready(id) {
            return Ok(());
        }
        check(!self.brokers.is_needed(id), "below min ISR")?;
        // A broker that leaves may be in the way of the other one.
        check(self.restarting.is_empty() || id >= self.wanted(), "two brokers down")?;
        check(self.lease == Lease::Ours(1), "without the lease")
    }

    /// Notes that the operator is about to delete a pod.
    pub(super) fn note_stop(&mut self, id: usize, decision: &Decision) {
        if self.kubernetes.pods.get(&id).is_some_and(|pod| pod.node.is_some()) {
            self.stopped.insert(id);
        }
        if self.is_ready(id) && matches!(decision, Decision::Delete(delete) if delete.cause != Cause::Evicted)
        {
            self.restarting.insert(id);
        }
    }

    pub(super) fn check_claim_deletion(&mut self, id: usize, kind: Kind) -> Result<(), Harm> {
        let kubernetes = &self.kubernetes;
        let is_live = kubernetes.pods.get(&id).is_some_and(|pod| pod.phase == Phase::Ready);
        check(!is_live, "a claim deleted under a live pod")?;
        let volumes: Vec<usize> = kubernetes
            .kinds()
            .iter()
            .filter_map(|kind| kubernetes.claims.get(&(id, *kind))?.volume)
            .collect();

        let own = kubernetes.claims[&(id, kind)].volume;
        let has_records = own.is_some_and(|volume| kubernetes.volumes[volume].disk.is_some());
        if has_records && self.brokers.members.contains_key(&id) {
            self.check_records_survive(id)?;
            let is_on_lost_node = volumes
                .iter()
                .any(|volume| !kubernetes.nodes.contains_key(&kubernetes.volumes[*volume].node));
            if !is_on_lost_node && !self.condemned.contains(&own.unwrap()) {
                self.check_drained(id, kubernetes.volumes[own.unwrap()].node)?;
            }
        }
        self.condemned.extend(volumes);
        Ok(())
    }

    fn check_records_survive(&self, id: usize) -> Result<(), Harm> {
        let only: BTreeSet<usize> = [id].into();
        check(self.brokers.partitions.iter().all(|p| p.complete != only), "records lost")
    }

    /// A disk that still exists may be given up only for a drain.
    fn check_drained(&self, id: usize, node: usize) -> Result<(), Harm> {
        let kubernetes = &self.kubernetes;
        check(
            kubernetes.setup.is_disposable && kubernetes.nodes[&node].is_cordoned,
            "a healthy disk given up",
        )?;
        check(!self.stopped.contains(&id), "its own restart taken for a drain")?;
        check(self.brokers.under_min_isr() == 0, "a drained disk given up below min ISR")?;

        let has_successor = |other: &usize| {
            kubernetes.takes_pod(*other, id, kubernetes.template)
                && kubernetes.free_volumes(*other) >= kubernetes.kinds().len()
        };
        check(
            !kubernetes.setup.is_static || kubernetes.nodes.keys().any(has_successor),
            "a disk given up without a successor",
        )
    }

    /// An eviction that the disruption budget allows.
    pub fn evict(&mut self, id: usize) -> Result<(), Harm> {
        let are_others_in_sync = |in_sync: &BTreeSet<usize>, replicas: &BTreeSet<usize>| {
            replicas.iter().all(|other| *other == id || in_sync.contains(other))
        };
        let is_safe = self.brokers.partitions.iter().all(|p| are_others_in_sync(&p.in_sync, &p.replicas));
        self.delete_pod(id);
        check(is_safe || !self.kubernetes.setup.is_disposable, "evicted while a replica is behind")
    }

    /// How many zones have brokers.
    pub(super) fn racks(&self) -> usize {
        self.brokers.members.values().map(|member| &member.rack).collect::<BTreeSet<_>>().len()
    }

    /// Notes that a broker has joined with a new disk. To the scheduler, the zone of a pod without a node is empty, so nothing is
    /// promised once two pods have been without one.
    pub(super) fn note_move(&mut self, racks_before: usize) {
        self.has_left_rack |=
            self.kubernetes.setup.is_spread && !self.kubernetes.had_two_absent && self.racks() < racks_before;
    }

    pub(super) fn check_racks(&self) -> Result<(), Harm> {
        check(!self.has_left_rack, "a broker has left its rack")
    }

    /// Whether only the `minDomains` of its pod keeps a broker from the node of its volume.
    pub fn is_held_by_racks(&self) -> bool {
        let kubernetes = &self.kubernetes;
        let is_held = |(id, pod): (&usize, &Pod)| {
            let Some(volume) = kubernetes.volume(*id, Kind::Data).filter(|_| pod.node.is_none()) else {
                return false;
            };
            let takes = |template| kubernetes.takes_pod(volume.node, *id, template);
            !takes(pod.template) && takes(Template { min_domains: None, ..pod.template })
        };
        kubernetes.denied.is_none() && kubernetes.pods.iter().any(is_held)
    }

    /// Whether a broker waits only for the node of one that the spec no longer has.
    pub fn waits_for_leaving_broker(&self) -> bool {
        let kubernetes = &self.kubernetes;
        let down: Vec<usize> = (0..kubernetes.replicas).filter(|id| !self.is_ready(*id)).collect();
        let [id] = down[..] else { return false };
        let is_free_to_move = kubernetes.kinds().iter().all(|kind| kubernetes.volume(id, *kind).is_none());

        let would_get_node = |leaving: usize| {
            let mut afterwards = kubernetes.clone();
            let node = afterwards.pods.remove(&leaving).and_then(|pod| pod.node);
            node.is_some_and(|node| afterwards.takes_pod(node, id, kubernetes.template))
        };
        id < self.wanted()
            && is_free_to_move
            && !kubernetes.setup.is_static
            && kubernetes.denied.is_none()
            && kubernetes.claims.values().all(|claim| !claim.is_deleting)
            && self.brokers.under_min_isr() == 0
            && (self.wanted()..kubernetes.replicas).any(would_get_node)
    }
}
