//! What brokers tell the controller about their replicas.

use chronik_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionEpoch, TopicIdPartition};
use serde::{Deserialize, Serialize};

use crate::log::{EpochStart, PartitionLog};
use crate::metadata::AckRule;

/// The in-sync replicas that the leader of a partition proposes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrChange {
    pub partition: TopicIdPartition,
    /// The epochs of the state that the leader wants to change.
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// Each with the epoch of the broker that has caught up: its next incarnation may have lost something (KIP-903).
    pub isr: Vec<(BrokerId, BrokerEpoch)>,
    /// Only with an unchanged ISR.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acks: Option<AckChange>,
}

/// A leader reports that the ISR has flushed all records that were acknowledged by another rule, or with the help of former members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckChange {
    /// The rule from now on.
    pub rule: AckRule,
    /// Whether these records are committed, so that the ELR has flushed them, too.
    pub are_committed: bool,
}

/// A replica that its broker withdraws.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawal {
    pub partition: TopicIdPartition,
    /// The epoch that the broker knows. In any other, the request is late.
    pub leader_epoch: LeaderEpoch,
    /// From a leader: the follower that has committed records which the leader lacks.
    pub successor: Option<(BrokerId, BrokerEpoch)>,
}

/// The flushed log of a replica that follows nobody.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReport {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub log_start: Offset,
    pub end: Offset,
    /// Its leader epochs, beginning with that of the last record that it knows to be committed.
    pub epochs: Vec<EpochStart>,
}

impl LogReport {
    pub fn of((broker_id, broker_epoch): (BrokerId, BrokerEpoch), log: &PartitionLog) -> LogReport {
        let (first, end) = (log.leader_epochs().epoch_for(log.high_watermark() - 1), log.log_end());
        let is_needed = |entry: &&EpochStart| Some(entry.epoch) >= first && entry.start_offset < end;
        let epochs = log.leader_epochs().entries().iter().filter(is_needed).copied().collect();
        LogReport { broker_id, broker_epoch, log_start: log.log_start(), end, epochs }
    }

    /// The epoch of the record before `offset`.
    pub fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.iter().rfind(|entry| entry.start_offset < offset).map(|entry| entry.epoch)
    }

    /// Whether the other log is a beginning of this one.
    pub fn contains(&self, other: &LogReport) -> bool {
        other.end <= self.end && self.epoch_before(other.end) == other.epoch_before(other.end)
    }
}

/// How far the log of a replica goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// Committed records may be missing before its end.
    pub is_damaged: bool,
    /// Everything below this offset is known to have been committed.
    pub committed: Offset,
    /// The leader epoch of its last record.
    pub epoch: Option<LeaderEpoch>,
    pub end: Offset,
}
