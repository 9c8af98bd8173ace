//! A model of one pool with its nodes, pods, claims and partitions. It carries out the planner's decisions, and rejects those that do harm.

use std::collections::BTreeSet;

use super::*;

pub const BROKERS_MAX: usize = 5;
const PARTITIONS: usize = 4;
pub const MIN_IN_SYNC: usize = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Missing,
    Unscheduled,
    Starting,
    Ready,
    Terminating,
}

#[derive(Clone, Debug, Default)]
struct Slot {
    phase: Phase,
    version: u32,
    /// The node of its volumes, from its first scheduling on. A lost node is replaced by one with the same number.
    node: Option<usize>,
    /// Whether its pod is on that node.
    is_scheduled: bool,
    /// Data and WAL, each with whether a broker has used it.
    claims: [Option<(Claim, bool)>; 2],
    /// Since when the node of the data volume is lost.
    lost: Option<Timestamp>,
    loss: Loss,
    member: Option<ClusterBroker>,
    needs_share: bool,
    retired: bool,
    stopped_by_operator: bool,
}

impl Slot {
    fn is_used(&self, claim: usize) -> bool {
        self.claims[claim].as_ref().is_some_and(|(_, used)| *used)
    }
}

#[derive(Clone, Debug)]
struct Partition {
    replicas: BTreeSet<usize>,
    target: BTreeSet<usize>,
    in_sync: BTreeSet<usize>,
    /// The replicas with all acknowledged records.
    complete: BTreeSet<usize>,
}

#[derive(Clone, Debug, Default)]
pub struct World {
    /// The spec.
    pub replicas: usize,
    pub version: u32,
    /// How many nodes there are. Each takes one broker.
    pub nodes: usize,
    pub is_disposable: bool,
    pub lease: Lease,
    pub now: Timestamp,
    slots: [Slot; BROKERS_MAX],
    partitions: Vec<Partition>,
    uids: u32,
}

/// What clients would find in a [`World`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// For each broker of the StatefulSet, whether it runs.
    pub running: Vec<bool>,
    pub registered: BTreeSet<usize>,
    /// The replicas of each partition, and those that are in sync.
    pub partitions: Vec<(BTreeSet<usize>, BTreeSet<usize>)>,
}

fn check(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_string()) }
}

fn even(partition: usize, brokers: usize) -> BTreeSet<usize> {
    (0..3).map(|n| (partition + n) % brokers).collect()
}

impl World {
    pub fn new(replicas: usize) -> World {
        let mut world =
            World { replicas, nodes: replicas, lease: Lease::Free, now: now(), ..World::default() };
        (0..3).for_each(|_| (0..replicas).for_each(|id| world.advance_pod(id)));
        let partition = |all: BTreeSet<usize>| Partition {
            replicas: all.clone(),
            target: all.clone(),
            in_sync: all.clone(),
            complete: all,
        };
        world.partitions = (0..PARTITIONS).map(|n| partition(even(n, replicas))).collect();
        world
    }

    /// The replicas of the StatefulSet.
    fn running(&self) -> usize {
        let used = self.slots.iter().rposition(|slot| slot.is_used(0)).map_or(0, |id| id + 1);
        used.max(self.replicas).min(self.slots.iter().position(|slot| slot.retired).unwrap_or(BROKERS_MAX))
    }

    fn occupant(&self, node: usize) -> Option<usize> {
        self.slots.iter().position(|slot| slot.is_scheduled && slot.node == Some(node))
    }

    /// The scheduler does not know that a free node has the volumes of a broker without a pod.
    fn free_node(&self, id: usize) -> Option<usize> {
        let is_lost =
            |node: usize| self.slots.iter().any(|slot| slot.lost.is_some() && slot.node == Some(node));
        let fits = |node: &usize| self.slots[id].node.is_none_or(|own| own == *node);
        (0..self.nodes).filter(fits).find(|node| !is_lost(*node) && self.occupant(*node).is_none())
    }

    fn shares_node(&self, id: usize) -> bool {
        let node = self.slots[id].node;
        node.is_some() && self.slots.iter().filter(|slot| slot.node == node).count() > 1
    }

    /// Whether the spec cannot be fulfilled.
    pub fn lacks_nodes(&self) -> bool {
        self.slots[..self.replicas].iter().any(|slot| !slot.is_scheduled && slot.lost.is_none())
    }

    fn set_phase(&mut self, id: usize, phase: Phase) {
        self.slots[id].is_scheduled &= phase != Phase::Missing;
        self.slots[id].phase = phase;
        self.slots[id].member.iter_mut().for_each(|member| member.fenced = phase != Phase::Ready);
        self.partitions.iter_mut().for_each(|p| _ = p.in_sync.remove(&id));
    }

