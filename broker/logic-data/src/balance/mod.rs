//! What balancing is based on (`usage`), and what it proposes (`plan`). The controller's module `balance` decides.

mod plan;
mod usage;

pub use plan::{BalancePlan, BrokerBalance, BrokerLoad, Goal, PlannedMove};
pub use usage::{Disk, FileSystem, LoadReport, PartitionLoad, PerPartition, Usage};

/// The live setting that says whether the active controller advises moves, or also starts them.
pub const MODE: &str = "chronik.balance";

/// The topic setting with the racks that its leaders should be in.
pub const LEADER_RACKS: &str = "chronik.leader.racks";

/// A tagged field of AlterPartitionReassignments, which Kafka ignores. It says that the planner has chosen the replicas, not a
/// person.
pub const PLANNED_TAG: i32 = 10_000;

/// Balancing fills a disk to this percentage at most, and relieves it down to it.
pub const DISK_TARGET_PERCENT: u64 = 70;

/// A disk above this percentage is relieved. A decommission fills a disk to it at most.
pub const DISK_LIMIT_PERCENT: u64 = 80;
