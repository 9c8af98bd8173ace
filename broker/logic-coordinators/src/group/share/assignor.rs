//! The assignment of a share group. It depends only on the members and their topics, so every coordinator finds the same.

use std::collections::{BTreeMap, BTreeSet};

use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::protocol::StrBytes;

use super::Member;

/// Gives each partition at least one member, and each member at least one partition of each of its topics.
pub(super) fn assign(image: &MetadataImage, members: &mut BTreeMap<StrBytes, Member>) {
    let mut members: Vec<&mut Member> = members.values_mut().collect();
    let mut subscribers = BTreeMap::<StrBytes, Vec<usize>>::new();
    for (index, member) in members.iter_mut().enumerate() {
        member.target.clear();
        for topic in &member.metadata.topics {
            subscribers.entry(topic.clone()).or_default().push(index);
        }
    }

    // Continues from topic to topic, so that the first members do not get the remainder of each.
    let mut turn = 0;
    for (name, subscribers) in subscribers {
        let Some(topic) = image.topic(&name) else { continue };
        let count = topic.partitions.len();
        for partition in (0..).take(count).cycle().take(count.max(subscribers.len())) {
            let member = &mut members[subscribers[turn % subscribers.len()]];
            member.target.entry(topic.id).or_default().insert(partition);
            turn += 1;
        }
    }
}

/// Changes when a subscribed topic is created or deleted, or gets more partitions.
pub(super) fn topics_hash(image: &MetadataImage, members: &BTreeMap<StrBytes, Member>) -> i64 {
    let names: BTreeSet<&StrBytes> = members.values().flat_map(|member| &member.metadata.topics).collect();
    let hash = names.into_iter().filter_map(|name| image.topic(name)).fold(0, |hash, topic| {
        let hash = crc32c::crc32c_append(hash, topic.id.0.as_bytes());
        crc32c::crc32c_append(hash, &(topic.partitions.len() as u64).to_be_bytes())
    });
    hash.into()
}
