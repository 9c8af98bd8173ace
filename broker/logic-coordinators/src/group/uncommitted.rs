//! The partitions that a group consumes, but for which it has committed no offset.
//!
//! Only the consumer knows where it began in these (`auto.offset.reset`). But wherever that was, it has to read what is written
//! later. So their [lag](super::lag) counts from the end that the log had when it was first measured.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::protocol::StrBytes;

use super::{Group, Shard, classic, consumer, streams};

/// By group, the partitions without a committed offset, and where each one ended when it was first measured.
pub type FirstEnds = BTreeMap<String, BTreeMap<TopicIdPartition, Offset>>;

/// The partitions of one group by topic, with their first ends if they were measured before.
pub(super) type Uncommitted<'a> = BTreeMap<&'a str, BTreeMap<i32, Option<Offset>>>;

impl Shard {
    /// The partitions without a committed offset that are assigned to a member, or were. A stuck consumer crashes or is
    /// expelled, so a partition is only forgotten when the group has become stable without its topic.
    pub(super) fn uncommitted(&self, id: &StrBytes, group: &Group, known: &FirstEnds) -> Uncommitted<'_> {
        let known = known.get(id.as_str());
        let mut partitions = group.assigned(&self.image);
        partitions.extend(known.into_iter().flat_map(BTreeMap::keys));
        let mut found = Uncommitted::new();
        for at in partitions {
            // The leader of a classic group may assign anything.
            let topic = self.image.topic_by_id(at.topic_id);
            let Some(topic) = topic.filter(|topic| topic.partition(at.partition).is_some()) else { continue };
            let of_topic = self.offsets.of(id).and_then(|topics| topics.get(topic.name.as_bytes()));
            let committed = of_topic.and_then(|of_topic| of_topic.get(&at.partition));
            if committed.is_none_or(|committed| committed.value.offset < 0) {
                let first_end = known.and_then(|known| known.get(&at)).copied();
                found.entry(&*topic.name).or_default().insert(at.partition, first_end);
            }
        }
        if !found.is_empty() && group.is_stable() {
            found.retain(|topic, _| group.is_subscribed_to(&StrBytes::from_string((*topic).to_owned())));
        }
        found
    }
}

impl Group {
    /// The partitions for which its members are expected to commit offsets.
    fn assigned(&self, image: &MetadataImage) -> Vec<TopicIdPartition> {
        if matches!(self, Group::Share(_)) {
            return Vec::new();
        }
        self.member_partitions(image).into_iter().flat_map(|(_, partitions)| partitions).collect()
    }

    fn is_stable(&self) -> bool {
        match self {
            Group::Classic(group) => group.state() == classic::State::Stable,
            Group::Consumer(group) => group.state() == consumer::State::Stable,
            Group::Share(group) => group.member_count() > 0,
            Group::Streams(group) => group.state() == streams::State::Stable,
        }
    }
}
