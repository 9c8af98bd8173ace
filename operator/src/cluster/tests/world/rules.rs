//! What the operator must never do. The rules are judged by what has really happened, not by what the operator has read.

use std::collections::BTreeSet;

use kube::ResourceExt;

use super::kubernetes::{Claim, Config, Kind, Phase, Pod, Template};
use super::{BROKERS_MAX, Harm, RETENTION, World};
use crate::cluster::interface::Change;
use crate::cluster::names::{DISCARD_SET_ASIDE, START_EMPTY};
use crate::cluster::plan::Lease;
use crate::crd::cluster::DeletionPolicy;

fn check(holds: bool, otherwise: &str) -> Result<(), Harm> {
    if holds { Ok(()) } else { Err(otherwise.to_string()) }
}

impl World {
    /// Notes the first rule that is broken.
    pub(super) fn check(&mut self, rule: impl FnOnce(&World) -> Result<(), Harm>) {
        if self.harm.is_none() {
            self.harm = rule(self).err();
        }
    }

    pub(super) fn check_status(&self) -> Result<(), Harm> {
        let operation = self.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
        check(operation.is_none_or(|operation| !operation.blocked_by.is_empty()), "waits without a reason")
    }

    pub(super) fn check_lease(&self) -> Result<(), Harm> {
        check(self.lease == Lease::Ours(1), "without the lease")
    }

    pub(super) fn check_change(change: &Change) -> Result<(), Harm> {
        match change {
            Change::RaiseFeatureLevel(_) => Err("the feature level raised without need".to_string()),
            Change::AlterDefaults(changes) => {
                check(!changes.contains(&(RETENTION.to_string(), None)), "the retention removed")
            }
            _ => Ok(()),
        }
    }

    /// A broker that restarts by itself reads the ConfigMap, too.
    pub(super) fn check_config(&self, config: &Config) -> Result<(), Harm> {
        let is_any_ready = (0..BROKERS_MAX).any(|id| self.is_ready(id) && id < self.kubernetes.replicas);
        check(!config.is_broken || !is_any_ready, "settings applied with which no broker starts")
    }

    pub(super) fn check_set(&self) -> Result<(), Harm> {
        let template = &self.kubernetes.set().unwrap().spec.as_ref().unwrap().template;
        let resources = template.spec.as_ref().unwrap().containers[0].resources.as_ref();
        check(
            resources.is_some_and(|resources| resources.requests.is_some()),
            "brokers without resource requests",
        )
    }

    pub(super) fn check_retirement(&self, id: usize) -> Result<(), Harm> {
        check(self.brokers.held_by(id).count() == 0, "retired with replicas")?;
        self.check_stop(id)
    }

    /// A broker is about to found a cluster on an empty disk.
    pub(super) fn check_founding(&self) -> Result<(), Harm> {
        if self.brokers.partitions.is_empty() {
            return Ok(());
        }
        let old_id = &self.brokers.cluster_id;
        check(self.kubernetes.config.cluster_id != *old_id, "founded twice")?;
        let is_confirmed = self.cluster.annotations().get(START_EMPTY) == Some(old_id);
        check(is_confirmed || self.has_forgotten_cluster, "an empty start without confirmation")
    }

    /// The owners of the claims, once the operator has seen the deletion policy.
    pub(super) fn check_owners(&self) -> Result<(), Harm> {
        let owned = self.kubernetes.claims_owned_by(&self.cluster.uid().unwrap());
        let mut claims = self.kubernetes.claims.iter().filter(|(_, claim)| !claim.is_deleting);
        match self.cluster.spec.deletion_policy {
            DeletionPolicy::Retain => check(
                claims.all(|(key, _)| !owned.contains(key)),
                "a retained claim deleted with the cluster",
            ),
            DeletionPolicy::Delete => check(
                claims.all(|(key, _)| owned.contains(key) || !self.is_ready(key.0)),
                "a claim outlives a cluster that deletes its claims",
            ),
        }
    }

