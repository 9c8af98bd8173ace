//! A map with one value per group, topic and partition.

use std::collections::BTreeMap;

use kafka_protocol::protocol::StrBytes;

use super::super::context::own;

/// The values of one group, by topic and partition.
pub(in super::super) type OfGroup<T> = BTreeMap<StrBytes, BTreeMap<i32, T>>;

/// No inner map is empty.
#[derive(Debug)]
pub(super) struct ByPartition<T>(BTreeMap<StrBytes, OfGroup<T>>);

impl<T> Default for ByPartition<T> {
    fn default() -> Self {
        ByPartition(BTreeMap::new())
    }
}

impl<T> ByPartition<T> {
    pub fn of(&self, group: &StrBytes) -> Option<&OfGroup<T>> {
        self.0.get(group)
    }

    #[cfg(test)]
    pub fn groups(&self) -> impl Iterator<Item = (&StrBytes, &OfGroup<T>)> {
        self.0.iter()
    }

    pub fn count(&self) -> usize {
        self.0.values().flat_map(BTreeMap::values).map(BTreeMap::len).sum()
    }

    /// All values, with the numbers of their partitions.
    pub fn values_mut(&mut self) -> impl Iterator<Item = (i32, &mut T)> {
        self.0.values_mut().flat_map(BTreeMap::values_mut).flatten().map(|(number, value)| (*number, value))
    }

    pub fn get(&self, group: &StrBytes, topic: &StrBytes, partition: i32) -> Option<&T> {
        self.0.get(group)?.get(topic)?.get(&partition)
    }

    pub fn get_mut(&mut self, group: &StrBytes, topic: &StrBytes, partition: i32) -> Option<&mut T> {
        self.0.get_mut(group)?.get_mut(topic)?.get_mut(&partition)
    }

    pub fn put(&mut self, group: &StrBytes, topic: &StrBytes, partition: i32, value: T) {
        // Most commits replace an existing value, so names are only copied for new ones.
        if let Some(slot) = self.get_mut(group, topic, partition) {
            *slot = value;
            return;
        }
        self.0.entry(own(group)).or_default().entry(own(topic)).or_default().insert(partition, value);
    }

    pub fn remove(&mut self, group: &StrBytes, topic: &StrBytes, partition: i32) -> Option<T> {
        let topics = self.0.get_mut(group)?;
        let partitions = topics.get_mut(topic)?;
        let removed = partitions.remove(&partition);
        if partitions.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.0.remove(group);
        }
        removed
    }

    /// The partitions of a group.
    pub fn partitions(&self, group: &StrBytes) -> impl Iterator<Item = (StrBytes, i32)> {
        let topics = self.0.get(group).into_iter().flatten();
        topics.flat_map(|(topic, partitions)| {
            partitions.keys().map(move |partition| (topic.clone(), *partition))
        })
    }

    /// All values, with their group, topic and partition.
    pub fn iter(&self) -> impl Iterator<Item = (&StrBytes, &StrBytes, i32, &T)> {
        self.0.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, partitions)| {
                partitions.iter().map(move |(partition, value)| (group, topic, *partition, value))
            })
        })
    }
}
