//! What a round has done to the replicas of the damaged topic, and what must survive that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::harm::Harm;
use crate::os::HostId;

/// One replica of the damaged topic, after the crash.
#[derive(Debug)]
pub struct Replica {
    /// It had all records below this offset.
    pub end: i64,
    pub is_in_sync: bool,
    /// The damage to what it has written since its last checkpoint.
    pub harm: Option<Harm>,
    /// The damaged batches in its older segments, which a start does not read.
    pub old_damage: Vec<Range<i64>>,
}

#[derive(Debug)]
pub struct Accident {
    pub replicas: BTreeMap<HostId, Replica>,
    /// The offset after the last acknowledged record.
    pub end: i64,
    /// The brokers that are down.
    pub down: Vec<HostId>,
    /// All brokers have crashed together.
    pub is_blackout: bool,
}

impl Replica {
    pub fn has_wide_harm(&self) -> bool {
        matches!(self.harm, Some(Harm::WithoutItem(_)))
    }

    fn has(&self, offset: i64) -> bool {
        offset < self.end
            && !self.harm.as_ref().is_some_and(|harm| harm.may_cost(offset))
            && !self.old_damage.iter().any(|offsets| offsets.contains(&offset))
    }
}

impl Accident {
    /// The offsets of the acknowledged records that are intact on some disk.
    pub fn intact_offsets(&self) -> BTreeSet<i64> {
        (0..self.end).filter(|offset| self.replicas.values().any(|replica| replica.has(*offset))).collect()
    }

    /// The end of the longest log that is not damaged for good.
    pub fn intact_end(&self) -> i64 {
        let intact =
            self.replicas.values().filter(|replica| replica.harm.as_ref().is_none_or(Harm::costs_nothing));
        intact.map(|replica| replica.end).max().unwrap_or(0)
    }

    pub fn is_repaired_automatically(&self) -> bool {
        let replicas = || self.replicas.values();
        if !replicas().any(Replica::has_wide_harm) {
            // The items identify the lost records. Markers may follow the last acknowledged record.
            let keeps_markers = |replica: &Replica| {
                replica.is_in_sync && !replica.harm.as_ref().is_some_and(|harm| harm.reaches(self.end))
            };
            return self.intact_offsets().len() as i64 == self.end && replicas().any(keeps_markers);
        }

        self.restarting_together().is_some()
    }

    /// A replica whose damage no item names, and an intact one, if those are sure to restart together. The intact one then
    /// stays eligible, since no leader could have committed without it.
    pub fn restarting_together(&self) -> Option<[HostId; 2]> {
        let (harmed, intact): (Vec<_>, Vec<_>) =
            self.replicas.iter().partition(|(_, replica)| replica.harm.is_some());
        let [(damaged, replica)] = harmed[..] else { return None };
        let applies = self.is_blackout && self.down.len() == 3 && replica.has_wide_harm();
        intact.first().filter(|_| applies).map(|(intact, _)| [*damaged, **intact])
    }
}
