//! A plan of moves, as `/v1/balance` returns it.

use chronik_base_protocol::ids::BrokerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What would move, and each broker's load before and afterwards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BalancePlan {
    /// The value of `chronik.balance`.
    pub mode: String,
    pub brokers: Vec<BrokerBalance>,
    /// The most urgent first. Reassignments that are in progress are not included.
    pub moves: Vec<PlannedMove>,
    /// The number of moves, also if `moves` has only the first ones.
    pub move_count: usize,
    /// Further moves have to wait for these, or for those in progress. Another plan continues this one.
    pub is_partial: bool,
    pub bytes_to_copy: u64,
    /// How long the copying takes at least, at `chronik.reassignment.bytes.per.second`.
    pub seconds: u64,
    /// The number of reassignments in progress.
    pub moving: usize,
    /// How many of those make no progress. `obstacles` has the causes.
    #[serde(default)]
    pub stalled: usize,
    /// Why nothing can move, or why an imbalance remains. Each is a sentence.
    pub obstacles: Vec<String>,
    /// The goals that `obstacles` gives reasons for.
    #[serde(default)]
    pub unmet_goals: Vec<Goal>,
    /// Sentences that need no action: which goals are suspended, and why small differences remain.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Whether no plan can be made now, as when a broker is down. The first obstacle says why.
    pub is_blocked: bool,
    /// How long moves have been advised. With `auto`, only the time without a move in progress counts.
    pub waiting_seconds: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerBalance {
    pub id: i32,
    pub rack: Option<String>,
    /// The space for replicas: what they take, and the free space above the reserve. Null if it is unknown.
    pub capacity_bytes: Option<u64>,
    pub now: BrokerLoad,
    /// After the plan, and after the reassignments that are making progress.
    pub after: BrokerLoad,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerLoad {
    /// The size of its replicas, without the segments that are in the tier.
    pub disk_bytes: u64,
    /// What clients write to and read from the partitions of which it is the preferred leader.
    pub leader_bytes_per_second: u64,
    /// What is written to all its replicas.
    pub write_bytes_per_second: u64,
    pub replicas: u64,
    /// The partitions of which it is the preferred leader.
    pub leaders: u64,
}

/// The new replicas of a partition. The preferred leader is first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlannedMove {
    pub topic: String,
    pub partition: i32,
    #[schemars(with = "Vec<i32>")]
    pub from: Vec<BrokerId>,
    #[schemars(with = "Vec<i32>")]
    pub to: Vec<BrokerId>,
    /// 0 if only the leader changes.
    pub bytes_to_copy: u64,
    pub goal: Goal,
}

impl PlannedMove {
    /// The brokers that have to copy the partition. None if only the leader changes.
    pub fn added(&self) -> impl Iterator<Item = BrokerId> {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    pub fn adds_replicas(&self) -> bool {
        self.added().next().is_some()
    }

    /// Whether it takes a partition back to its original replicas, because its reassignment cannot end.
    pub fn is_withdrawal(&self) -> bool {
        self.to.len() < self.from.len()
    }
}

/// What a move is for, from the most to the least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Goal {
    /// Replicas share a node or a rack, none is in the topic's leader racks, or a broker is not registered.
    Placement,
    /// A disk is too full.
    Disk,
    LeaderTraffic,
    WriteTraffic,
    ReplicaCount,
    LeaderCount,
}

impl Goal {
    pub const ALL: [Goal; 6] = [
        Goal::Placement,
        Goal::Disk,
        Goal::LeaderTraffic,
        Goal::WriteTraffic,
        Goal::ReplicaCount,
        Goal::LeaderCount,
    ];

    /// For tables and log lines.
    pub fn name(self) -> &'static str {
        match self {
            Goal::Placement => "placement",
            Goal::Disk => "disk",
            Goal::LeaderTraffic => "leader-traffic",
            Goal::WriteTraffic => "write-traffic",
            Goal::ReplicaCount => "replica-count",
            Goal::LeaderCount => "leader-count",
        }
    }
}
