//! The share coordinator's state for one partition of `__share_group_state`: a snapshot for each share-partition of its groups.
//!
//! Like the other coordinators, it changes at once, and its answers are sent when its records are committed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicId, TopicIdPartition};
use chronik_logic_data::metadata::{LocalConfig, MetadataImage};
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::{ShareKey, Snapshot, StoredState, record};
use crate::coordinator::{Record, RecordError, writable};

/// The leader epoch of a state that no leader has written.
pub const NO_WRITER: LeaderEpoch = LeaderEpoch(-1);

/// The state of a share-partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// Chosen by the leader that has loaded the state last. Only that leader may write; with 0, none may.
    pub state_epoch: i32,
    /// Counts that leader's writes, so that one which arrives late replaces no newer one. It wraps.
    pub sequence: i32,
    /// The leader epoch of the last write.
    pub leader_epoch: LeaderEpoch,
    /// The offset at which `leader_epoch` began in the writer's log.
    pub epoch_start: Offset,
    /// The last epochs before `leader_epoch` in the writer's log, with their ends, newest first. Older versions have stored none.
    #[serde(default)]
    pub earlier_epochs: Vec<(LeaderEpoch, Offset)>,
    pub snapshot: Snapshot,
}

impl Stored {
    fn at(start: Offset) -> Stored {
        Stored {
            state_epoch: 0,
            sequence: 0,
            leader_epoch: NO_WRITER,
            epoch_start: 0,
            earlier_epochs: Vec::new(),
            snapshot: Snapshot::at(start),
        }
    }

    /// Up to where a log is known to have the same records as the writer's. After an unclean election, other records
    /// have the later offsets. `end_of` returns that log's last epoch up to the given one, and its end.
    pub fn agreed_end(
        &self,
        end_of: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> Option<Offset> {
        let common_end = |&(epoch, writers_end): &(LeaderEpoch, Offset)| {
            end_of(epoch).filter(|(found, _)| *found == epoch).map(|(_, end)| end.min(writers_end))
        };
        Some(match end_of(self.leader_epoch)? {
            (epoch, end) if epoch == self.leader_epoch => end,
            (_, end) if self.earlier_epochs.is_empty() => end.min(self.epoch_start),
            _ => self.earlier_epochs.iter().find_map(common_end).unwrap_or(0),
        })
    }
}

/// Who has last written a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A member or a tool of this cluster.
    Here,
    Link,
}

/// A request to the share coordinator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StateRequest {
    /// The group is assigned these topics.
    Initialize {
        group: String,
        topics: Vec<TopicId>,
    },
    /// A leader takes over a share-partition. The writes of all earlier ones fail from now on.
    Load {
        key: ShareKey,
        leader_epoch: LeaderEpoch,
        state_epoch: i32,
    },
    Write {
        key: ShareKey,
        state: Stored,
    },
    List {
        group: String,
    },
    /// Sets start offsets, and forgets the records in flight.
    Alter {
        group: String,
        starts: Vec<(TopicIdPartition, Offset)>,
    },
    /// Deletes the group's state in these topics, or in all for `None`.
    Delete {
        group: String,
        topics: Option<Vec<TopicId>>,
    },
    /// Like `Alter`, for the start offsets of the same group on the source of a link. It replaces only copied states, and fails
    /// with NON_EMPTY_GROUP if it has met others. The offset -1 removes the copied states of its topic.
    Copy {
        group: String,
        starts: Vec<(TopicIdPartition, Offset)>,
    },
}

impl StateRequest {
    pub fn group(&self) -> &str {
        use StateRequest::*;
        match self {
            Load { key, .. } | Write { key, .. } => &key.group,
            Initialize { group, .. }
            | List { group }
            | Alter { group, .. }
            | Delete { group, .. }
            | Copy { group, .. } => group,
        }
    }
}

/// The answer to a [`StateRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateResponse {
    Done,
    Loaded(Stored),
    Listed(Vec<Progress>),
    /// The topics that had a state.
    Deleted(Vec<TopicId>),
    /// With Kafka's error code.
    Failed(i16),
}

/// How far a group is in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub partition: TopicIdPartition,
    pub start: Offset,
    /// How many offsets from `start` on are done.
    pub done: i64,
    pub leader_epoch: LeaderEpoch,
}

