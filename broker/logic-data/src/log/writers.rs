//! Who writes to a log: this cluster's clients, or a link that copies it from another cluster.

use chronik_base_protocol::ids::{LeaderEpoch, ProducerId};

/// A cluster that has had a link assigns only producer ids from this one on.
pub const LINKED_PRODUCER_IDS: ProducerId = ProducerId(1 << 44);

/// The coordinator epoch of markers that end copied transactions here. No coordinator has it.
pub(super) const NO_COORDINATOR: i32 = -1;

/// Who writes to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writers {
    Clients,
    Link,
    /// Clients, from this epoch on. A link has written the earlier epochs.
    ClientsSince(LeaderEpoch),
}
