//! The only way to a partition of this broker, for handlers and coordinators alike. Most need its leader; consumers may also
//! read from a follower.

use std::ops::Deref;
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicIdPartition};
use chronik_logic_data::metadata::TopicImage;
use kafka_protocol::error::ResponseError;

use super::{Logs, PartitionHandle};

/// A partition of which this broker has a replica according to the metadata. Its log may not be open yet.
pub struct LocalReplica<'a> {
    pub id: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    /// Whether this broker leads the partition.
    pub is_leader: bool,
    logs: &'a dyn Logs,
}

impl<'a> LocalReplica<'a> {
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, or NOT_LEADER_OR_FOLLOWER if only other brokers have replicas.
    pub fn find(
        broker_id: BrokerId,
        logs: &'a dyn Logs,
        topic: &TopicImage,
        index: i32,
    ) -> Result<LocalReplica<'a>, ResponseError> {
        let partition = topic.partition(index).ok_or(ResponseError::UnknownTopicOrPartition)?;
        if !partition.replicas.contains(&broker_id) {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        Ok(LocalReplica {
            id: TopicIdPartition { topic_id: topic.id, partition: index },
            leader_epoch: partition.leader_epoch,
            is_leader: partition.leader == broker_id,
            logs,
        })
    }

    /// Checks the leader epoch that the client knows (KIP-320), or -1 if it knows none.
    pub fn check_leader_epoch(&self, known: i32) -> Result<(), ResponseError> {
        match known {
            -1 => Ok(()),
            known if known == self.leader_epoch.0 => Ok(()),
            known if known < self.leader_epoch.0 => Err(ResponseError::FencedLeaderEpoch),
            _ => Err(ResponseError::UnknownLeaderEpoch),
        }
    }

    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if the log is not ready, or KAFKA_STORAGE_ERROR at the leader of a fenced one. Not even its offsets
    /// are served then: consumers would reset their positions by them.
    pub fn log(&self) -> Result<Arc<dyn PartitionHandle>, ResponseError> {
        let is_served =
            |log: &Arc<dyn PartitionHandle>| if self.is_leader { !log.awaits_tier() } else { log.is_whole() };
        let log = self.logs.partition(self.id).filter(is_served).ok_or(ResponseError::NotLeaderOrFollower)?;
        if log.is_fenced() { Err(ResponseError::KafkaStorageError) } else { Ok(log) }
    }
}

/// A partition that this broker leads according to the metadata.
pub struct LedPartition<'a> {
    replica: LocalReplica<'a>,
    pub in_sync_replicas: usize,
    /// How many in-sync replicas `acks=all` needs.
    pub min_in_sync: usize,
}

impl<'a> Deref for LedPartition<'a> {
    type Target = LocalReplica<'a>;

    fn deref(&self) -> &LocalReplica<'a> {
        &self.replica
    }
}

impl<'a> LedPartition<'a> {
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, or NOT_LEADER_OR_FOLLOWER if another broker leads the partition, or none.
    pub fn find(
        broker_id: BrokerId,
        logs: &'a dyn Logs,
        topic: &TopicImage,
        index: i32,
    ) -> Result<LedPartition<'a>, ResponseError> {
        let replica = LocalReplica::find(broker_id, logs, topic, index)?;
        let partition = topic.partition(index).filter(|_| replica.is_leader);
        let partition = partition.ok_or(ResponseError::NotLeaderOrFollower)?;
        let in_sync_replicas = partition.isr.len();
        let min_in_sync = topic.min_in_sync(partition);
        Ok(LedPartition { replica, in_sync_replicas, min_in_sync })
    }

    /// The log, even if it [awaits the tier](PartitionHandle::awaits_tier).
    pub fn unfinished_log(&self) -> Option<Arc<dyn PartitionHandle>> {
        self.logs.partition(self.id)
    }

    /// Whether enough replicas are in sync to commit records.
    pub fn can_commit(&self) -> bool {
        self.in_sync_replicas >= self.min_in_sync
    }
}
