//! Plans where the replicas of brokers that are being decommissioned go.

use std::cmp::Reverse;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::DISK_LIMIT_PERCENT;
use chronik_logic_data::layout::Layout;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::units::readable;

use crate::ControllerError;
use crate::placement::{is_plan_current, layout};
use crate::replicas::{
    ENTRY_PARTITIONS_MAX, Located, NewEpoch, all_partitions, is_active, is_in_service, partition_changes,
};
use crate::topics::reassignments::moving_to;

/// The brokers that are being decommissioned.
pub fn decommissioning(image: &MetadataImage) -> Vec<BrokerId> {
    image.brokers().keys().copied().filter(|id| image.maintenance(*id).decommissioning).collect()
}

/// The partitions that still have to move off the `leaving` brokers. The largest are first, since they are the hardest to fit.
fn staying_on(image: &MetadataImage, is_leaving: impl Fn(BrokerId) -> bool) -> Vec<Located<'_>> {
    let mut found: Vec<_> =
        all_partitions(image).filter(|(_, _, p)| p.target().iter().any(|id| is_leaving(*id))).collect();
    found.sort_by_cached_key(|(topic, number, _)| Reverse(image.usage().load(topic.id, *number).bytes));
    found
}

/// Why a replica stays on a broker that leaves.
pub(super) enum Stuck {
    NoBroker,
    /// The best broker for it lacks the space.
    NoSpace(BrokerId),
}

/// The `replicas` of a partition of `bytes`, without `leaving`. The replicas of a broker that is down move even if they
/// fill a disk above its limit, since their partitions lack one until then.
pub(super) fn without<'a>(
    image: &MetadataImage,
    layout: &mut Layout<'a>,
    (partition, bytes): ((&'a str, &[BrokerId]), u64),
    leaving: BrokerId,
) -> Result<Vec<BrokerId>, Stuck> {
    let to = layout.best_host(partition, Some(leaving), bytes, |_| true).ok_or(Stuck::NoBroker)?;
    if bytes > 0 && is_active(image, leaving) && !layout.fits(to, bytes, DISK_LIMIT_PERCENT) {
        return Err(Stuck::NoSpace(to));
    }
    Ok(layout.shift(partition, leaving, to, bytes))
}

/// The records that begin the next reassignments away from brokers that are being decommissioned. With many partitions,
/// this takes too long for the thread that answers heartbeats: see [`current_evacuations`].
///
/// # Errors
/// If a partition has no epochs left.
pub fn evacuate(image: &MetadataImage) -> Result<Vec<MetadataRecord>, ControllerError> {
    // Without the sizes, nothing shows that the replicas fit. Those of a broker that is down move in any case.
    let lacks_sizes = image.brokers().keys().any(|id| is_in_service(image, *id) && image.usage().awaits(*id));
    let mut leaving = decommissioning(image);
    leaving.retain(|id| !(lacks_sizes && is_active(image, *id)));
    if leaving.is_empty() {
        return Ok(Vec::new());
    }

    let is_leaving = |id: BrokerId| leaving.contains(&id);
    let mut planned = None;
    partition_changes(
        staying_on(image, is_leaving).into_iter(),
        ENTRY_PARTITIONS_MAX,
        |(topic, number, p)| {
            let leaving = p.target().iter().copied().find(|id| is_leaving(*id))?;
            let sized = ((&*topic.name, p.target()), image.usage().load(topic.id, number).bytes);
            let target = without(image, planned.get_or_insert_with(|| layout(image)), sized, leaving).ok()?;
            Some((moving_to(topic, p, target), NewEpoch::IfNeeded))
        },
    )
}

/// Those `records` of [`evacuate`] that still apply, although they were planned on an earlier image.
pub fn current_evacuations(
    image: &MetadataImage,
    planned_on: &MetadataImage,
    records: &[MetadataRecord],
) -> Vec<MetadataRecord> {
    if !is_plan_current(image, planned_on) {
        return Vec::new();
    }

    let is_unchanged = |record: &&MetadataRecord| {
        let MetadataRecord::PartitionChange { topic_id, partition, .. } = record else { return false };
        let topics = image.topic_by_id(*topic_id).zip(planned_on.topic_by_id(*topic_id));
        topics.is_some_and(|(now, then)| {
            now.config == then.config && now.partition(*partition) == then.partition(*partition)
        })
    };
    records.iter().filter(is_unchanged).cloned().collect()
}

/// Why the disks of the other brokers cannot take the replicas of broker `id`, by the sizes that the active controller knows.
pub fn why_replicas_do_not_fit(image: &MetadataImage, id: BrokerId) -> Option<String> {
    let others = decommissioning(image);
    let is_leaving = |other: BrokerId| other == id || others.contains(&other);
    let mut layout = layout(image).without(id);

    // A trial of all moves, each of which takes space from the later ones.
    let mut total_bytes = 0;
    let mut stuck_bytes = 0;
    let mut first_stuck = None;
    for (topic, number, p) in staying_on(image, is_leaving) {
        let bytes = image.usage().load(topic.id, number).bytes;
        let mut replicas = p.target().to_vec();
        for leaving in p.target().iter().copied().filter(|other| is_leaving(*other)) {
            total_bytes += bytes;
            match without(image, &mut layout, ((&topic.name, &replicas), bytes), leaving) {
                Ok(next) => replicas = next,
                Err(Stuck::NoBroker) => {}
                Err(Stuck::NoSpace(to)) => {
                    stuck_bytes += bytes;
                    first_stuck =
                        first_stuck.or(layout.disk(to).map(|disk| (topic, number, bytes, to, disk)));
                }
            }
        }
    }

    let (topic, number, bytes, to, disk) = first_stuck?;
    Some(format!(
        "{} of the {} to move do not fit on the other brokers within {DISK_LIMIT_PERCENT}% of their disks. \
         {}-{number} has {}, and broker {to}, the best one for it, would have {} of {} in use before. Add a \
         broker, or lower the retention",
        readable(stuck_bytes),
        readable(total_bytes),
        topic.name,
        readable(bytes),
        readable(disk.used_bytes),
        readable(disk.capacity_bytes),
    ))
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::Maintenance;

    use super::*;
    use crate::testing::*;

    fn with_decommission(image: &MetadataImage, id: i32, decommissioning: bool) -> MetadataImage {
        let state = Maintenance { decommissioning, ..Maintenance::default() };
        apply(image, &[MetadataRecord::Maintenance { broker_id: BrokerId(id), state }])
    }

    #[test]
    fn a_planned_move_is_dropped_if_its_partition_or_the_brokers_have_changed() {
        let planned_on = with_decommission(&replicated(&brokers(4), "t", &[1, 2], 1), 1, true);
        let records = evacuate(&planned_on).unwrap();
        assert_eq!(records.len(), 1);
        let current = |image: &MetadataImage| current_evacuations(image, &planned_on, &records);

        assert_eq!(current(&replicated(&planned_on, "other", &[2], 1)), records);
        assert_eq!(current(&in_sync(&planned_on, &[1])), []);
        assert_eq!(current(&reassigned(&planned_on, &[2, 4])), []);
        assert_eq!(current(&with_decommission(&planned_on, 1, false)), []);
        assert_eq!(current(&with_decommission(&planned_on, 3, true)), []);
    }
}
