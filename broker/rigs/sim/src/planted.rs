//! The planted bugs: their names, and the features and faults that each needs to show.

use chronik_logic_data::planted::Bug;

use crate::loads::{self, Load};
use crate::mix::{Fault, Feature, Mix};

/// Each of these needs so many things to happen at once that it takes dozens of seeds, or more than have been tried.
const RARE: [Bug; 9] = [
    Bug::DecidedOnOldMetadata,
    Bug::QuorumOfOne,
    Bug::MoveDeletesLostRecords,
    Bug::DeleteBeforeLogged,
    Bug::UnflushedEndsCounted,
    Bug::StaleIncarnationInSync,
    Bug::OldSnapshotKept,
    Bug::CutAtDamage,
    Bug::DeletedEpochsForgotten,
];

/// These show in the rounds of [`crate::damage`], which take only seconds.
const OF_DAMAGE: [Bug; 6] = [
    Bug::RestartedBrokersLeaveAlone,
    Bug::StateNotRebuilt,
    Bug::ReplayedRunsDiscarded,
    Bug::ShortLogLeads,
    Bug::DamageLosesWholeGroup,
    Bug::DamagedFollowerDeletesLog,
];

/// Each loop of flow control, and the [load](crate::loads) that breaks a promise without it.
const LOOPS: [(Bug, &str); 10] = [
    (Bug::NoAdaptiveDelay, "gp3-1-requests"),
    (Bug::NoSpeedEstimate, "gp3-1-light"),
    (Bug::NoModeComparison, "gp3-1-requests"),
    (Bug::NoSizes, "slow-3-buffered"),
    (Bug::NoDeviceLimit, "gp3-1-twice"),
    (Bug::NoPacer, "gp3-1-moderate"),
    (Bug::NoBrake, "gp3-1-wide"),
    (Bug::NoBypassSwitch, "nvme-1-large"),
    (Bug::FixedBypassThreshold, "narrow-1"),
    (Bug::NoQuietTopics, "slow-1-rare-bypass"),
];

/// The bug of this name; `all`; `common` for those that are not [`RARE`]; `damage`; or `loops`.
pub fn by_name(name: &str) -> Result<Vec<Bug>, String> {
    let is_meant = |bug: &Bug| match name {
        "all" => true,
        "common" => !RARE.contains(bug),
        "damage" => OF_DAMAGE.contains(bug),
        "loops" => load_for(*bug).is_some(),
        name => format!("{bug:?}") == name,
    };
    let bugs: Vec<Bug> = Bug::ALL.iter().copied().filter(is_meant).collect();
    if bugs.is_empty() {
        Err(format!("expected all, common, damage, loops, or one of {:?}", Bug::ALL))
    } else {
        Ok(bugs)
    }
}

/// With its own mix, the search for a bug begins at this seed, which is known to detect it. The lower ones come last.
pub fn first_seed_for(bug: Bug) -> u64 {
    match bug {
        Bug::RestartedBrokersLeaveAlone => 177,
        Bug::DropTombstonesEarly => 73,
        Bug::TruncatedByHighWatermark => 68,
        Bug::EpochsBeforeDurable => 49,
        Bug::TruncationForgetsProducer => 40,
        Bug::TasksGrantedEarly => 35,
        Bug::CrashedReplicaLeads | Bug::FirstLogLeads => 25,
        Bug::SpanningAbortsForgotten => 21,
        Bug::LostWalFileUnnoticed => 19,
        Bug::OffsetsOutliveTopic => 17,
        Bug::RemovalsForgotten | Bug::LiveObjectSwept => 15,
        Bug::CheckpointAheadOfItem | Bug::AnswerBeforeDurable => 11,
        Bug::CompleteBeforeMarkers => 10,
        Bug::DamagedFollowerDeletesLog => 5,
        Bug::ShortLogLeads => 3,
        Bug::DamageLosesWholeGroup => 2,
        _ => 0,
    }
}

