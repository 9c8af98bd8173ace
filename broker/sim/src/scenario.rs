//! The scenarios. All of them use the same broker.

/// Determines the topics and the clients, besides plain and idempotent producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Topics of all kinds that are created and deleted, with retention, deletion of records and compaction.
    Storage,
    /// Group members and transactional producers, with coordinators and their internal topics.
    Coordinators,
    /// Three brokers with a replicated partition ([`crate::cluster`]).
    Replicas,
    /// Transactional producers, whose coordinators and partitions are led by three brokers.
    Transactions,
    /// A cluster that grows, moves replicas, and takes brokers out of service.
    Maintenance,
}

impl Scenario {
    pub const ALL: [Scenario; 5] = [
        Scenario::Storage,
        Scenario::Coordinators,
        Scenario::Replicas,
        Scenario::Transactions,
        Scenario::Maintenance,
    ];

    /// How many seeds to run if the others run so many: several brokers take longer.
    pub fn seeds(self, of_others: u64) -> u64 {
        match self {
            Scenario::Replicas => of_others.div_ceil(8),
            Scenario::Maintenance => of_others.div_ceil(10),
            Scenario::Transactions => of_others.div_ceil(30),
            Scenario::Storage | Scenario::Coordinators => of_others,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Scenario::Storage => "storage",
            Scenario::Coordinators => "coordinators",
            Scenario::Replicas => "replicas",
            Scenario::Transactions => "transactions",
            Scenario::Maintenance => "maintenance",
        }
    }

    pub fn by_name(name: &str) -> Option<Scenario> {
        Scenario::ALL.into_iter().find(|scenario| scenario.name() == name)
    }
}