    pub fn crash(&mut self, id: usize) {
        if self.slots[id].phase == Phase::Ready {
            self.set_phase(id, Phase::Starting);
        }
    }

    pub fn set_lost(&mut self, id: usize, is_lost: bool) {
        if is_lost && self.shares_node(id) {
            return;
        }
        self.slots[id].lost = (is_lost && self.slots[id].is_used(0)).then_some(self.now);
        self.slots[id].loss = Loss::NodeLost;
        if is_lost {
            self.set_phase(id, Phase::Missing);
        }
    }

    /// A disposable disk is lost although its Node exists.
    pub fn take_disk(&mut self, id: usize, loss: Loss) {
        if self.is_disposable && self.slots[id].phase == Phase::Ready {
            self.set_lost(id, true);
            self.slots[id].loss = loss;
        }
    }

    /// An eviction that the disruption budget allows.
    pub fn evict(&mut self, id: usize) -> Result<(), String> {
        self.take_disk(id, Loss::Drained);
        let is_evicted = self.slots[id].loss == Loss::Drained && self.slots[id].lost.is_some();
        let are_others_in_sync =
            |p: &Partition| p.replicas.iter().all(|other| *other == id || p.in_sync.contains(other));
        check(
            !is_evicted || self.partitions.iter().all(are_others_in_sync),
            "evicted while a replica is behind",
        )
    }

    pub fn under_min_isr(&self) -> i64 {
        self.partitions.iter().filter(|p| p.in_sync.len() < MIN_IN_SYNC).count() as i64
    }

    /// The next step of Kubernetes or of a starting broker.
    pub fn advance_pod(&mut self, id: usize) {
        let (is_wanted, free_node) = (id < self.running(), self.free_node(id));
        let slot = &mut self.slots[id];
        for claim in slot.claims.iter_mut().filter(|claim| is_wanted && claim.is_none()) {
            self.uids += 1;
            *claim = Some((Claim { uid: self.uids.to_string(), ..Claim::default() }, false));
        }
        let next = match slot.phase {
            Phase::Terminating => Phase::Missing,
            Phase::Missing if is_wanted => {
                slot.version = self.version;
                Phase::Unscheduled
            }
            Phase::Missing => {
                // The operator deletes the claims of brokers that have never started.
                slot.node = slot.node.filter(|_| slot.is_used(0));
                return;
            }
            _ if !is_wanted => Phase::Terminating,
            Phase::Unscheduled if free_node.is_some() => {
                (slot.node, slot.is_scheduled) = (free_node, true);
                Phase::Starting
            }
            // No broker starts with volumes that do not belong together.
            Phase::Starting if slot.is_used(0) == slot.is_used(1) => {
                slot.needs_share |= slot.member.is_none();
                slot.member.get_or_insert_default();
                slot.claims.iter_mut().flatten().for_each(|(_, used)| *used = true);
                slot.stopped_by_operator = false;
                Phase::Ready
            }
            _ => return,
        };
        self.set_phase(id, next);
    }

    /// The next step of the brokers for the replicas of this one.
    pub fn advance_replicas(&mut self, id: usize) {
        let Some(member) = self.slots[id].member.clone() else { return };
        let takes_replicas = |other: &usize| {
            self.slots[*other].member.as_ref().is_some_and(|m| !m.fenced && !m.decommissioning)
        };
        for p in self.partitions.iter_mut().filter(|p| p.replicas.contains(&id)) {
            let spare = (0..BROKERS_MAX).filter(takes_replicas).find(|other| !p.target.contains(other));
            if let Some(spare) = spare.filter(|_| member.decommissioning && p.target.remove(&id)) {
                p.target.insert(spare);
                p.replicas.insert(spare);
            }
            p.in_sync.remove(&id);
            let can_catch_up = !member.fenced && (!p.in_sync.is_empty() || p.complete.contains(&id));
            if can_catch_up && (!member.draining || p.in_sync.len() < MIN_IN_SYNC) {
                p.in_sync.insert(id);
            }
            if p.target.is_subset(&p.in_sync) {
                (p.replicas, p.in_sync) = (p.target.clone(), p.target.clone());
            }
            if p.in_sync.len() >= MIN_IN_SYNC {
                p.complete.clear();
            }
            p.complete.extend(&p.in_sync);
        }
    }