/// The states of all share-partitions that are stored in one partition of `__share_group_state`.
#[derive(Debug)]
pub struct Shard {
    image: Arc<MetadataImage>,
    states: BTreeMap<ShareKey, Stored>,
    /// The topics that have a state, with the number of their states. After a change of the metadata only these are looked at.
    topics: BTreeMap<TopicId, usize>,
    with_dead_letters: BTreeSet<ShareKey>,
    /// The states of [`Origin::Link`].
    copied: BTreeSet<ShareKey>,
    records: Vec<Record>,
}

impl Default for Shard {
    fn default() -> Shard {
        let image = Arc::new(MetadataImage::empty(Arc::new(LocalConfig::default())));
        Shard {
            image,
            states: BTreeMap::new(),
            topics: BTreeMap::new(),
            with_dead_letters: BTreeSet::new(),
            copied: BTreeSet::new(),
            records: Vec::new(),
        }
    }
}

impl Shard {
    /// Applies a record while loading.
    ///
    /// # Errors
    /// When the record cannot be decoded. The state is unchanged then.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        let (stored, origin) = value.map(record::decode_value).transpose()?.unzip();
        self.apply(record::decode_key(key)?, stored, origin.unwrap_or(Origin::Here));
        Ok(())
    }

    /// While loading: all records so far are from before a restore, when the logs may have been longer.
    pub fn replayed_restored(&mut self, later_restores: usize) {
        for (key, stored) in &mut self.states {
            stored.snapshot.truncate(self.image.tier().restored_end(key.partition, later_restores));
        }
    }

    /// Sets the current metadata, and removes the states of deleted topics.
    pub fn metadata(&mut self, image: Arc<MetadataImage>) {
        let removed = image.topics_removed_since(&self.image);
        self.image = image;
        if removed.is_none_or(|removed| removed.iter().any(|(id, _)| self.topics.contains_key(id))) {
            self.remove_deleted_topics();
        }
    }

    /// Removes the states of topics that no longer exist. To be called after loading.
    pub fn remove_deleted_topics(&mut self) {
        let is_deleted = |id: &TopicId| self.image.topic_by_id(*id).is_none();
        if self.topics.keys().any(is_deleted) {
            let keys: Vec<ShareKey> =
                self.states.keys().filter(|key| is_deleted(&key.partition.topic_id)).cloned().collect();
            for key in keys {
                self.store(key, None, 0);
            }
        }
    }

    /// The share-partitions with records that wait for a dead-letter topic.
    pub fn with_dead_letters(&self) -> Vec<ShareKey> {
        self.with_dead_letters.iter().cloned().collect()
    }

    /// The share-partitions whose state is a link's copy.
    pub fn copied(&self) -> Vec<ShareKey> {
        self.copied.iter().cloned().collect()
    }

    /// The records of the changes since the last call.
    pub fn take_records(&mut self) -> Vec<Record> {
        std::mem::take(&mut self.records)
    }

    pub fn handle(&mut self, now_ms: i64, request: StateRequest) -> StateResponse {
        self.try_handle(now_ms, request).unwrap_or_else(|e| StateResponse::Failed(e.code()))
    }

    fn try_handle(&mut self, now_ms: i64, request: StateRequest) -> Result<StateResponse, ResponseError> {
        if !writable(request.group()) {
            return Err(ResponseError::InvalidGroupId);
        }

        match request {
            StateRequest::Initialize { group, topics } => {
                for id in topics {
                    self.initialize(&group, id, now_ms);
                }
                Ok(StateResponse::Done)
            }
            StateRequest::Load { key, leader_epoch, state_epoch } => {
                self.take_over(key, leader_epoch, state_epoch, now_ms).map(StateResponse::Loaded)
            }
            StateRequest::Write { key, state } => {
                self.write(key, state, now_ms).map(|()| StateResponse::Done)
            }
            StateRequest::List { group } => Ok(StateResponse::Listed(self.progress_of(&group))),
            StateRequest::Alter { group, starts } => {
                self.alter(&group, starts, now_ms).map(|()| StateResponse::Done)
            }
            StateRequest::Copy { group, starts } => {
                self.copy(&group, &starts, now_ms).map(|()| StateResponse::Done)
            }
            StateRequest::Delete { group, topics } => {
                Ok(StateResponse::Deleted(self.delete(&group, topics, now_ms)))
            }
        }
    }

    /// Returns a state to its partition's leader. The new `state_epoch` fences whoever has loaded it before.
    fn take_over(
        &mut self,
        key: ShareKey,
        leader_epoch: LeaderEpoch,
        state_epoch: i32,
        now_ms: i64,
    ) -> Result<Stored, ResponseError> {
        let stored = self.states.get(&key).ok_or(ResponseError::UnknownTopicOrPartition)?;
        let topic = self.image.topic_by_id(key.partition.topic_id);
        let current =
            topic.and_then(|topic| topic.partition(key.partition.partition)).map(|p| p.leader_epoch);
        if Some(leader_epoch) < current || leader_epoch < stored.leader_epoch {
            return Err(ResponseError::FencedLeaderEpoch);
        }

        let stored = Stored { state_epoch, sequence: 0, ..stored.clone() };
        self.store(key, Some(stored.clone()), now_ms);
        Ok(stored)
    }

    /// Stores a snapshot, unless it comes from a deposed leader or a later one has overtaken it.
    fn write(&mut self, key: ShareKey, state: Stored, now_ms: i64) -> Result<(), ResponseError> {
        let stored = self.states.get(&key).ok_or(ResponseError::FencedStateEpoch)?;
        let mut is_next =
            stored.state_epoch == state.state_epoch && state.sequence.wrapping_sub(stored.sequence) > 0;
        simulated_bug!(DeposedShareWriteAccepted => is_next = true);
        if !is_next {
            return Err(ResponseError::FencedStateEpoch);
        }

        self.store(key, Some(state), now_ms);
        Ok(())
    }

    fn progress_of(&self, group: &str) -> Vec<Progress> {
        let all = self.of_group(group).map(|(key, Stored { leader_epoch, snapshot, .. })| Progress {
            partition: key.partition,
            start: snapshot.start,
            done: snapshot.done(),
            leader_epoch: *leader_epoch,
        });
        all.collect()
    }

    /// Lets a group continue at these offsets.
    fn alter(
        &mut self,
        group: &str,
        starts: Vec<(TopicIdPartition, Offset)>,
        now_ms: i64,
    ) -> Result<(), ResponseError> {
        let mut topics: Vec<TopicId> = starts.iter().map(|(partition, _)| partition.topic_id).collect();
        topics.dedup();
        if topics.iter().any(|id| self.image.topic_by_id(*id).is_none()) {
            // This broker may not know the topic yet.
            return Err(ResponseError::CoordinatorNotAvailable);
        }

        for id in topics {
            self.initialize(group, id, now_ms);
        }
        for (partition, start) in starts {
            let key = ShareKey { group: group.to_owned(), partition };
            self.store(key, Some(Stored::at(start.max(-1))), now_ms);
        }
        Ok(())
    }

    /// See [`StateRequest::Copy`]. Topics that have been promoted are left alone.
    fn copy(
        &mut self,
        group: &str,
        starts: &[(TopicIdPartition, Offset)],
        now_ms: i64,
    ) -> Result<(), ResponseError> {
        let key = |partition: TopicIdPartition| ShareKey { group: group.to_owned(), partition };
        let mut has_own_state = false;
        for of_topic in starts.chunk_by(|one, next| one.0.topic_id == next.0.topic_id) {
            let topic_id = of_topic[0].0.topic_id;
            // This broker may not know the topic yet.
            let topic = self.image.topic_by_id(topic_id).ok_or(ResponseError::CoordinatorNotAvailable)?;
            if topic.active_link().is_none() {
                continue;
            }

            let all =
                (0..).take(topic.partitions.len()).map(|partition| TopicIdPartition { topic_id, partition });
            if of_topic.iter().any(|(_, start)| *start < 0) {
                let copied: Vec<ShareKey> = all.map(key).filter(|key| self.copied.contains(key)).collect();
                for key in copied {
                    self.store(key, None, now_ms);
                }
                continue;
            }

            // Partitions whose offsets are not known yet are read from their start, so that no record is skipped.
            let missing = all.filter(|partition| !self.states.contains_key(&key(*partition)));
            let mut wanted: BTreeMap<TopicIdPartition, Offset> =
                missing.map(|partition| (partition, 0)).collect();
            wanted.extend(of_topic.iter().copied());

            for (partition, start) in wanted {
                let (key, stored) = (key(partition), Stored::at(start));
                match self.states.get(&key) {
                    Some(_) if !self.copied.contains(&key) => has_own_state = true,
                    Some(known) if *known == stored => {}
                    _ => self.store_from(Origin::Link, key, Some(stored), now_ms),
                }
            }
        }
        if has_own_state { Err(ResponseError::NonEmptyGroup) } else { Ok(()) }
    }

    /// Removes a group's states of these topics, or with `None` of all. Returns the topics that had any.
    fn delete(&mut self, group: &str, mut topics: Option<Vec<TopicId>>, now_ms: i64) -> Vec<TopicId> {
        if let Some(topics) = &mut topics {
            topics.sort();
        }
        let is_named = |key: &&ShareKey| {
            topics.as_ref().is_none_or(|topics| topics.binary_search(&key.partition.topic_id).is_ok())
        };
        let keys: Vec<ShareKey> =
            self.of_group(group).map(|(key, _)| key).filter(is_named).cloned().collect();

        let mut deleted: Vec<TopicId> = keys.iter().map(|key| key.partition.topic_id).collect();
        deleted.dedup();
        for key in keys {
            self.store(key, None, now_ms);
        }
        deleted
    }

    /// Gives each partition of a topic a state. One that was added while the group read the topic is read from its start, since
    /// producers may find it first.
    fn initialize(&mut self, group: &str, topic_id: TopicId, now_ms: i64) {
        let key = |partition: i32| ShareKey {
            group: group.to_owned(),
            partition: TopicIdPartition { topic_id, partition },
        };
        let count = self.image.topic_by_id(topic_id).map_or(0, |topic| topic.partitions.len() as i32);
        let last_known =
            self.states.range(key(0)..key(i32::MAX)).next_back().map(|(key, _)| key.partition.partition);
        let is_read =
            || self.states.range(key(0)..key(i32::MAX)).any(|(_, stored)| stored.snapshot.start >= 0);
        let missing = last_known.map_or(0, |last| last + 1)..count;
        let start = if !missing.is_empty() && is_read() { 0 } else { -1 };
        for partition in missing {
            self.store(key(partition), Some(Stored::at(start)), now_ms);
        }
    }

    fn of_group<'a>(&'a self, group: &'a str) -> impl Iterator<Item = (&'a ShareKey, &'a Stored)> {
        self.states.range(ShareKey::first_of(group)..).take_while(move |(key, _)| key.group == group)
    }

    fn store(&mut self, key: ShareKey, stored: Option<Stored>, now_ms: i64) {
        self.store_from(Origin::Here, key, stored, now_ms);
    }

    fn store_from(&mut self, origin: Origin, key: ShareKey, stored: Option<Stored>, now_ms: i64) {
        let value = stored.as_ref().map(|stored| record::value(stored, origin, now_ms));
        self.records.push(Record { key: record::key(&key), value });
        self.apply(key, stored, origin);
    }

    fn apply(&mut self, key: ShareKey, stored: Option<Stored>, origin: Origin) {
        match origin {
            Origin::Link => self.copied.insert(key.clone()),
            Origin::Here => self.copied.remove(&key),
        };

        let mut ranges = stored.iter().flat_map(|stored| &stored.snapshot.ranges);
        if ranges.any(|range| range.state == StoredState::Archiving) {
            self.with_dead_letters.insert(key.clone());
        } else {
            self.with_dead_letters.remove(&key);
        }

        let topic_id = key.partition.topic_id;
        let count = self.topics.entry(topic_id).or_default();
        match stored {
            Some(stored) => *count += usize::from(self.states.insert(key, stored).is_none()),
            None => *count -= usize::from(self.states.remove(&key).is_some()),
        }
        if *count == 0 {
            self.topics.remove(&topic_id);
        }
    }
}
