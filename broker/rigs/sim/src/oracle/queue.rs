//! What the members of the share group have said about each record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Partition;
use crate::os::now;
use crate::report::ensure;

type Place = (Partition, i64);

#[derive(Default)]
pub struct Queue {
    /// An acceptance was sent, whatever became of it.
    accepted: BTreeSet<Place>,
    /// When an acceptance or a rejection was first confirmed.
    confirmed: BTreeMap<Place, Duration>,
}

impl Queue {
    pub fn accepting(&mut self, place: Place) {
        self.accepted.insert(place);
    }

    pub fn confirmed(&mut self, place: Place) {
        self.confirmed.entry(place).or_insert_with(now);
    }

    /// A fetch that was sent at `asked` has acquired this offset.
    pub fn delivered(&self, (partition, offset): Place, broker: usize, asked: Duration) {
        let confirmed = self.confirmed.get(&(partition, offset)).filter(|at| **at < asked);
        ensure!(
            confirmed.is_none(),
            "confirmed records stay done",
            "broker {broker} delivers {offset} of {partition}, confirmed at {confirmed:?}"
        );
    }

    /// A record that no member has accepted must become a dead letter.
    pub fn is_accepted(&self, place: Place) -> bool {
        self.accepted.contains(&place)
    }
}
