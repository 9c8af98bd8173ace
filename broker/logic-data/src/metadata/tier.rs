//! What the metadata records about the [tier](crate::tier).

use std::sync::Arc;

use chronik_base_protocol::ids::{Offset, TopicId, TopicIdPartition, Uuid};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::image::{ConfigMap, MetadataImage};
use super::link::LinkedTopic;
use super::record::MetadataRecord;
use crate::simulated_bug;
use crate::tier::TierState;

/// Distinguishes this cluster from another one with the same id, which must not use the same store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TierOwner {
    pub id: Uuid,
    /// Whether the store has the owner object with this id.
    pub is_stored: bool,
    /// After `chronik quorum recover`: the offset of the surviving metadata, until it was compared with the newest backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_from: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<BackupHistory>,
}

/// Distinguishes the backups of this metadata from those of a copy of the disks that has run separately. It is renewed
/// before each backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupHistory {
    /// Backups up to this offset of the metadata are known to be this metadata's own.
    pub verified_offset: u64,
    /// Later backups have this random token in their keys.
    pub token: Uuid,
}

impl MetadataImage {
    pub fn backup_history(&self) -> Option<BackupHistory> {
        self.tier().owner?.history
    }

    /// Whether a backup with this offset and token can be of this image, or of an earlier one.
    pub fn is_own_backup(&self, offset: u64, token: Option<Uuid>) -> bool {
        simulated_bug!(OldDisksUnfenced => return true);
        let is_known = |it: BackupHistory| offset <= it.verified_offset || token == Some(it.token);
        offset <= self.offset() && self.backup_history().map_or(token.is_none(), is_known)
    }
}

/// A deleted topic that has objects in the tier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeletedTopic {
    pub name: String,
    pub partitions: usize,
    pub replicas: usize,
    /// Greater than the leader epochs of all its partitions.
    pub leader_epoch: i32,
    pub settings: ConfigMap,
    /// Set if a link had created the topic. If it is undeleted, it is promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<Arc<LinkedTopic>>,
    /// When its grace period has begun; `None` until the active controller has noticed it.
    pub deleted_ms: Option<i64>,
    /// Whether its objects are being deleted, so that it cannot be undeleted.
    pub is_expired: bool,
}

/// The origin of a restored cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    pub cluster_id: String,
    /// The key of the backup, once it is chosen. The source may still add newer ones, which must not be mixed with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// Whether all topics are restored. Until then, no broker accepts clients.
    pub is_complete: bool,
    /// The clusters that `cluster_id` descends from, the nearest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<String>,
    /// `chronik.restore.name` at the time of the restore. Only earlier versions put this one into their backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// `chronik.restore.at`. The source may soon delete the objects of that time, so they are copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<i64>,
    /// Since when retention and compaction spare the restored records, because the restore may be meant to undo them. The active
    /// controller removes it after the grace period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleanup_paused_ms: Option<i64>,
}

impl Restore {
    /// The ids of the clusters that this one descends from, nearest first.
    pub fn ancestors(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.cluster_id).chain(&self.earlier)
    }
}

/// The restored records that retention and compaction have to spare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SparedRecords(RedBlackTreeMapSync<TopicIdPartition, Vec<Offset>>);

impl SparedRecords {
    /// The offset after a partition's restored records.
    pub fn end(&self, id: TopicIdPartition) -> Offset {
        self.0.get(&id).and_then(|ends| ends.first().copied()).unwrap_or(0)
    }
}

/// The tier's part of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierImage {
    pub owner: Option<TierOwner>,
    /// The state of each partition in the tier, including those of deleted topics.
    pub states: RedBlackTreeMapSync<TopicIdPartition, Arc<TierState>>,
    pub deleted_topics: RedBlackTreeMapSync<TopicId, Arc<DeletedTopic>>,
    pub restore: Option<Restore>,
    /// Where partitions ended when they were restored, unless that was at 0, and then in each earlier restore.
    pub(super) restored_ends: RedBlackTreeMapSync<TopicIdPartition, Vec<Offset>>,
}

/// The entries of a topic's partitions.
fn of_topic<V>(
    map: &RedBlackTreeMapSync<TopicIdPartition, V>,
    topic_id: TopicId,
) -> impl Iterator<Item = (&TopicIdPartition, &V)> {
    map.range(
        TopicIdPartition { topic_id, partition: 0 }..=TopicIdPartition { topic_id, partition: i32::MAX },
    )
}

