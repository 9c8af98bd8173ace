//! A map with one value per group, topic and partition.

use std::collections::BTreeMap;

use kafka_protocol::protocol::StrBytes;

use super::super::context::own;

/// The values of one group, by topic and partition.
pub(in super::super) type OfGroup<T> = BTreeMap<StrBytes, BTreeMap<i32, T>>;

/// A tree allocates room for this many entries at once, and its nodes may be only half full.
const NODE_ENTRIES: usize = 11;
const GROUP_BYTES: usize = (NODE_ENTRIES + 2) * size_of::<(StrBytes, OfGroup<()>)>();

/// A value that knows about how much memory it has allocated. That must not change while it is in the map.
pub(super) trait Allocated {
    fn allocated_bytes(&self) -> usize;
}

#[derive(Debug)]
pub(super) struct ByPartition<T> {
    /// No inner map is empty.
    groups: BTreeMap<StrBytes, OfGroup<T>>,
    /// About how much memory they take.
    bytes: usize,
}

impl<T> Default for ByPartition<T> {
    fn default() -> Self {
        ByPartition { groups: BTreeMap::new(), bytes: 0 }
    }
}

impl<T: Allocated> ByPartition<T> {
    const TOPIC_BYTES: usize = NODE_ENTRIES * size_of::<(i32, T)>();
    const VALUE_BYTES: usize = 2 * size_of::<(i32, T)>();

    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub fn of(&self, group: &StrBytes) -> Option<&OfGroup<T>> {
        self.groups.get(group)
    }

    #[cfg(test)]
    pub fn groups(&self) -> impl Iterator<Item = (&StrBytes, &OfGroup<T>)> {
        self.groups.iter()
    }

    /// The groups and partitions that have a value in this topic.
    pub fn of_topic(&self, topic: &StrBytes) -> impl Iterator<Item = (StrBytes, i32)> {
        let found = self.groups.iter().filter_map(|(group, topics)| Some((group, topics.get(topic)?)));
        found.flat_map(|(group, partitions)| partitions.keys().map(|partition| (group.clone(), *partition)))
    }

    pub fn count(&self) -> usize {
        self.groups.values().flat_map(BTreeMap::values).map(BTreeMap::len).sum()
    }

    /// All values, with the numbers of their partitions.
    pub fn values_mut(&mut self) -> impl Iterator<Item = (i32, &mut T)> {
        self.groups
            .values_mut()
            .flat_map(BTreeMap::values_mut)
            .flatten()
            .map(|(number, value)| (*number, value))
    }

    pub fn get(&self, group: &StrBytes, topic: &StrBytes, partition: i32) -> Option<&T> {
        self.groups.get(group)?.get(topic)?.get(&partition)
    }

    pub fn get_mut(&mut self, group: &StrBytes, topic: &StrBytes, partition: i32) -> Option<&mut T> {
        self.groups.get_mut(group)?.get_mut(topic)?.get_mut(&partition)
    }

    pub fn put(&mut self, group: &StrBytes, topic: &StrBytes, partition: i32, value: T) {
        self.bytes += value.allocated_bytes();
        // Most commits replace an existing value, so names are only copied for new ones.
        if let Some(slot) = self.get_mut(group, topic, partition) {
            let replaced = std::mem::replace(slot, value);
            self.bytes -= replaced.allocated_bytes();
            return;
        }

        let ByPartition { groups, bytes } = self;
        let topics = groups.entry(own(group)).or_insert_with(|| {
            *bytes += GROUP_BYTES + group.len();
            BTreeMap::new()
        });
        let partitions = topics.entry(own(topic)).or_insert_with(|| {
            *bytes += Self::TOPIC_BYTES + topic.len();
            BTreeMap::new()
        });
        partitions.insert(partition, value);
        *bytes += Self::VALUE_BYTES;
    }

    pub fn remove(&mut self, group: &StrBytes, topic: &StrBytes, partition: i32) -> Option<T> {
        let ByPartition { groups, bytes } = self;
        let topics = groups.get_mut(group)?;
        let partitions = topics.get_mut(topic)?;
        let removed = partitions.remove(&partition)?;
        *bytes -= Self::VALUE_BYTES + removed.allocated_bytes();

        if partitions.is_empty() {
            topics.remove(topic);
            *bytes -= Self::TOPIC_BYTES + topic.len();
        }
        if topics.is_empty() {
            groups.remove(group);
            *bytes -= GROUP_BYTES + group.len();
        }
        Some(removed)
    }

    /// The partitions of a group.
    pub fn partitions(&self, group: &StrBytes) -> impl Iterator<Item = (StrBytes, i32)> {
        let topics = self.groups.get(group).into_iter().flatten();
        topics.flat_map(|(topic, partitions)| {
            partitions.keys().map(move |partition| (topic.clone(), *partition))
        })
    }

    /// All values, with their group, topic and partition.
    pub fn iter(&self) -> impl Iterator<Item = (&StrBytes, &StrBytes, i32, &T)> {
        self.groups.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, partitions)| {
                partitions.iter().map(move |(partition, value)| (group, topic, *partition, value))
            })
        })
    }
}
