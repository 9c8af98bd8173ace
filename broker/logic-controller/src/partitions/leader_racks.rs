//! Keeps the leaders of a topic in its `chronik.leader.racks`, by the order of the replicas: elections go by that
//! order, so a replica in another rack leads only if none in these can.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage, TopicImage};

use crate::replicas::is_in_racks;

/// The partition with the replicas in the leader racks first; `None` if they are, or it is being reassigned.
pub(crate) fn reordered(
    image: &MetadataImage,
    topic: &TopicImage,
    number: i32,
    p: &PartitionImage,
) -> Option<PartitionImage> {
    let is_near = |id: &BrokerId| is_in_racks(image, &topic.config.leader_racks, *id);
    if topic.config.leader_racks.is_empty()
        || p.reassignment.is_some()
        || p.replicas.is_sorted_by_key(|id| !is_near(id))
    {
        return None;
    }
    let (mut near, far): (Vec<BrokerId>, Vec<BrokerId>) = p.replicas.iter().copied().partition(is_near);
    if near.first() != p.replicas.first() {
        // Otherwise, one rack would get all the leaders that leave another.
        let turn = number.unsigned_abs() as usize % near.len();
        near.rotate_left(turn);
    }
    Some(PartitionImage { replicas: [near, far].concat(), ..p.clone() })
}

/// The replicas that should get the leadership back from any later one: those in the leader racks, or else the first.
pub(crate) fn preferred<'a>(
    image: &MetadataImage,
    topic: &TopicImage,
    p: &'a PartitionImage,
) -> &'a [BrokerId] {
    let near =
        p.replicas.iter().take_while(|id| is_in_racks(image, &topic.config.leader_racks, **id)).count();
    p.replicas.get(..near.max(1)).unwrap_or_default()
}
