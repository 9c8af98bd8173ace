//! Elections by the longest log, for partitions in which no running replica is known to have all acknowledged records: after
//! a crash of all in-sync replicas (ADRs 0012 and 0024), and in an unclean election.
//!
//! The replicas collect each other's reports. The one with the longest log passes them to the controller, which keeps no state for this.
//! The replicas also decide how long to wait for [missing reports](awaited_replicas).

use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use chronik_logic_data::feature_level::COMPARISON_LEVEL;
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

/// The replicas whose reports are missing and worth a limited wait: the candidates, those that have left the ELR
/// because they are damaged, and any other replica that runs.
pub fn awaited_replicas(image: &MetadataImage, p: &PartitionImage, reports: &[LogReport]) -> Vec<BrokerId> {
    if p.crashes.untrusted.is_empty() {
        return Vec::new();
    }
    let is_missing = |id: &BrokerId| reports.iter().all(|report| report.broker_id != *id);
    let was_in_sync = |id: &BrokerId| p.is_candidate(*id) || p.crashes.untrusted.contains(id);
    // A broker that was removed from the cluster does not come back.
    let may_report =
        |id: &BrokerId| is_active(image, *id) || (was_in_sync(id) && image.broker(*id).is_some());
    p.replicas.iter().copied().filter(may_report).filter(is_missing).collect()
}

/// The replica that is to lead; `None` if the reports are too few.
pub fn longest_log(p: &PartitionImage, reports: &[LogReport]) -> Option<Longest> {
    if !p.awaits_comparison() {
        return None;
    }
    // A damaged candidate withdraws unless it is the last one. Then it is elected so that it can rebuild its log.
    if let Some(last) = reports.iter().find(|report| report.is_damaged && p.elr == [report.broker_id]) {
        let is_ready = p.are_enough_to_compare(|id| id == last.broker_id);
        return is_ready.then_some(Longest { broker_id: last.broker_id, must_start_at: None });
    }

    let report_of = |id: BrokerId| reports.iter().find(|report| report.broker_id == id && !report.is_damaged);
    if !p.are_enough_to_compare(|id| report_of(id).is_some()) {
        return None;
    }

    // The base is the longest log of a candidate. The candidates of an unclean election may differ even in committed records,
    // so a log that has all records which are known to be committed goes before a longer one.
    let candidates = || p.elr.iter().filter_map(|id| report_of(*id));
    let has_committed = |report: &LogReport| candidates().all(|other| report.has_committed_records_of(other));
    let base = candidates().max_by_key(|report| (has_committed(report), report.end))?;

    // A log that has left the ISR earlier may end with a newer epoch and still lack committed records, so it counts only if it
    // continues the base. If the candidates' logs may be short, any replica may have more than they do.
    let counts = |id: &&BrokerId| {
        let is_former = p.early_acks.former_with_records().any(|former| former == **id);
        p.is_candidate(**id) || is_former || !p.crashes.untrusted.is_empty()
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
    let longest = longest_log(p, &comparison.reports).filter(is_ready).map(|longest| longest.broker_id);
    let Some(leader) = comparison.reports.iter().find(|report| Some(report.broker_id) == longest) else {
        return reject(
            ResponseError::EligibleLeadersNotAvailable,
            "The reported logs are not enough to elect a leader, or the replica with the longest log is not ready.",
        );
    };

    partition_change(topic, number, p, led_by(image, p, leader, &comparison.reports), NewEpoch::IfNeeded)
}

/// The partition after the comparison of these `reports` has chosen the `leader`.
fn led_by(
    image: &MetadataImage,
    p: &PartitionImage,
    leader: &LogReport,
    reports: &[LogReport],
) -> PartitionImage {
    let report_of = |id: BrokerId| reports.iter().find(|report| report.broker_id == id && !report.is_damaged);

    // A candidate stays eligible unless the comparison has shown that it lacks committed records.
    let stays = |id: &BrokerId| {
        *id != leader.broker_id && report_of(*id).is_none_or(|report| report.has_committed_records_of(leader))
    };
    let elr = p.elr.iter().copied().filter(stays).collect();
    let mut next = PartitionImage { leader: leader.broker_id, isr: vec![leader.broker_id], elr, ..p.clone() };

    if image.feature_level() >= COMPARISON_LEVEL {
        let may_have_more = |id: &BrokerId| report_of(*id).is_none_or(|report| !leader.contains(report));
        next.crashes.note_uncompared(p.replicas.iter().copied().filter(may_have_more), leader.end);
    }
    next
}

#[cfg(test)]
mod tests;
