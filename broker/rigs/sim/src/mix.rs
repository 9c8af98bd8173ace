//! What a seed uses and suffers. Each seed leaves much out, so that rare meetings become common.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::random::{one_in, one_in_aside};

/// Defines an enum, and `ALL` with its variants.
macro_rules! listed {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            pub const ALL: &[$name] = &[$($name::$variant,)*];
        }
    };
}

listed! {
    /// Every seed also has idempotent producers, and consumers that read from all replicas.
    Feature {
        Compaction,
        Retention,
        DeleteRecords,
        Transactions,
        /// Offsets that are committed without members.
        Offsets,
        ClassicGroup,
        ConsumerGroup,
        /// Threads of two processes share the tasks of the plain topic, each with a standby.
        StreamsGroup,
        /// Members of a share group accept, release and reject the committed records, or let their locks expire.
        ShareGroup,
        RecreatedTopics,
        /// Replicas move between four brokers.
        Moves,
        /// Brokers are decommissioned, which also moves their votes, and are taken back into service. First, controllers are lost while votes move.
        Decommissions,
        /// Two operators drain and restart brokers under the disruption lease.
        Drains,
        /// Four brokers in racks balance a skewed load by themselves, and their disks are small at times.
        Balancing,
        UncleanElections,
        /// The plain and the mixed topic change between `ack: quorum` and `durable`.
        QuorumAcks,
        /// A topic changes between `ack: replicated` and the others.
        ReplicatedAcks,
        /// All topics are uploaded to an object store, and the brokers keep little.
        Tier,
        /// Topics turn the tier off and on, and are brought back from it after their deletion.
        TierChanges,
        /// At the end, a new cluster is restored from a copy of that store.
        Restore,
        /// It is restored to an earlier time, and its source's objects are deleted.
        EarlierRestore,
        /// The restored cluster adopts its source, is destroyed, and is restored itself.
        RepeatedRestore,
        /// Instead of a restore, all disks but one are lost, and `chronik quorum recover` runs on that one.
        QuorumRecovery,
        /// Before the restore or the recovery, copies of all disks from the beginning are put back.
        OldDisks,
        /// A link copies a topic from another cluster that changes, deletes by retention and compaction, and is truncated. It is promoted, and turned round.
        Links,
        /// Write-ahead logs and caches of a few groups, and frequent snapshots of the metadata.
        TinyLogs,
        /// One broker instead of a cluster.
        SingleBroker,
        /// The brokers' disks have so little bandwidth, and some producers send such floods, that producers and followers are braked.
        LimitedDisks,
        /// Batches from a size that the seed draws bypass the write-ahead log, so that both ways mix within a partition.
        Bypass,
        /// The cluster is founded by the previous release. It is upgraded before anything else, and its feature level rises by itself.
        Upgrade,
    }
}

listed! {
    Fault {
        Restart,
        Kill,
        PowerLoss,
        /// On all machines, at nearly the same time.
        Blackout,
        /// The process is stopped for a while.
        Pause,
        /// The machine is off for longer than compaction waits for it.
        LongAbsence,
        CutLinks,
        ClockStep,
        FullDisk,
        HungDisk,
        /// Writes or flushes return errors.
        FailingDisk,
        /// One partition cannot write to its directory.
        UnwritableDirectory,
        FlippedBit,
        UnreadableBlock,
        WipedDisk,
        /// The disks are replaced by a backup.
        OldDisk,
        /// The tier's store is slow, refuses requests, or reports failures of requests that have their effect.
        FailingStore,
        /// The broker is started without its settings for the tier.
        MissingStoreUrl,
        /// While the machine is off, a file of a write-ahead log is removed, shortened, or overwritten from its start.
        LostWalFile,
        /// The links between one broker, mostly the active controller, and the others delay each packet by hundreds of milliseconds.
        SlowLinks,
    }
}

impl Feature {
    pub fn can_meet(self, fault: Fault) -> bool {
        match self {
            Feature::SingleBroker => !fault.needs_replicas(),
            // Their topic commits records on one replica. If that loses them, it stays fenced until a person accepts the loss.
            Feature::UncleanElections => fault != Fault::LostWalFile,
            _ => true,
        }
    }

