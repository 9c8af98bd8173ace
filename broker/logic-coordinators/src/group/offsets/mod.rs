//! Offsets of groups: committed ones, and those of pending transactions.

mod by_partition;
mod commit;
mod copy;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{ProducerId, TopicId, TopicIdPartition};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::simulated_bug;
use kafka_protocol::protocol::StrBytes;

use self::by_partition::{Allocated, ByPartition, OfGroup};
pub(super) use self::commit::{commit, commit_in_transaction};
pub(super) use self::copy::{copied, copy};
pub(super) use self::requests::{delete, fetch};
use super::context::{Context, own};
use super::record::{self, OffsetValue};
pub use copy::GroupPartitions;

/// The offsets of up to this many deleted topics are looked up in each group. For more, one pass over all offsets is cheaper.
const SEARCHED_TOPICS_MAX: usize = 16;

/// A committed offset.
#[derive(Clone, Debug)]
pub(super) struct Committed {
    pub value: OffsetValue,
    /// The sequence number of the commit, in the order of the records. Of two commits, the one with the higher number
    /// applies.
    order: u64,
}

impl Allocated for Committed {
    fn allocated_bytes(&self) -> usize {
        self.value.metadata.len()
    }
}

impl Allocated for BTreeMap<ProducerId, Committed> {
    /// One node of the tree.
    fn allocated_bytes(&self) -> usize {
        11 * size_of::<Committed>()
    }
}

/// The offsets of one group, by topic and partition. No inner map is empty.
pub(super) type GroupOffsets = OfGroup<Committed>;

/// All offsets of a shard.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    committed: ByPartition<Committed>,
    /// The offsets of undecided transactions, by producer.
    pending: ByPartition<BTreeMap<ProducerId, Committed>>,
    /// The pending partitions of each producer: group, topic, partition. No set is empty.
    producers: BTreeMap<ProducerId, BTreeSet<(StrBytes, StrBytes, i32)>>,
    /// At least the topics that have offsets, so that a change of the metadata need not visit each offset.
    topics: BTreeSet<TopicId>,
    commits: u64,
    /// While loading: the commits, by their `order`, that differ from their records.
    amended: BTreeSet<u64>,
}

/// Whether there is no topic of this name. Metadata without any topic, not even the coordinator's own, is not known yet.
fn is_missing(image: &MetadataImage, topic: &str) -> bool {
    image.topic_count() > 0 && image.topic(topic).is_none()
}

impl Offsets {
    pub fn of(&self, group: &StrBytes) -> Option<&GroupOffsets> {
        self.committed.of(group)
    }

    #[cfg(test)]
    pub fn groups(&self) -> impl Iterator<Item = (&StrBytes, &GroupOffsets)> {
        self.committed.groups()
    }

    pub fn count(&self) -> usize {
        self.committed.count()
    }

    pub fn memory_bytes(&self) -> usize {
        self.committed.memory_bytes() + self.pending.memory_bytes()
    }

    /// Whether an undecided transaction has committed an offset for this partition.
    pub fn is_pending(&self, group: &StrBytes, topic: &StrBytes, partition: i32) -> bool {
        self.pending.get(group, topic, partition).is_some()
    }

    /// Whether an undecided transaction has committed an offset for any partition of the group.
    pub fn has_pending(&self, group: &StrBytes) -> bool {
        self.pending.of(group).is_some()
    }

    /// The groups for which this producer's undecided transaction has committed offsets.
    pub fn pending_groups(&self, producer: ProducerId) -> BTreeSet<&StrBytes> {
        self.producers.get(&producer).into_iter().flatten().map(|(group, ..)| group).collect()
    }

    fn has(&self, group: &StrBytes, topic: &StrBytes, partition: i32) -> bool {
        self.committed.get(group, topic, partition).is_some() || self.is_pending(group, topic, partition)
    }

    /// Stores a committed offset. With a producer it is pending until the transaction is decided.
    pub fn put(
        &mut self,
        producer: Option<ProducerId>,
        group: &StrBytes,
        topic: &StrBytes,
        partition: i32,
        value: OffsetValue,
    ) {
        self.commits += 1;
        self.topics.extend(value.topic_id);
        let committed = Committed { value, order: self.commits };
        let Some(producer) = producer else {
            return self.committed.put(group, topic, partition, committed);
        };
        match self.pending.get_mut(group, topic, partition) {
            Some(pending) => {
                pending.insert(producer, committed);
            }
            None => self.pending.put(group, topic, partition, BTreeMap::from([(producer, committed)])),
        }
        self.producers.entry(producer).or_default().insert((own(group), own(topic), partition));
    }

    /// Notes that the record of the last [`Offsets::put`] has no topic id.
    pub fn note_missing_id(&mut self) {
        self.amended.insert(self.commits);
    }

    /// Lowers all offsets to the ends at which their partitions were restored. Otherwise a group would skip the records
    /// that get the lost offsets.
    pub fn clamp_to_restored(&mut self, image: &MetadataImage, later_restores: usize) {
        let amended = &mut self.amended;
        let mut clamp = |partition: i32, Committed { value, order }: &mut Committed| {
            let Some(topic_id) = value.topic_id else { return };
            let end = image.tier().restored_end(TopicIdPartition { topic_id, partition }, later_restores);
            if value.offset > end {
                value.offset = end;
                value.leader_epoch = value.leader_epoch.min(-1);
                amended.insert(*order);
            }
        };

        for (partition, committed) in self.committed.values_mut() {
            clamp(partition, committed);
        }
        for (partition, pending) in self.pending.values_mut() {
            for committed in pending.values_mut() {
                clamp(partition, committed);
            }
        }
    }

