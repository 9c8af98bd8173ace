//! Recognizes the disks and processes that the cluster must not accept: replaced, restored from a backup, or outdated.

use chronik_base_protocol::ids::{BrokerId, DiskUuid};
use chronik_cluster_peer::Introduction;
use chronik_cluster_peer::message::raft::{NodeId, Voter, broker_id, generation};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::simulated_bug;

use super::MetadataStore;

impl MetadataStore {
    /// Why another broker does not belong to the cluster any more.
    pub(crate) fn why_excluded(&self, other: &Introduction) -> Option<String> {
        let image = self.image();
        if is_replaced(&image, other.broker_id, other.disk_uuid) {
            return Some(format!(
                "the disk {} of {other} was replaced, and must not be used again. Start the broker with an empty data directory",
                other.disk_uuid
            ));
        }

        // A process without an epoch has not registered yet, so it cannot be outdated.
        let registered = image.broker(other.broker_id)?.broker_epoch;
        let is_outdated = other.broker_epoch? < registered;
        is_outdated.then(|| {
            format!(
                "{other} is an outdated process: the broker has been started again, and has registered with a newer epoch"
            )
        })
    }

    /// Whether another broker runs on an old copy of its disk, which may have forgotten votes and entries.
    pub fn is_restored(&self, other: &Introduction) -> bool {
        simulated_bug!(RestoredDiskLeads => return false);
        let Some(claim) = other.disk else { return false };

        let image = self.image();
        let last =
            image.disk_starts().get(&other.disk_uuid).copied().max(self.log.last_start(other.disk_uuid));
        image.is_former_generation(other.disk_uuid, claim.generation)
            || last.is_some_and(|last| last.process != other.process && claim.is_behind(&last))
    }
}

/// Whether a disk has lost its place in the cluster to another one of the same broker.
pub(crate) fn is_replaced(image: &MetadataImage, id: BrokerId, disk: DiskUuid) -> bool {
    let generation = |disk| image.disk_generations().get(&disk);
    let now = image.broker(id).map(|broker| broker.disk_uuid).filter(|now| *now != disk);
    // A disk that has joined later than the registered one may still take its place.
    let is_older = || now.is_some_and(|now| generation(disk).is_some() && generation(now) > generation(disk));
    image.is_retired(disk) || is_older()
}

/// Whether a member's disk was restored from a backup, and has joined as a new member since.
pub(crate) fn is_former(image: &MetadataImage, id: NodeId, voter: &Voter) -> bool {
    image.is_former_generation(voter.disk_uuid, generation(id))
}

/// Whether a member never comes back, since its disk was replaced or restored. Its broker may run as another member.
pub(crate) fn is_gone(image: &MetadataImage, id: NodeId, voter: &Voter) -> bool {
    is_replaced(image, broker_id(id), voter.disk_uuid) || is_former(image, id, voter)
}
