//! Elections by the longest log, for partitions whose candidates may all have lost records that were acknowledged early
//! (ADR 0012).
//!
//! The replicas collect each other's reports, and any of them passes them to the controller, which keeps no state for this.

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, PartitionImage};
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use super::isr::{decide_each, locate_in_epoch, reject};
use crate::brokers::check_epoch;
use crate::replicas::{NewEpoch, is_active, partition_change};
use crate::{ControllerError, IsrResults, LogReport};

/// The reports for a partition, all made in one leader epoch without a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    pub reports: Vec<LogReport>,
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Longest {
    pub broker_id: BrokerId,
    /// The log start offset to which the replica must delete records before it leads, because it has missed a deletion
    /// since it left the ISR.
    pub must_start_at: Option<Offset>,
}

/// The replica that is to lead; `None` if the reports are too few.
pub fn longest_log(p: &PartitionImage, reports: &[LogReport]) -> Option<Longest> {
    let report_of = |id: BrokerId| reports.iter().find(|report| report.broker_id == id);
    if !p.awaits_comparison() || !p.are_enough_to_compare(|id| report_of(id).is_some()) {
        return None;
    }

    // Candidates have all committed records. A log that has left the ISR earlier may end with a newer epoch and still
    // lack some, so it counts only if it continues theirs.
    let candidates = || p.elr.iter().filter_map(|id| report_of(*id));
    let base = candidates().max_by_key(|report| report.end)?;
    let counts = |id: &&BrokerId| {
        p.is_candidate(**id) || p.early_acks.former_with_records().any(|former| former == **id)
    };
    // Of equally long logs, `max_by_key` takes the last, which in this order is the preferred leader's.
    let others = p.replicas.iter().rev().filter(counts).filter_map(|id| report_of(*id));
    let best = others.filter(|report| report.contains(base)).max_by_key(|report| {
        (report.epoch_before(report.end), report.end, p.is_candidate(report.broker_id))
    })?;

    let log_start = candidates().map(|report| report.log_start).min();
    Some(Longest { broker_id: best.broker_id, must_start_at: log_start.filter(|at| *at > best.log_start) })
}

/// Elects the longest logs. Returns one result per comparison.
pub fn elect_longest(image: &MetadataImage, comparisons: &[Comparison]) -> (Vec<MetadataRecord>, IsrResults) {
    decide_each(comparisons, |one| one.partition, |one| elect(image, one))
}

fn elect(image: &MetadataImage, comparison: &Comparison) -> Result<Option<MetadataRecord>, ControllerError> {
    let (topic, number, p) = locate_in_epoch(image, comparison.partition, comparison.leader_epoch)?;
    for report in &comparison.reports {
        check_epoch(image, report.broker_id, report.broker_epoch)?;
    }

    let is_ready = |longest: &Longest| longest.must_start_at.is_none() && is_active(image, longest.broker_id);
    let Some(Longest { broker_id: leader, .. }) = longest_log(p, &comparison.reports).filter(is_ready) else {
        return reject(
            ResponseError::EligibleLeadersNotAvailable,
            "The reported logs are not enough to elect a leader, or the replica with the longest log is not ready.",
        );
    };

    let elr = p.elr.iter().copied().filter(|id| *id != leader).collect();
    partition_change(
        topic,
        number,
        p,
        PartitionImage { leader, isr: vec![leader], elr, ..p.clone() },
        NewEpoch::IfNeeded,
    )
}

#[cfg(test)]
mod tests;
