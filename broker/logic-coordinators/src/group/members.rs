//! The members of a group of any type, with their partitions.

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::protocol::StrBytes;

use super::embedded::{Assignment, by_id};
use super::events::MemberName;
use super::record::Partitions;
use super::{Group, Shard, classic};

/// A member, and the partitions that it consumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedMember {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub partitions: Vec<TopicIdPartition>,
}

/// Includes the partitions that a member has yet to revoke.
pub(super) type MemberPartitions<'a> = (MemberName<'a>, Vec<TopicIdPartition>);

pub(super) fn flatten(topics: &Partitions) -> Vec<TopicIdPartition> {
    let partitions = topics.iter().flat_map(|(&topic_id, partitions)| {
        partitions.iter().map(move |&partition| TopicIdPartition { topic_id, partition })
    });
    partitions.collect()
}

fn classic_members<'a>(group: &'a classic::ClassicGroup, image: &MetadataImage) -> Vec<MemberPartitions<'a>> {
    let members = group.members().iter().map(|(id, member)| {
        let (client_id, client_host) = (&member.client_id, &member.client_host);
        let name = MemberName { id, instance_id: member.instance_id.as_ref(), client_id, client_host };
        // The assignments of other protocols, such as Connect's, are not partitions.
        let assignment = group.has_consumer_type().then(|| Assignment::partitions(&member.assignment).ok());
        (name, assignment.flatten().map(|partitions| flatten(&by_id(&partitions, image))).unwrap_or_default())
    });
    members.collect()
}

impl Group {
    pub(super) fn member_partitions(&self, image: &MetadataImage) -> Vec<MemberPartitions<'_>> {
        match self {
            Group::Classic(group) => classic_members(group, image),
            Group::Consumer(group) => group.member_partitions(),
            Group::Share(group) => group.member_partitions(),
            Group::Streams(group) => group.member_partitions(image),
        }
    }
}

impl Shard {
    /// The type of a group, and its members. `None` if there is no such group.
    pub fn members_of(&self, id: &StrBytes) -> Option<(&'static str, Vec<AssignedMember>)> {
        let group = self.groups.get(id)?;
        let members =
            group.member_partitions(&self.image).into_iter().map(|(name, partitions)| AssignedMember {
                id: name.id.to_owned(),
                instance_id: name.instance_id.map(ToString::to_string),
                client_id: name.client_id.to_owned(),
                client_host: name.client_host.to_owned(),
                partitions,
            });
        Some((group.group_type().name(), members.collect()))
    }
}
