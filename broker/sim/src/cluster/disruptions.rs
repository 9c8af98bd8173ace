//! Checks invariant 14: no planned change leaves a partition worse off, and no two operations overlap.

use chronik_core::controller::fence_broker;
use chronik_core::ids::BrokerId;
use chronik_core::metadata::image::NO_LEADER;
use chronik_core::metadata::{MetadataImage, MetadataRecord, PartitionImage};

use super::Cluster;
use super::observer::min_in_sync;
use super::quorum::{Author, unsound};
use crate::invariants::Violation;
use crate::shell::partition_in;
use crate::stats::Activity;

const AVAILABLE: &str = "invariant_14_no_planned_change_goes_below_min_in_sync";
const COPIES: &str = "invariant_14_no_planned_change_gives_up_a_needed_copy";
const ALONE: &str = "invariant_14_no_two_operations_overlap";
const LASTS: &str = "invariant_14_a_lease_lasts_its_time";

fn is_available(p: &PartitionImage) -> bool {
    p.leader != NO_LEADER && p.isr.len() >= min_in_sync(p)
}

/// How many replicas are known to have all committed records.
pub fn copies(p: &PartitionImage) -> usize {
    p.isr.len() + if is_available(p) { 0 } else { p.elr.len() }
}

impl Cluster {
    /// Checks the committed entry that has led from `old` to `new`.
    pub fn check_disruption(&mut self, old: &MetadataImage, new: &MetadataImage) -> Result<(), Violation> {
        let Some(entry) = self.quorum.entry(new.offset()) else { return Ok(()) };
        let fences = entry.records.iter().any(|record| matches!(record, MetadataRecord::FenceBroker { .. }));
        let author = entry.author;
        if author != Author::Broker && !fences {
            self.check_planned(old, new)?;
        }
        self.check_lease(author, old, new)
    }

    /// An operator was told that this broker can stop unnoticed.
    pub fn check_restart(&mut self, id: BrokerId) -> Result<(), Violation> {
        let image = self.quorum.newest().clone();
        let epoch = image.broker(id).map(|broker| broker.broker_epoch).unwrap_or_default();
        let (records, _) = fence_broker(&image, id, epoch, &[]).map_err(unsound)?;
        let (stopped, ..) = image.after_batch(&records, 0, image.offset() + 1).map_err(unsound)?;
        self.check_planned(&image, &stopped)
    }

    fn check_planned(&mut self, before: &MetadataImage, after: &MetadataImage) -> Result<(), Violation> {
        let both =
            self.catalog.keys().filter_map(|tp| partition_in(before, *tp).zip(partition_in(after, *tp)));
        for ((_, old), (_, new)) in both {
            self.stats.checked(AVAILABLE);
            if is_available(old) && !is_available(new) || old.leader != NO_LEADER && new.leader == NO_LEADER {
                return Err(Violation::new(AVAILABLE, format!("{new:?}, after {old:?}")));
            }
            self.stats.checked(COPIES);
            if copies(new) < copies(old).min(min_in_sync(new)) {
                return Err(Violation::new(COPIES, format!("{new:?}, after {old:?}")));
            }
            if let Some(activity) = reassignment_step(old, new) {
                self.stats.activity(activity);
            }
        }
        Ok(())
    }

    fn check_lease(
        &mut self,
        author: Author,
        old: &MetadataImage,
        new: &MetadataImage,
    ) -> Result<(), Violation> {
        if let Author::Operation(number) = author {
            self.stats.checked(ALONE);
            let state = |image: &MetadataImage, id| (image.maintenance(id), image.is_cordoned(id));
            let changed = old.brokers().keys().find(|id| state(old, **id) != state(new, **id));
            let holder = old.lease().map(|lease| &lease.operation_id);
            let changes_lease = holder.is_some() && old.lease() != new.lease();
            if (changed.is_some() || changes_lease) && holder != Some(&number.to_string()) {
                let what = changed.map_or("the lease".to_string(), |id| format!("broker {id}"));
                let what = format!("operation {number} changes {what} during operation {holder:?}");
                return Err(Violation::new(ALONE, what));
            }
        }
        match (old.lease(), new.lease()) {
            (Some(lease), None) if author == Author::Controller => {
                self.stats.checked(LASTS);
                self.stats.activity(Activity::LeaseExpired);
                let lasted_ms = (self.now_us - self.lease_renewed_us) as i64;
                if lasted_ms < lease.ttl_ms {
                    return Err(Violation::new(LASTS, format!("{lease:?} ends after {lasted_ms} ms")));
                }
            }
            (before, after) if before != after => self.lease_renewed_us = self.now_us,
            _ => {}
        }
        Ok(())
    }
}

fn reassignment_step(old: &PartitionImage, new: &PartitionImage) -> Option<Activity> {
    match (old.original().len(), new.original().len()) {
        (1, 3) => Some(Activity::GrownFromOneReplica),
        (3, 1) => Some(Activity::ShrunkToOneReplica),
        _ if old.original() != new.original() => Some(Activity::ReassignmentCompleted),
        _ if old.reassignment.is_none() || old.target() == new.target() => None,
        _ if new.target() == old.original() => Some(Activity::ReassignmentCancelled),
        _ => Some(Activity::ReassignmentRedirected),
    }
}