    fn needs_replicas(self) -> bool {
        matches!(
            self,
            Feature::Moves
                | Feature::QuorumRecovery
                | Feature::Drains
                | Feature::Balancing
                | Feature::UncleanElections
                | Feature::QuorumAcks
                | Feature::ReplicatedAcks
        )
    }
}

impl Fault {
    /// Whether it destroys flushed data. In one run, that happens to one broker only.
    pub fn destroys_data(self) -> bool {
        matches!(
            self,
            Fault::FlippedBit
                | Fault::UnreadableBlock
                | Fault::WipedDisk
                | Fault::OldDisk
                | Fault::LostWalFile
        )
    }

    fn needs_replicas(self) -> bool {
        self.destroys_data() || matches!(self, Fault::CutLinks | Fault::SlowLinks | Fault::MissingStoreUrl)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Mix {
    pub features: BTreeSet<Feature>,
    /// Without any, a run has only its rounds of damage.
    pub faults: BTreeSet<Fault>,
    /// The number of rounds of [`crate::damage`].
    pub damage_rounds: u32,
}

impl Mix {
    pub fn draw() -> Mix {
        let is_single = one_in(5);
        let is_drawn = |feature: &Feature| match feature {
            Feature::SingleBroker => is_single,
            // Its runs are longer.
            Feature::Balancing => !is_single && one_in_aside(4),
            Feature::LimitedDisks => one_in_aside(3),
            Feature::StreamsGroup => one_in_aside(2),
            Feature::Upgrade => one_in_aside(6),
            feature => one_in(2) && !(is_single && feature.needs_replicas()),
        };
        let mut mix = Mix {
            features: Feature::ALL.iter().copied().filter(is_drawn).collect(),
            faults: BTreeSet::new(),
            damage_rounds: 3,
        };
        let has_tier = mix.has(Feature::Tier);
        for feature in Feature::ALL {
            if !mix.allows(*feature) {
                mix.features.remove(feature);
            }
        }
        let is_drawn = |fault: &&Fault| match fault {
            Fault::FailingStore => has_tier && one_in(2),
            Fault::MissingStoreUrl if !has_tier => false,
            Fault::SlowLinks => !is_single && one_in_aside(5),
            // It is left out beside unclean elections, and balancing is rare. The two have to meet in 1,000 seeds.
            Fault::LostWalFile if mix.features.contains(&Feature::Balancing) => {
                one_in(2) && mix.features.iter().all(|feature| feature.can_meet(**fault))
            }
            fault => one_in(4) && mix.features.iter().all(|feature| feature.can_meet(**fault)),
        };
        while mix.faults.is_empty() {
            mix.faults.extend(Fault::ALL.iter().filter(is_drawn));
        }
        mix
    }

    /// Whether it has the earlier features that this one builds on.
    fn allows(&self, feature: Feature) -> bool {
        use Feature::*;
        match feature {
            Decommissions => self.has(Moves),
            // Its large records would not fit the small disks of that feature.
            LimitedDisks => !self.has(Balancing),
            Restore | TierChanges => self.has(Tier),
            EarlierRestore | RepeatedRestore => self.has(Restore),
            QuorumRecovery => self.has(Tier) && !self.has(Restore),
            OldDisks => self.has(Restore) || self.has(QuorumRecovery),
            _ => true,
        }
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn has_moves(&self) -> bool {
        self.has(Feature::Moves) || self.has(Feature::Balancing)
    }

    pub fn destroys_data(&self) -> bool {
        self.faults.iter().any(|fault| fault.destroys_data())
    }

    /// Whether a broker may still act as a leader or coordinator after it was replaced.
    pub fn has_stale_brokers(&self) -> bool {
        use Fault::{Blackout, ClockStep, FailingStore, Kill, LongAbsence, PowerLoss};
        let ends_at_once = |fault: &Fault| {
            matches!(fault, Kill | PowerLoss | Blackout | LongAbsence | ClockStep | FailingStore)
        };
        let has_planned_changes = self.has_moves() || self.has(Feature::Drains);
        !self.has(Feature::SingleBroker) && (has_planned_changes || !self.faults.iter().all(ends_at_once))
    }

    pub fn brokers(&self) -> usize {
        match (self.has(Feature::SingleBroker), self.has_moves()) {
            (true, _) => 1,
            (false, false) => 3,
            (false, true) => 4,
        }
    }
}

pub const BROKERS_MAX: usize = 4;
