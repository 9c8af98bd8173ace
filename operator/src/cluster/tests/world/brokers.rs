//! The brokers: their quorum, their partitions, and their answers to the operator. Without a quorum, the metadata does not change.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{Goal, PlannedMove};
use chronik_logic_data::feature_level::FEATURE_LEVEL;

use crate::broker::admin::{Cluster, ClusterBroker, PartitionCounts, PartitionReason, Progress, SafetyCheck};

/// The partitions with three replicas. They come first.
const PARTITIONS: usize = 4;
pub const MIN_IN_SYNC: usize = 2;
pub const MOUNTS: &str = "nvme";

#[derive(Clone, Debug, PartialEq)]
pub struct Partition {
    pub replicas: BTreeSet<usize>,
    target: BTreeSet<usize>,
    pub in_sync: BTreeSet<usize>,
    /// The replicas with all acknowledged records.
    pub complete: BTreeSet<usize>,
}

impl Partition {
    fn on(all: BTreeSet<usize>) -> Partition {
        Partition { replicas: all.clone(), target: all.clone(), in_sync: all.clone(), complete: all }
    }

    fn min_in_sync(&self) -> usize {
        MIN_IN_SYNC.min(self.target.len())
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Brokers {
    pub cluster_id: String,
    /// The cluster-wide defaults of settings.
    pub defaults: BTreeMap<String, String>,
    pub members: BTreeMap<usize, ClusterBroker>,
    /// The disks with which they are registered.
    pub disks: BTreeMap<usize, u32>,
    /// Those whose process runs on that disk.
    pub running: BTreeSet<usize>,
    pub partitions: Vec<Partition>,
}

fn even(partition: usize, brokers: usize) -> BTreeSet<usize> {
    (0..3).map(|n| (partition + n) % brokers).collect()
}

impl Brokers {
    pub fn create_topic(&mut self) {
        self.partitions = (0..PARTITIONS).map(|n| Partition::on(even(n, self.members.len()))).collect();
    }

    pub fn create_unreplicated_topic(&mut self, id: usize) {
        if !self.partitions.is_empty()
            && self.has_quorum()
            && self.running.contains(&id)
            && !self.members[&id].decommissioning
        {
            self.partitions.push(Partition::on([id].into()));
        }
    }

    /// Returns whether there were any.
    pub fn delete_unreplicated_topics(&mut self) -> bool {
        !self.partitions.split_off(PARTITIONS.min(self.partitions.len())).is_empty()
    }

    pub fn voters(&self) -> BTreeSet<usize> {
        self.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id).collect()
    }

    pub fn has_quorum(&self) -> bool {
        self.has_quorum_without(None)
    }

    fn has_quorum_without(&self, id: Option<usize>) -> bool {
        let voters = self.voters();
        voters.intersection(&self.running).filter(|voter| Some(**voter) != id).count() * 2 > voters.len()
    }

    /// Registers a broker with a new disk. The first three vote.
    pub fn join(&mut self, id: usize, disk: u32, zone: usize, node: String) {
        self.stop(id);
        let new = ClusterBroker { id: id as i32, voter: self.members.len() < 3, ..ClusterBroker::default() };
        let member = self.members.entry(id).or_insert(new);
        (member.rack, member.node) = (Some(zone.to_string()), Some(node));
        self.disks.insert(id, disk);
        self.forget_records(id);
    }

    pub fn forget_records(&mut self, id: usize) {
        for partition in &mut self.partitions {
            partition.complete.remove(&id);
        }
    }

    pub fn stop(&mut self, id: usize) {
        self.running.remove(&id);
        self.fence();
    }

    pub fn fall_behind(&mut self, id: usize) {
        if self.has_quorum() {
            self.partitions
                .iter_mut()
                .filter(|p| p.in_sync.len() > 1)
                .for_each(|p| _ = p.in_sync.remove(&id));
        }
    }

    /// The controller notices which brokers run.
    pub fn fence(&mut self) {
        if !self.has_quorum() {
            return;
        }
        for (id, member) in &mut self.members {
            member.fenced = !self.running.contains(id);
        }
        for partition in &mut self.partitions {
            partition.in_sync.retain(|id| self.running.contains(id));
        }
    }

    /// The next step of the brokers for the replicas and the vote of this one.
    pub fn advance(&mut self, id: usize) {
        let Some(member) = self.members.get(&id).cloned().filter(|_| self.has_quorum()) else { return };
        // A broker that is down takes replicas only if no other can.
        let mut staying: Vec<usize> =
            self.members.keys().copied().filter(|other| !self.members[other].decommissioning).collect();
        staying.sort_by_key(|other| self.members[other].fenced);
        if member.decommissioning && member.voter {
            self.hand_over_vote(id, &staying);
        }

        for p in self.partitions.iter_mut().filter(|p| p.replicas.contains(&id)) {
            let spare = staying.iter().find(|other| !p.target.contains(other));
            if let Some(spare) = spare.filter(|_| member.decommissioning && p.target.remove(&id)) {
                p.target.insert(*spare);
                p.replicas.insert(*spare);
            }
            p.in_sync.remove(&id);
            let can_catch_up = !member.fenced && (!p.in_sync.is_empty() || p.complete.contains(&id));
            if can_catch_up && (!member.draining || p.in_sync.len() < p.min_in_sync()) {
                p.in_sync.insert(id);
            }
            if p.target.is_subset(&p.in_sync) {
                (p.replicas, p.in_sync) = (p.target.clone(), p.target.clone());
            }
            if p.in_sync.len() >= p.min_in_sync() {
                p.complete.clear();
            }
            p.complete.extend(&p.in_sync);
        }
    }

    fn hand_over_vote(&mut self, id: usize, staying: &[usize]) {
        let Some(heir) = staying.iter().find(|other| !self.members[other].voter) else {
            return self.set_voter(id, false);
        };
        if self.running.contains(heir) {
            self.set_voter(*heir, true);
            self.set_voter(id, false);
        }
    }

    pub fn set_voter(&mut self, id: usize, votes: bool) {
        self.members.entry(id).and_modify(|member| member.voter = votes);
    }

    pub fn rebalance(&mut self, brokers: usize) {
        for (n, p) in self.partitions.iter_mut().take(PARTITIONS).enumerate() {
            p.target = even(n, brokers);
            p.replicas.extend(&p.target);
        }
    }

    pub fn held_by(&self, id: usize) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(move |p| p.replicas.contains(&id))
    }

