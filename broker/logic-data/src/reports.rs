//! What brokers tell the controller about their replicas, and each other about their latencies.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionEpoch, TopicId, TopicIdPartition,
};
use chronik_base_protocol::record_batch::{Batches, Crc};
use schemars::JsonSchema;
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
    /// The proposed members, each with the broker epoch in which it has caught up: a later incarnation may have lost
    /// records (KIP-903).
    pub isr: Vec<(BrokerId, BrokerEpoch)>,
    /// A change of the acknowledgement rule. Only proposed with an unchanged ISR.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acks: Option<AckChange>,
}

/// A leader reports that the ISR has flushed all records that were acknowledged by another rule, or with the help of
/// former members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckChange {
    /// The rule from now on.
    pub rule: AckRule,
    /// Whether the records that were acknowledged earlier are committed, so that the ELR has flushed them, too.
    pub are_committed: bool,
}

/// A broker's request to remove its replica from the ISR and ELR, because the replica may lack committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawal {
    pub partition: TopicIdPartition,
    /// The leader epoch that the broker knows. In any other epoch, the request is stale.
    pub leader_epoch: LeaderEpoch,
    /// From a leader: the follower that has committed records which the leader lacks.
    pub successor: Option<(BrokerId, BrokerEpoch)>,
}

/// The partitions of a broker that are fenced until their logs are rebuilt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// These are not served unless all their records are found.
    pub unresolved: BTreeMap<TopicId, Vec<i32>>,
    /// These continue without the lost records.
    pub accepted: BTreeMap<TopicId, Vec<i32>>,
}

impl Losses {
    pub fn is_empty(&self) -> bool {
        self.unresolved.is_empty() && self.accepted.is_empty()
    }
}

/// Describes the flushed log of a replica whose partition has no leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReport {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub log_start: Offset,
    pub end: Offset,
    /// The log's leader epochs, starting at the epoch of the last record that is known to be committed. A damaged log names all
    /// of them, since a short log may copy its committed records.
    pub epochs: Vec<EpochStart>,
    /// The records below this offset are known to be committed.
    #[serde(default)]
    pub committed: Offset,
    /// The replica is fenced or incomplete, so it may lack records before its end. Such a replica reports only from
    /// [`COMPARISON_LEVEL`](crate::feature_level::COMPARISON_LEVEL) on.
    #[serde(default)]
    pub is_damaged: bool,
}

impl LogReport {
    pub fn of((broker_id, broker_epoch): (BrokerId, BrokerEpoch), log: &PartitionLog) -> LogReport {
        let first = log.leader_epochs().epoch_for(log.high_watermark() - 1);
        let end = log.log_end();
        let is_needed = |entry: &&EpochStart| Some(entry.epoch) >= first && entry.start_offset < end;
        let epochs = log.leader_epochs().entries().iter().filter(is_needed).copied().collect();
        LogReport {
            broker_id,
            broker_epoch,
            log_start: log.log_start(),
            end,
            epochs,
            committed: log.high_watermark(),
            is_damaged: false,
        }
    }

    pub fn of_damaged(broker: (BrokerId, BrokerEpoch), log: &PartitionLog) -> LogReport {
        LogReport {
            epochs: log.leader_epochs().entries().to_vec(),
            is_damaged: true,
            ..LogReport::of(broker, log)
        }
    }

    /// The epoch of the record before `offset`.
    pub fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.iter().rfind(|entry| entry.start_offset < offset).map(|entry| entry.epoch)
    }

    /// Whether this log has the records that the other log has below `offset`, or committed records in their place.
    fn has_up_to(&self, offset: Offset, other: &LogReport) -> bool {
        // The report names no epochs for the committed part of the log, so that part cannot be compared.
        offset <= self.committed
            || (offset <= self.end && self.epoch_before(offset) == other.epoch_before(offset))
    }

    /// Whether the other log is a prefix of this log.
    pub fn contains(&self, other: &LogReport) -> bool {
        self.has_up_to(other.end, other)
    }

    /// Whether this log has the other log's last record, and further records after it.
    pub fn continues(&self, other: &LogReport) -> bool {
        other.end < self.end && self.epoch_before(other.end) == other.epoch_before(other.end)
    }

    /// The length of the first `batches` that are this log's records from the offset `from` on, without a gap. No checksum covers a
    /// batch's offset and epoch, so they must agree with this report.
    pub fn matching_bytes(&self, batches: &[u8], from: Offset) -> usize {
        let (mut next, mut bytes) = (from, 0);
        for (header, range) in Batches::new(batches, Crc::Check).map_while(Result::ok) {
            let has_epoch = self.epoch_before(next + 1) == Some(header.leader_epoch);
            if header.base_offset != next || header.next_offset() > self.end || !has_epoch {
                break;
            }
            (next, bytes) = (header.next_offset(), range.end);
        }
        bytes
    }

    /// Whether this log has all records that the other replica knows to be committed.
    pub fn has_committed_records_of(&self, other: &LogReport) -> bool {
        self.has_up_to(other.committed, other)
    }
}

/// Where the log of a replica ends.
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

/// A bucket of a histogram: the number of values above `from` and up to `to`. Both are the same in the last
/// bucket, which has no upper bound.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Bucket {
    pub from: f64,
    pub to: f64,
    pub count: u64,
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    fn report(end: Offset, epochs: &[(i32, Offset)]) -> LogReport {
        let start =
            |&(epoch, start_offset): &(i32, Offset)| EpochStart { epoch: LeaderEpoch(epoch), start_offset };
        LogReport {
            broker_id: BrokerId(1),
            broker_epoch: BrokerEpoch(1),
            log_start: 0,
            end,
            epochs: epochs.iter().map(start).collect(),
            committed: end,
            is_damaged: true,
        }
    }

    #[test]
    fn a_log_continues_only_one_whose_last_record_it_has() {
        let long = report(9, &[(0, 0), (2, 5)]);
        let others = [report(0, &[]), report(5, &[(0, 0)]), report(6, &[(0, 0)]), long.clone()];
        assert_eq!(others.map(|other| long.continues(&other)), [true, true, false, false]);
    }

    #[test]
    fn batches_match_up_to_a_gap_a_wrong_epoch_or_the_end_of_the_log() {
        let source = report(7, &[(0, 0), (2, 5)]);
        let batch = |&(offset, epoch): &(Offset, i32)| {
            BatchBuilder::new().at(offset, LeaderEpoch(epoch)).record(0, None, None).build()
        };
        for (batches, matching) in [
            (&[(4, 0), (5, 2), (6, 2), (7, 2)][..], 3),
            (&[(4, 0), (6, 2)], 1),
            (&[(4, 0), (5, 0)], 1),
            (&[(5, 2)], 0),
        ] {
            let bytes: Vec<u8> = batches.iter().flat_map(batch).collect();
            assert_eq!(
                source.matching_bytes(&bytes, 4),
                matching * bytes.len() / batches.len(),
                "{batches:?}"
            );
        }
    }
}