fn remove_topic<V>(map: &mut RedBlackTreeMapSync<TopicIdPartition, V>, topic_id: TopicId) {
    let ids: Vec<TopicIdPartition> = of_topic(map, topic_id).map(|(id, _)| *id).collect();
    for id in &ids {
        map.remove_mut(id);
    }
}

impl TierImage {
    pub fn states_of(&self, topic_id: TopicId) -> impl Iterator<Item = (&TopicIdPartition, &Arc<TierState>)> {
        of_topic(&self.states, topic_id)
    }

    /// The size of a topic's records in the tier; `None` if it does not use the tier.
    pub fn bytes_of(&self, topic_id: TopicId) -> Option<u64> {
        self.states_of(topic_id).map(|(_, state)| state.bytes()).reduce(u64::saturating_add)
    }

    /// The cluster from which this one is being restored.
    pub fn restoring_from(&self) -> Option<&str> {
        self.restore.as_ref().filter(|restore| !restore.is_complete).map(|restore| &*restore.cluster_id)
    }

    /// After a restore to an earlier time: how many partitions of existing topics still need objects of another cluster
    /// than `own`.
    pub fn uncopied_partitions(&self, own: &str) -> Option<usize> {
        self.restore.as_ref()?.at_ms?;
        let is_uncopied = |state: &TierState| {
            state.copy_until.is_some()
                || state.head.as_ref().is_some_and(|head| head.is_backup && *head.page.object.cluster != *own)
        };
        Some(
            self.states
                .iter()
                .filter(|(id, it)| is_uncopied(it) && !self.deleted_topics.contains_key(&id.topic_id))
                .count(),
        )
    }

    /// See [`Restore::cleanup_paused_ms`].
    pub fn cleanup_paused_ms(&self) -> Option<i64> {
        self.restore.as_ref()?.cleanup_paused_ms
    }

    /// `None` unless cleanup is paused.
    pub fn spared_records(&self) -> Option<SparedRecords> {
        self.cleanup_paused_ms().map(|_| SparedRecords(self.restored_ends.clone()))
    }

    /// Where a partition ended in each restore, newest first.
    pub fn restored_ends(&self, id: TopicIdPartition) -> &[Offset] {
        self.restored_ends.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Where a partition ended in one restore. `later_restores` is the number of restores since then.
    pub fn restored_end(&self, id: TopicIdPartition, later_restores: usize) -> Offset {
        self.restored_ends(id).get(later_restores).copied().unwrap_or(0)
    }

    /// A topic was removed. Its definition is kept if it has anything in the tier.
    pub(super) fn topic_removed(&mut self, topic_id: TopicId, definition: impl FnOnce() -> DeletedTopic) {
        remove_topic(&mut self.restored_ends, topic_id);
        if self.states_of(topic_id).next().is_some() {
            self.deleted_topics.insert_mut(topic_id, Arc::new(definition()));
        }
    }

    pub(super) fn forget_topic(&mut self, topic_id: TopicId) {
        self.deleted_topics.remove_mut(&topic_id);
        remove_topic(&mut self.states, topic_id);
    }

    pub(super) fn to_records(&self) -> impl Iterator<Item = MetadataRecord> {
        let states = self.states.iter().map(|(partition, state)| MetadataRecord::Tier {
            partition: *partition,
            state: Some(Box::new(TierState::clone(state))),
        });
        let deleted = self.deleted_topics.iter().map(|(topic_id, topic)| MetadataRecord::DeletedTopic {
            topic_id: *topic_id,
            topic: Some(Box::new(DeletedTopic::clone(topic))),
        });
        let ends = self.restored_ends.iter().filter_map(|(partition, ends)| {
            let (end, earlier) = ends.split_first()?;
            Some(MetadataRecord::RestoredEnd { partition: *partition, end: *end, earlier: earlier.to_vec() })
        });
        let owner = self.owner.map(MetadataRecord::TierOwner);
        states
            .chain(deleted)
            .chain(ends)
            .chain(owner)
            .chain(self.restore.clone().map(MetadataRecord::Restore))
    }
}