    /// Writes the offsets again that were clamped, or loaded without a topic id. A later coordinator would take these
    /// for the offsets of any topic of that name.
    pub fn store_amended(&mut self, ctx: &mut Context<'_>) {
        let amended = std::mem::take(&mut self.amended);
        for (group, topic, partition, Committed { value, order }) in self.committed.iter() {
            // A new record would overrule the offset of an undecided transaction.
            if amended.contains(order)
                && value.topic_id.is_some()
                && !self.is_pending(group, topic, partition)
            {
                ctx.record(record::offset_key(group, topic, partition), Some(value.encode()));
            }
        }
    }

    /// Ends a producer's transaction.
    pub fn end(&mut self, producer: ProducerId, commit: bool) {
        for (group, topic, partition) in self.producers.remove(&producer).unwrap_or_default() {
            let Some(of_partition) = self.pending.get_mut(&group, &topic, partition) else { continue };
            let Some(pending) = of_partition.remove(&producer) else { continue };
            if of_partition.is_empty() {
                self.pending.remove(&group, &topic, partition);
            }
            // The partition may have been committed without a transaction since.
            let known = self.committed.get(&group, &topic, partition);
            if commit && known.is_none_or(|known| known.order < pending.order) {
                self.committed.put(&group, &topic, partition, pending);
            }
        }
    }

    /// Removes an offset, and pending ones for the same partition.
    pub fn remove(&mut self, group: &StrBytes, topic: &StrBytes, partition: i32) {
        self.committed.remove(group, topic, partition);
        let pending = self.pending.remove(group, topic, partition).unwrap_or_default();
        let place = (group.clone(), topic.clone(), partition);
        for producer in pending.into_keys() {
            if let Some(places) = self.producers.get_mut(&producer) {
                places.remove(&place);
                if places.is_empty() {
                    self.producers.remove(&producer);
                }
            }
        }
    }

    /// Removes offsets, and writes tombstones for them.
    pub fn delete(
        &mut self,
        ctx: &mut Context<'_>,
        group: &StrBytes,
        deleted: impl IntoIterator<Item = (StrBytes, i32)>,
    ) {
        for (topic, partition) in deleted {
            self.remove(group, &topic, partition);
            ctx.record(record::offset_key(group, &topic, partition), None);
        }
    }

    /// Like [`Offsets::delete`], for all offsets of a group.
    pub fn delete_all(&mut self, ctx: &mut Context<'_>, group: &StrBytes) {
        let all = self.committed.partitions(group).chain(self.pending.partitions(group));
        let deleted: BTreeSet<_> = all.collect();
        self.delete(ctx, group, deleted);
    }

    /// Whether a topic that has offsets may have been deleted between two images. That costs nothing for the other topics.
    pub fn may_have_deleted_topics(&self, before: &MetadataImage, image: &MetadataImage) -> bool {
        match image.topics_removed_since(before) {
            Some(removed) => removed.iter().any(|(id, _)| self.topics.contains(id)),
            None => !self.topics.is_empty(),
        }
    }

    /// Like [`Offsets::delete_topics`], for the topics that were deleted since the image `before`.
    pub fn delete_topics_since(&mut self, ctx: &mut Context<'_>, before: &MetadataImage) {
        let removed =
            ctx.image.topics_removed_since(before).filter(|removed| removed.len() <= SEARCHED_TOPICS_MAX);
        let Some(removed) = removed else { return self.delete_topics(ctx) };

        for (id, name) in removed {
            if !self.topics.remove(&id) {
                continue;
            }
            // Offsets are stored under the topic's name. None can be for a new topic of that name yet.
            let topic = StrBytes::from_string(name.to_string());
            let places: BTreeSet<_> =
                self.committed.of_topic(&topic).chain(self.pending.of_topic(&topic)).collect();
            for (group, partition) in places {
                self.delete(ctx, &group, [(topic.clone(), partition)]);
            }
        }
    }

    /// Like [`Offsets::delete`], for all offsets of topics that were deleted, even if their names are in use again.
    pub fn delete_topics(&mut self, ctx: &mut Context<'_>) {
        let image = ctx.image;
        self.topics.retain(|id| image.topic_by_id(*id).is_some());
        let pending = self.pending.iter().flat_map(|(group, topic, partition, of_producers)| {
            of_producers.values().map(move |pending| (group, topic, partition, pending))
        });
        let mut deleted: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (group, topic, partition, Committed { value, .. }) in self.committed.iter().chain(pending) {
            let mut topic_id = value.topic_id;
            simulated_bug!(OffsetsOutliveTopic => topic_id = None);
            if topic_id.map_or_else(|| is_missing(image, topic), |id| !self.topics.contains(&id)) {
                deleted.entry(group.clone()).or_default().insert((topic.clone(), partition));
            }
        }
        for (group, of_group) in deleted {
            self.delete(ctx, &group, of_group);
        }
    }

    /// All pending offsets: producer, group, topic, partition, offset.
    #[cfg(test)]
    pub fn pending(&self) -> BTreeMap<(ProducerId, String, String, i32), OffsetValue> {
        let mut all = BTreeMap::new();
        for (producer, places) in &self.producers {
            for (group, topic, partition) in places {
                let pending = &self.pending.get(group, topic, *partition).unwrap()[producer];
                let place = (*producer, group.to_string(), topic.to_string(), *partition);
                all.insert(place, pending.value.clone());
            }
        }
        let counted: usize = self
            .pending
            .groups()
            .flat_map(|(_, topics)| topics.values().flatten())
            .map(|(_, p)| p.len())
            .sum();
        assert_eq!(counted, all.len(), "both indexes of pending offsets must agree");
        all
    }
}
