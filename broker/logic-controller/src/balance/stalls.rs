//! Finds the reassignments that make no progress, whoever has started them, and the cause.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{Impairment, MetadataImage, PartitionImage};

use super::draft::throttle;
use crate::replicas::{all_partitions, is_active};

/// Why a reassignment makes no progress. The broker is the one that has to copy the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stall {
    Unregistered(BrokerId),
    DiskFull(BrokerId),
    /// It is stopped or drained, or its disk hangs.
    OutOfService(BrokerId),
    NoLeader,
    /// The partitions that it copies are written at this rate, which is above its throttle.
    TooFast(BrokerId, u64),
    /// It has copied nothing for a long time, and none of the other causes applies.
    Idle(BrokerId),
}

pub struct Stalls<'a> {
    image: &'a MetadataImage,
    /// For each broker, the writes to the partitions that it is copying.
    pub incoming_rates: BTreeMap<BrokerId, u64>,
}

impl<'a> Stalls<'a> {
    pub fn of(image: &'a MetadataImage) -> Stalls<'a> {
        let mut incoming_rates = BTreeMap::<BrokerId, u64>::new();
        for (topic, number, p) in all_partitions(image).filter(|(_, _, p)| p.reassignment.is_some()) {
            for id in p.copying() {
                let rate = incoming_rates.entry(id).or_default();
                *rate = rate.saturating_add(image.usage().load(topic.id, number).write_rate);
            }
        }
        Stalls { image, incoming_rates }
    }

    /// `None` unless the partition has a reassignment that is stalled.
    pub fn of_partition(&self, p: &PartitionImage) -> Option<Stall> {
        p.reassignment.as_ref()?;
        let without_leader = (p.leader == NO_LEADER).then_some(Stall::NoLeader);
        p.adding().filter_map(|id| self.of_replica(p, id)).chain(without_leader).min()
    }

    fn of_replica(&self, p: &PartitionImage, id: BrokerId) -> Option<Stall> {
        let Some(broker) = self.image.broker(id) else { return Some(Stall::Unregistered(id)) };
        let is_copying = !p.isr.contains(&id);
        let incoming_rate = self.incoming_rates.get(&id).copied().unwrap_or(0);

        if is_copying && broker.impairment == Some(Impairment::Full) {
            Some(Stall::DiskFull(id))
        } else if !is_active(self.image, id)
            || self.image.maintenance(id).draining
            || broker.impairment.is_some_and(Impairment::drains)
        {
            Some(Stall::OutOfService(id))
        } else if is_copying && incoming_rate > throttle(self.image, id) {
            Some(Stall::TooFast(id, incoming_rate))
        } else {
            let is_awaited = is_copying || p.copying().next().is_none();
            (is_awaited && self.image.usage().has_idle_copies(id)).then_some(Stall::Idle(id))
        }
    }
}