    /// Whether a partition with several replicas would reject `acks=all` without this broker.
    pub fn is_needed(&self, id: usize) -> bool {
        self.held_by(id)
            .any(|p| p.target.len() > 1 && p.in_sync.contains(&id) && p.in_sync.len() <= MIN_IN_SYNC)
    }

    pub fn is_in_sync_elsewhere(&self, id: usize) -> bool {
        self.held_by(id).all(|p| p.in_sync.iter().any(|other| *other != id))
    }

    pub fn under_min_isr(&self) -> usize {
        self.partitions.iter().filter(|p| p.in_sync.len() < p.min_in_sync()).count()
    }

    pub fn view(&self) -> Cluster {
        let member = |(id, member): (&usize, &ClusterBroker)| ClusterBroker {
            replicas: self.held_by(*id).count() as i64,
            ..member.clone()
        };
        Cluster {
            feature_level: FEATURE_LEVEL,
            brokers: self.members.iter().map(member).collect(),
            partitions: PartitionCounts {
                under_min_isr: self.under_min_isr() as i64,
                ..PartitionCounts::default()
            },
            ..Cluster::default()
        }
    }

    /// Whether a broker can stop, together with the brokers `with`.
    pub fn pre_restart(&self, id: usize, with: &[i32]) -> SafetyCheck {
        let is_unreplicated = |p: &Partition| p.target.len() == 1 && p.in_sync.contains(&id);
        let unavoidable =
            self.held_by(id).filter(|p| is_unreplicated(p)).map(|_| PartitionReason::default()).collect();
        // Any two brokers have a partition in common.
        let is_safe = !self.is_needed(id) && with.is_empty();
        SafetyCheck { unavoidable, ..self.safety(id, is_safe) }
    }

    pub fn disk_loss(&self, id: usize) -> SafetyCheck {
        self.safety(id, self.is_in_sync_elsewhere(id))
    }

    fn safety(&self, id: usize, are_partitions_safe: bool) -> SafetyCheck {
        let blocking = Vec::from_iter((!are_partitions_safe).then(PartitionReason::default));
        let reasons =
            Vec::from_iter((!self.has_quorum_without(Some(id))).then(|| "the quorum would stop".to_string()));
        SafetyCheck {
            safe: blocking.is_empty() && reasons.is_empty(),
            blocking,
            reasons,
            ..SafetyCheck::default()
        }
    }

    pub fn progress(&self, id: usize) -> Progress {
        let member = &self.members[&id];
        let done = if member.decommissioning {
            self.held_by(id).count() == 0 && !member.voter
        } else {
            self.held_by(id).all(|p| p.target.len() == 1 || !p.in_sync.contains(&id))
        };
        Progress { done, ..Progress::default() }
    }

    /// The moves that would spread the partitions over so many brokers.
    pub fn uneven(&self, brokers: usize) -> Vec<PlannedMove> {
        let uneven = (0..PARTITIONS.min(self.partitions.len()))
            .filter(|n| self.partitions[*n].target != even(*n, brokers));
        let ids = |ids: &BTreeSet<usize>| ids.iter().map(|id| BrokerId(*id as i32)).collect();
        let planned = |n: usize| PlannedMove {
            topic: "t".into(),
            partition: n as i32,
            from: ids(&self.partitions[n].target),
            to: ids(&even(n, brokers)),
            bytes_to_copy: 0,
            goal: Goal::Disk,
        };
        uneven.map(planned).collect()
    }

    pub fn moving(&self) -> usize {
        self.partitions.iter().filter(|p| p.replicas != p.target).count()
    }
}