/// The load under which a bug shows, if it needs no faults.
pub fn load_for(bug: Bug) -> Option<&'static Load> {
    let (_, name) = LOOPS.iter().find(|(listed, _)| *listed == bug)?;
    Some(loads::by_name(name).expect("a load of the table")[0])
}

pub fn mix_for(bug: Bug) -> Mix {
    use Fault::*;
    use Feature::*;
    let (features, faults): (&[Feature], &[Fault]) = match bug {
        Bug::AckBeforeFlush
        | Bug::RecycleBeforeSync
        | Bug::AnswerDuplicatesEarly
        | Bug::SnapshotAheadOfLog => (&[SingleBroker, TinyLogs], &[PowerLoss, HungDisk]),
        Bug::ItemBeforeSync
        | Bug::DirectWriteUnflushed
        | Bug::LastBlockNotRead
        | Bug::SegmentNameUnsynced
        | Bug::TornTailServed => (&[SingleBroker, Bypass], &[PowerLoss]),
        Bug::CheckpointAheadOfItem => (&[SingleBroker, Bypass, Compaction, Transactions], &[HungDisk]),
        Bug::ParseStaleGroups | Bug::ServeUnflushed => (&[SingleBroker], &[PowerLoss, Kill]),
        Bug::DropTombstonesEarly | Bug::SwapWithoutDirSync | Bug::DeleteBeforeLogged => {
            (&[SingleBroker, Compaction], &[PowerLoss])
        }
        Bug::AnswerBeforeDurable => (&[SingleBroker, Offsets], &[PowerLoss]),
        Bug::CompleteBeforeMarkers | Bug::MarkerGivenUp => (&[Transactions], &[PowerLoss, CutLinks]),
        Bug::ZombieAccepted
        | Bug::LsoIgnoresOngoing
        | Bug::AbortIndexDropped
        | Bug::OffsetsBeforeMarker
        | Bug::MarkersForgotten => (&[SingleBroker, Transactions], &[PowerLoss]),
        Bug::GenerationsForgotten | Bug::InstanceNotFenced => (&[SingleBroker, ClassicGroup], &[Kill]),
        Bug::EpochsBeforeDurable
        | Bug::RevocationAssumed
        | Bug::StaleEpochAccepted
        | Bug::AssignmentsForgotten => (&[SingleBroker, ConsumerGroup], &[PowerLoss, HungDisk]),
        Bug::TasksGrantedEarly => (&[SingleBroker, StreamsGroup], &[PowerLoss]),
        Bug::ClockBelieved => (&[SingleBroker, Offsets], &[ClockStep]),
        Bug::ForeignClockBelieved => (&[Transactions], &[ClockStep, Kill]),
        Bug::AcksAllAtLeadersFlush | Bug::DuplicatesNotCommitted | Bug::TruncationForgetsProducer => {
            (&[], &[CutLinks])
        }
        Bug::UnflushedEndsCounted | Bug::TruncatedByHighWatermark => (&[], &[Blackout, PowerLoss, HungDisk]),
        Bug::StaleIncarnationInSync => (&[], &[WipedDisk, CutLinks, Kill]),
        Bug::DecidedOnOldMetadata => (&[Moves, RecreatedTopics], &[Kill, CutLinks]),
        Bug::DepartingVoterNeverStands => (&[Moves, Decommissions], &[Kill]),
        Bug::SlowControllerKeepsSending => (&[], &[SlowLinks]),
        Bug::OldSnapshotKept => (&[TinyLogs, RecreatedTopics], &[FullDisk, Kill]),
        Bug::StaleLeaseAccepted => (&[Drains], &[Pause]),
        Bug::RemovalsForgotten => (&[Compaction, Transactions], &[LongAbsence]),
        Bug::EpochStartsNotSent => (&[Compaction], &[CutLinks, Kill, WipedDisk]),
        Bug::DeletionNotReplicated | Bug::DeletedEpochsForgotten => (&[DeleteRecords], &[CutLinks]),
        Bug::StartStateDropped => (&[DeleteRecords, Moves], &[Kill]),
        Bug::CutAtDamage => (&[TinyLogs], &[FlippedBit, CutLinks]),
        Bug::LostWalFileUnnoticed => (&[], &[LostWalFile]),
        Bug::LevelRaisedForOlderBroker => (&[Upgrade], &[Restart]),
        Bug::RestoredDiskLeads => (&[], &[OldDisk]),
        Bug::OffsetsOutliveTopic => (&[RecreatedTopics], &[PowerLoss, Pause]),
        Bug::FullDiskIgnored => (&[], &[FullDisk]),
        Bug::HungDiskIgnored => (&[], &[HungDisk]),
        Bug::MoveDeletesLostRecords => (&[UncleanElections, Moves], &[CutLinks, LongAbsence, Kill]),
        Bug::CrashedReplicaLeads | Bug::FirstLogLeads | Bug::QuorumOfOne => {
            (&[QuorumAcks], &[Blackout, HungDisk])
        }
        Bug::AckBeforeReceipt => (&[ReplicatedAcks], &[CutLinks]),
        Bug::DeletedBeforeUpload => (&[SingleBroker, Tier], &[FailingStore, Kill]),
        Bug::AbortedFromLocalLog => (&[SingleBroker, Tier, Transactions], &[Kill]),
        Bug::TieredReplicaWithoutProducers => (&[Tier, Moves], &[WipedDisk, Kill]),
        Bug::LiveObjectSwept => (&[SingleBroker, Tier, DeleteRecords], &[Kill]),
        Bug::TierEndIgnored => (&[SingleBroker, Tier, Restore], &[Kill]),
        Bug::OldDisksUnfenced => (&[SingleBroker, Tier, Restore, OldDisks], &[Kill]),
        Bug::PositionsAheadOfRecords => {
            (&[SingleBroker, Tier, Restore, Offsets, Transactions], &[FailingStore])
        }
        Bug::DeletionAheadOfRecords => (&[SingleBroker, Tier, Restore, DeleteRecords], &[FailingStore]),
        Bug::OneBrokerDropsBackups => (&[Tier, Restore, Offsets], &[MissingStoreUrl]),
        Bug::SpanningAbortsForgotten => (&[Tier, Transactions, Moves, TinyLogs], &[WipedDisk]),
        Bug::RecoveredProducerIdsKept => (&[Tier, Transactions, QuorumRecovery, OldDisks], &[Kill]),
        Bug::CopiedProducersCount | Bug::CopiedTransactionsStayOpen => (&[SingleBroker, Links], &[Kill]),
        Bug::ShareOffsetsUnclamped => (&[SingleBroker, Links, ShareGroup], &[Kill]),
        Bug::ShareAckBeforeCommit => (&[SingleBroker, ShareGroup], &[PowerLoss, HungDisk]),
        Bug::DeposedShareWriteAccepted => (&[ShareGroup], &[CutLinks, Pause]),
        Bug::ShareHoleSkipped => (&[SingleBroker, ShareGroup], &[Kill]),
        Bug::AbortedRecordShared => (&[SingleBroker, ShareGroup, Transactions], &[Kill]),
        // These get a load instead.
        Bug::NoAdaptiveDelay
        | Bug::NoSpeedEstimate
        | Bug::NoModeComparison
        | Bug::NoSizes
        | Bug::NoDeviceLimit
        | Bug::NoPacer
        | Bug::NoBrake
        | Bug::NoBypassSwitch
        | Bug::FixedBypassThreshold
        | Bug::NoQuietTopics => (&[], &[]),
        Bug::RestartedBrokersLeaveAlone | Bug::ShortLogLeads | Bug::DamagedFollowerDeletesLog => (&[], &[]),
        Bug::StateNotRebuilt | Bug::ReplayedRunsDiscarded | Bug::DamageLosesWholeGroup => {
            (&[SingleBroker], &[])
        }
        Bug::CheckpointBlocked => (&[SingleBroker, TinyLogs], &[UnwritableDirectory]),
    };
    let damage_rounds = if faults.is_empty() { 8 } else { 0 };
    Mix {
        features: features.iter().copied().collect(),
        faults: faults.iter().copied().collect(),
        damage_rounds,
    }
}