    pub(super) fn check_pod_deletion(&self, id: usize) -> Result<(), Harm> {
        let is_forced = self.cluster.spec.restart.as_ref().is_some_and(|restart| {
            restart.force
                && restart.broker_ids.contains(&(id as i32))
                && self.kubernetes.pods[&id].created < restart.requested_at.0
        });
        if is_forced {
            return Ok(());
        }
        self.check_stop(id)?;
        // A leaving broker may be stopped for good, to free its node.
        if !self.is_ready(id) || id >= self.wanted() {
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
        // A broker that leaves may be in the way of the other one.
        check(self.restarting.is_empty() || id >= self.wanted(), "two brokers down")?;
        check(!self.brokers.is_needed(id), "below min ISR")?;
        self.check_lease()
    }

    /// Notes that the operator is about to delete a pod.
    pub(super) fn note_stop(&mut self, id: usize) {
        if self.kubernetes.pods.get(&id).is_some_and(|pod| pod.node.is_some()) {
            self.stopped.insert(id);
        }
        if self.is_ready(id) && id < self.wanted() {
            self.restarting.insert(id);
        }
    }

    /// Whether a broker's disk has records that were set aside, and that no person has given up.
    fn needs_set_aside(&self, id: usize) -> bool {
        self.kubernetes.volume(id, Kind::Data).is_some_and(|volume| volume.has_set_aside)
            && !self.kubernetes.claims[&(id, Kind::Data)].annotations.contains_key(DISCARD_SET_ASIDE)
    }

    /// The volumes of a broker's claims.
    fn volumes_of(&self, id: usize) -> Vec<usize> {
        let kubernetes = &self.kubernetes;
        kubernetes.kinds().iter().filter_map(|kind| kubernetes.claims.get(&(id, *kind))?.volume).collect()
    }

    pub(super) fn check_claim_deletion(&self, id: usize, kind: Kind) -> Result<(), Harm> {
        let kubernetes = &self.kubernetes;
        let is_live = kubernetes.pods.get(&id).is_some_and(|pod| pod.phase == Phase::Ready);
        check(!is_live, "a claim deleted under a live pod")?;
        let own = kubernetes.claims[&(id, kind)].volume;
        let Some(own) = own.filter(|volume| kubernetes.volumes[*volume].disk.is_some()) else {
            return Ok(());
        };

        let is_on_lost_node = self
            .volumes_of(id)
            .iter()
            .any(|volume| !kubernetes.nodes.contains_key(&kubernetes.volumes[*volume].node));
        let is_given_up_now = !is_on_lost_node && !self.condemned.contains(&own);
        check(
            !(is_given_up_now && kind == Kind::Data && self.needs_set_aside(id)),
            "records that were set aside deleted",
        )?;
        if self.brokers.members.contains_key(&id) {
            self.check_records_survive(id)?;
            if is_given_up_now {
                self.check_drained(id, kubernetes.volumes[own].node)?;
            }
        }
        Ok(())
    }

    /// Notes that the operator is about to delete a claim.
    pub(super) fn note_claim_deletion(&mut self, id: usize) {
        self.condemned.extend(self.volumes_of(id));
    }

    pub(super) fn check_records_survive(&self, id: usize) -> Result<(), Harm> {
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

    /// An eviction that the disruption budget has allowed. A disposable disk is destroyed soon afterwards.
    pub(super) fn check_eviction(&self, id: usize) -> Result<(), Harm> {
        let volume = self.kubernetes.volume(id, Kind::Data).filter(|volume| volume.disk.is_some());
        if volume.is_none() || !self.kubernetes.setup.is_disposable {
            return Ok(());
        }
        let are_others_in_sync = |in_sync: &BTreeSet<usize>, replicas: &BTreeSet<usize>| {
            replicas.iter().all(|other| *other == id || in_sync.contains(other))
        };
        let is_safe = self.brokers.partitions.iter().all(|p| are_others_in_sync(&p.in_sync, &p.replicas));
        check(is_safe, "evicted while a replica is behind")?;
        check(!self.needs_set_aside(id), "evicted with records that were set aside")?;

        let spec = &self.cluster.spec;
        let is_blocked = spec.pools[0].pod_template.is_some();
        check(!spec.paused && !is_blocked, "evicted although it would get no new disk")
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

    /// Whether the operator has deleted a claim of a broker, and keeps another of the same disk although nothing prevents its
    /// deletion. No broker can start with that.
    pub fn has_half_replaced_disk(&self) -> bool {
        let is_condemned = |claim: &Claim| {
            !claim.is_deleting && claim.volume.is_some_and(|own| self.condemned.contains(&own))
        };
        let mut claims = self.kubernetes.claims.iter().filter(|((id, _), _)| *id < self.wanted());
        self.kubernetes.denied.is_none()
            && self.may_replace_disks()
            && claims.any(|(_, claim)| is_condemned(claim))
    }

    /// Whether the spec lets the operator work, and the brokers can answer for their disks.
    fn may_replace_disks(&self) -> bool {
        self.cluster.spec.pools[0].pod_template.is_none()
            && self.brokers.has_quorum()
            && self.brokers.under_min_isr() == 0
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
