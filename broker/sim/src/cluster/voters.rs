//! Who votes in the metadata quorum, and what follows: who can commit, and who can be elected. A voter is a disk. The controller
//! changes the voters as `broker/server/src/quorum/members.rs` does.

use std::collections::BTreeSet;

use chronik_core::controller::{Member, next_voters};
use chronik_core::ids::DiskUuid;

use super::quorum::{Author, Entry};
use super::{Cluster, id};
use crate::invariants::Violation;

const COMPLETE: &str = "every_controller_has_the_committed_metadata";
/// A voter that is not fit for this long gives its vote to another broker.
const LOST_AFTER_US: u64 = 12_000;

/// The id in the quorum of a broker's disk.
pub fn member_id(broker: usize, generation: u32) -> u64 {
    (u64::from(generation) << 32) | broker as u64
}

pub fn broker_of(member: u64) -> usize {
    member as u32 as usize
}

impl Cluster {
    /// Whether the broker of a member still has that disk.
    fn exists(&self, member: u64) -> bool {
        self.nodes[broker_of(member)].member == Some(member)
    }

    fn reaches(&self, broker: usize, member: u64) -> bool {
        let other = broker_of(member);
        self.exists(member) && self.nodes[other].is_up && self.links.connect(broker, other)
    }

    /// Whether a voter reaches a majority whose brokers `agree`. During a change, it needs one of the old and of the new voters.
    fn has_majority(&self, broker: usize, agree: impl Fn(usize) -> bool) -> bool {
        let counts = |member: &&u64| self.reaches(broker, **member) && agree(broker_of(**member));
        let is_enough = |voters: &BTreeSet<u64>| voters.iter().filter(counts).count() > voters.len() / 2;
        self.nodes[broker].is_up && self.votes(broker) && self.quorum.voter_sets().all(is_enough)
    }

    pub fn votes(&self, broker: usize) -> bool {
        self.nodes[broker].member.is_some_and(|member| self.quorum.voters.contains(&member))
    }

    /// Whether a broker could lead the quorum.
    pub fn reaches_majority(&self, broker: usize) -> bool {
        self.has_majority(broker, |_| true)
    }

    /// Nobody votes for a broker that has less of the log.
    pub fn can_be_elected(&self, broker: usize) -> bool {
        self.has_majority(broker, |voter| self.nodes[voter].stored.end <= self.nodes[broker].stored.end)
    }

    /// What a new leader lacks is lost for everybody.
    pub fn check_elected(&mut self, broker: usize) -> Result<(), Violation> {
        self.stats.checked(COMPLETE);
        let (end, committed) = (self.nodes[broker].stored.end, self.quorum.offset());
        if end < committed {
            let what =
                format!("broker {} is elected with {end} of {committed} committed entries", id(broker));
            return Err(Violation::new(COMPLETE, what));
        }
        Ok(())
    }

    /// The leader sends its entries up to `offset`, until a majority has them.
    pub fn store_on_majority(&mut self, leader: usize, offset: u64) {
        let (count, purged) = (self.nodes.len(), self.nodes[leader].stored.purged);
        self.store(leader, offset, purged);
        let first = self.rng.index(count);
        for other in (first..count).chain(0..first) {
            if self.nodes[other].member.is_some_and(|member| self.reaches(leader, member))
                && !self.has_majority(leader, |voter| self.nodes[voter].stored.end >= offset)
            {
                self.store(other, offset, purged);
            }
        }
    }

    /// Whether a majority of the voters is left without the disk of this broker.
    pub fn quorum_survives(&self, broker: usize) -> bool {
        let is_left = |member: &&u64| self.exists(**member) && broker_of(**member) != broker;
        self.quorum.voter_sets().all(|voters| voters.iter().filter(is_left).count() > voters.len() / 2)
    }

    /// The members, as the controller at this broker sees them.
    pub fn members(&self, at: usize) -> Vec<Member> {
        let image = self.quorum.image(self.nodes[at].offset);
        let member = |(member, disk_uuid): (&u64, &DiskUuid)| {
            let broker_id = id(broker_of(*member));
            let registration = image.broker(broker_id).filter(|known| known.disk_uuid == *disk_uuid);
            Member {
                id: *member,
                broker_id,
                disk_uuid: *disk_uuid,
                rack: None,
                is_voter: self.quorum.voters.contains(member),
                is_staying: registration.is_some_and(|known| !known.maintenance.decommissioning),
                is_fit: self.reaches(at, *member) && registration.is_some_and(|known| !known.fenced),
                is_lost: false,
            }
        };
        self.quorum.members.iter().map(member).collect()
    }

    /// The leader begins the next change of the voters, if one is due.
    pub fn adjust_voters(&mut self) {
        let Some(at) = self.quorum.leader.filter(|_| self.quorum.voter_sets().count() == 1) else { return };
        let (mut members, image) = (self.members(at), self.quorum.image(self.nodes[at].offset));
        let Some(office) = self.nodes[at].office.as_mut().filter(|office| office.is_ready) else { return };
        for member in &mut members {
            let fit_us = office.fit_us.entry(member.id).or_insert(self.now_us);
            if member.is_fit {
                *fit_us = self.now_us;
            }
            member.is_lost = self.now_us >= *fit_us + LOST_AFTER_US;
        }
        if let Some(voters) = next_voters(&members, image.chosen_voters()) {
            self.append(Entry { author: Author::Controller, records: Vec::new(), voters: Some(voters) });
        }
    }

    /// Whether the quorum has as many voters as it should, all on disks that exist and stay.
    pub fn voters_are_settled(&self) -> bool {
        let image = self.quorum.newest();
        let stays = |broker: usize| !image.maintenance(id(broker)).decommissioning;
        let staying = (0..self.nodes.len()).filter(|broker| stays(*broker)).count();
        let usual = [5, 3].into_iter().find(|count| *count <= staying).unwrap_or(1);
        let voters = &self.quorum.voters;
        voters.len() == image.chosen_voters().map_or(usual, |chosen| chosen.len().min(staying))
            && voters.iter().all(|voter| self.exists(*voter) && stays(broker_of(*voter)))
    }
}