    fn held_by(&self, id: usize) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(move |p| p.replicas.contains(&id))
    }

    fn is_needed(&self, id: usize) -> bool {
        self.held_by(id).any(|p| p.in_sync.contains(&id) && p.in_sync.len() <= MIN_IN_SYNC)
    }

    pub fn has_offline_partitions(&self) -> bool {
        self.partitions.iter().any(|p| p.in_sync.is_empty())
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            running: self.slots[..self.running()].iter().map(|slot| slot.phase == Phase::Ready).collect(),
            registered: (0..self.running()).filter(|id| self.slots[*id].member.is_some()).collect(),
            partitions: self.partitions.iter().map(|p| (p.replicas.clone(), p.in_sync.clone())).collect(),
        }
    }

    pub fn brokers(&self) -> Vec<Broker> {
        let exists =
            |id: &usize| *id < self.running() || self.slots[*id].retired || self.slots[*id].member.is_some();
        (0..BROKERS_MAX).filter(exists).map(|id| self.broker(id)).collect()
    }

    fn broker(&self, id: usize) -> Broker {
        let (slot, retired) = (&self.slots[id], id >= self.running());
        let is_failing = slot.phase == Phase::Unscheduled || slot.is_used(0) != slot.is_used(1);
        let pod = PodFacts {
            node: slot.is_scheduled.then(String::new),
            ready: slot.phase == Phase::Ready,
            terminating: slot.phase == Phase::Terminating,
            not_running: is_failing.then(|| NotRunning::Failing("down".into())),
            ..pod(id as i32, if slot.version == self.version { "new" } else { "old" })
        };
        let answer = |safe| Some(Ok(SafetyCheck { safe, ..SafetyCheck::default() }));
        let is_decommissioning = slot.member.as_ref().is_some_and(|member| member.decommissioning);
        let done = self.held_by(id).all(|p| !is_decommissioning && !p.in_sync.contains(&id));
        let caught_up = self.held_by(id).all(|p| p.in_sync.contains(&id));
        let usual = broker(id as i32);
        let claims = || slot.claims.iter().flatten().map(|(claim, _)| claim);
        let is_gone = |uid: &String| claims().all(|claim| claim.uid != *uid);
        let half_replaced = (claims().flat_map(|claim| &claim.replaced_with).any(is_gone))
            .then(|| LostDisk { loss: Loss::HalfReplaced, ..LostDisk::default() });
        // Nothing but its registration is known of a broker that has neither a place in the StatefulSet nor a disk.
        let is_known = !retired || slot.retired;
        Broker {
            pod: (slot.phase != Phase::Missing && is_known).then_some(pod),
            wanted: usual.wanted.clone().filter(|_| !retired),
            pre_restart: answer(!self.is_needed(id)),
            disk_loss: answer(self.held_by(id).all(|p| p.in_sync.iter().any(|other| *other != id))),
            post_restart: Some(Ok(PostRestart { caught_up, ..PostRestart::default() })),
            progress: Some(Ok(Progress { done, ..Progress::default() })),
            displaced_by: (slot.node.and_then(|node| self.occupant(node)))
                .filter(|_| slot.phase == Phase::Unscheduled)
                .map_or(Vec::new(), |other| vec![other as i32]),
            member: slot.member.clone(),
            joining: slot.member.is_none() && !slot.is_used(0),
            has_disk: slot.is_used(0),
            is_disposable: self.is_disposable,
            needs_share: slot.needs_share,
            leaving: retired || id >= self.replicas,
            retired,
            claims: slot
                .claims
                .iter()
                .flatten()
                .filter(|_| is_known)
                .map(|(claim, _)| claim.clone())
                .collect(),
            lost: half_replaced.or(slot.lost.filter(|_| slot.phase == Phase::Unscheduled).map(|since| {
                LostDisk {
                    node: "n".into(),
                    loss: slot.loss,
                    gets_new_volumes: false,
                    since,
                    ..LostDisk::default()
                }
            })),
            ..usual
        }
    }

    pub fn spread(&self) -> Spread {
        let uneven = (0..PARTITIONS).filter(|n| self.partitions[*n].target != even(*n, self.replicas));
        Spread {
            moves: uneven.map(|n| Move { topic: "t".into(), partition: n as i32, replicas: None }).collect(),
            moving: self.partitions.iter().filter(|p| p.replicas != p.target).count() as u64,
            ..Spread::default()
        }
    }

    fn stop(&mut self, id: usize) -> Result<(), String> {
        if self.slots[id].phase == Phase::Ready {
            check(!self.is_needed(id), "below min ISR")?;
            // Unless the other one can only start when a broker has left.
            let is_down = |other: usize| {
                self.slots[other].stopped_by_operator && (id < self.replicas || !self.shares_node(other))
            };
            check(!(0..BROKERS_MAX).any(is_down), "two brokers down")?;
            check(self.lease == Lease::Ours(1), "without the lease")?;
            self.slots[id].stopped_by_operator = true;
        }
        self.set_phase(id, Phase::Terminating);
        Ok(())
    }

    fn delete_claims(&mut self, id: usize, claims: &[Claim]) -> Result<(), String> {
        check(
            self.broker(id).pod.is_none_or(|pod| pod.not_running.is_some()),
            "a claim deleted under a live pod",
        )?;
        self.partitions.iter_mut().for_each(|p| _ = p.complete.remove(&id));
        check(self.partitions.iter().all(|p| !p.complete.is_empty()), "records lost")?;
        let slot = &mut self.slots[id];
        for claim in &mut slot.claims {
            claim.take_if(|(claim, _)| claims.iter().any(|deleted| deleted.uid == claim.uid));
        }
        if slot.claims[0].is_none() {
            (slot.lost, slot.retired, slot.needs_share, slot.stopped_by_operator) =
                (None, false, false, false);
        }
        Ok(())
    }

    /// An operator that `is_killed` deletes only the first of several objects.
    pub fn carry_out(&mut self, decision: &Decision, is_killed: bool) -> Result<(), String> {
        let id = decision.operation().map_or(0, |operation| operation.broker_id as usize);
        let action = match decision {
            Decision::Delete(delete) => {
                let is_voluntary = self.slots[id].phase == Phase::Ready && delete.cause != Cause::Evicted;
                let are_scheduled = self.slots[..self.running()].iter().all(|slot| slot.is_scheduled);
                self.stop(id)?;
                return check(!is_voluntary || are_scheduled, "restarted while a pod waits for a node");
            }
            Decision::Act(action, _) => action,
            _ => {
                if self.lease == Lease::Ours(1) && !decision.keeps_lease() {
                    self.lease = Lease::Free;
                }
                return check(
                    decision.operation().is_none_or(|op| !op.blocked_by.is_empty()),
                    "waits without a reason",
                );
            }
        };
        let part = |claims: &[Claim]| claims[..if is_killed { 1 } else { claims.len() }].to_vec();
        let slot = &mut self.slots[id];
        match action {
            Action::AcquireLease => self.lease = Lease::Ours(1),
            Action::Begin(what) | Action::Undo(what) => {
                let member = slot.member.as_mut().unwrap();
                let flag = if *what == Maintenance::Drain {
                    &mut member.draining
                } else {
                    &mut member.decommissioning
                };
                *flag = matches!(action, Action::Begin(_));
                check(self.lease == Lease::Ours(1), "without the lease")?;
            }
            Action::Retire(_) => {
                slot.retired = true;
                check(self.held_by(id).count() == 0, "retired with replicas")?;
                self.stop(id)?;
            }
            Action::Unregister => slot.member = None,
            Action::DeleteClaims(claims) => {
                slot.node = None;
                self.delete_claims(id, &part(claims))?;
            }
            Action::ReplaceDisk { claims, .. } => {
                for (claim, _) in slot.claims.iter_mut().flatten().filter(|_| claims.len() > 1) {
                    claim.replaced_with = claims.iter().map(|claim| claim.uid.clone()).collect();
                }
                let is_drained = slot.lost.is_some() && slot.loss == Loss::Drained;
                check(!is_drained || self.under_min_isr() == 0, "a drained disk given up below min ISR")?;
                self.delete_claims(id, &part(claims))?;
            }
            Action::AcceptEmptyDisk { .. } => {
                let claims: Vec<Claim> =
                    slot.claims.iter().flatten().map(|(claim, _)| claim.clone()).collect();
                self.delete_claims(id, &claims)?;
            }
            Action::Rebalance(_) | Action::FollowPlan { .. } => {
                for (n, p) in self.partitions.iter_mut().enumerate() {
                    p.target = even(n, self.replicas);
                    p.replicas.extend(&p.target);
                }
            }
            Action::FinishJoining { .. } => self.slots.iter_mut().for_each(|slot| slot.needs_share = false),
            Action::RaiseFeatureLevel(_) | Action::SetVoter(_) => {
                return Err(format!("{action:?} without need"));
            }
        }
        Ok(())
    }

    /// Whether everything is as the spec says, and no operation has left anything behind.
    pub fn is_settled(&self) -> bool {
        let (staying, gone) = self.slots.split_at(self.replicas);
        staying.iter().all(|slot| {
            slot.version == self.version && slot.member == Some(ClusterBroker::default()) && !slot.needs_share
        }) && gone.iter().all(|slot| slot.member.is_none() && !slot.is_used(0))
            && self.partitions.iter().all(|p| p.in_sync == p.replicas && p.replicas.len() == 3)
            && self.lease == Lease::Free
    }
}
