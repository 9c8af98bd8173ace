//! Coverage of a run: rows of the recovery table, faults, activities of the broker, and checks of invariants.

use std::collections::BTreeMap;

use chronik_core::wal::recovery::Row;

macro_rules! kinds {
    ($(#[$of:meta])* $kind:ident { $($(#[$doc:meta])* $name:ident),+ $(,)? }) => {
        $(#[$of])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $kind { $($(#[$doc])* $name),+ }
        impl $kind {
            pub const ALL: &'static [$kind] = &[$($kind::$name),+];
        }
    };
}

kinds! {
    /// The faults that are simulated. A full run must cover all of them.
    Fault {
        /// The process ends. The cache survives.
        Kill,
        /// The cache is lost as well.
        PowerLoss,
        /// A power loss after a kill. Data read back after the kill must have been flushed before it was served.
        KillThenPowerLoss,
        CleanStop,
        CrashInRecovery,
        /// Nothing of a group in flight reached the disk.
        WriteLost,
        /// A group in flight reached the disk, but was not acknowledged.
        WriteKept,
        TornPrefix,
        TornSuffix,
        TornSectors,
        TornBlocks,
        /// A later group reached the disk, but an earlier one that was in flight with it did not.
        Reordered,
        /// Unsynced bytes of a segment or checkpoint were lost.
        UnsyncedBytesLost,
        /// The creation, renaming or removal of a file was lost, since its directory was not synced.
        UnsyncedNameLost,
        /// A group write failed.
        WriteError,
        NoSpaceForGroup,
        NoSpaceForFile,
        /// Copying a partition to segments failed, and was repeated later.
        NoSpaceForSegment,
        /// A flipped bit in a group's payload.
        RotPayload,
        RotGroupHeader,
        RotFirstDirectory,
        RotEndDirectory,
        /// Both ends of a group are damaged, so its content cannot be identified.
        RotBothEnds,
        GarbageSector,
        ZeroedBlock,
        UnreadableSector,
        RotOneFileHeader,
        RotBothFileHeaders,
        LostWalFile,
        /// Damage to data that is no longer needed. It must not fence any partition.
        RotBelowCheckpoint,
        /// The machine's clock was set by seconds, days or a year.
        ClockSetAhead,
        ClockSetBack,
        ClockSetWhileStopped,
        /// A group took twenty times as long as others.
        SlowWrite,
        /// All groups of a broker did, for a while.
        SlowDisk,
        /// A broker came back with an empty disk.
        DiskLost,
        /// A message between brokers or clients was lost.
        MessageLost,
        /// It took much longer than others.
        MessageDelayed,
        /// It arrived after one that was sent later on the same link.
        MessageOvertaken,
        /// It arrived when a link that had been cut was repaired.
        MessageHeldBack,
        /// No message got through from one broker to another.
        LinkCut,
        /// Nor in the other direction.
        LinkCutBothWays,
        /// A broker had no link to any other, but clients still reached it.
        BrokerCutOff,
        /// The controller fenced a broker that was running.
        BrokerSuspected,
        /// The active controller died.
        ControllerCrashed,
        /// It had just committed an entry, which only a bare majority had.
        CrashAfterCommit,
        /// Another broker became the active controller while the last one was running.
        ControllerDeposed,
        /// A new controller did not have the last entries of the metadata log. They were not committed.
        LogTailDropped,
        /// It had them, and committed them.
        LogTailKept,
        /// A request of an operator or of the administrator arrived long after later ones.
        OperatorRequestLate,
    }
}

kinds! {
    /// What the broker does, and what happens to its log. A full run must cover all of them.
    Activity {
        Acknowledgement,
        GroupWritten,
        /// Torn groups were truncated at startup.
        GroupCutOff,
        WalFileOpened,
        WalFileWaitedFor,
        WalFileRecycled,
        Reconnect,
        DuplicateRecognised,
        DuplicateInFlight,
        ReadFromMemory,
        ReadFromWal,
        ReadFromSegments,
        /// A read skipped a range from which compaction had removed everything.
        ReadOverAGap,
        Checkpoint,
        PartitionDeleted,
        PartitionFenced,
        FenceKept,
        SegmentRolledBySize,
        SegmentRolledByAge,
        /// A segment was closed because of its age.
        SegmentClosedByAge,
        /// A partition has more than one synced segment.
        SeveralSegments,
        RetentionByTime,
        RetentionBySize,
        RecordsDeleted,
        /// The new log start offset is within a batch.
        RecordsDeletedWithinABatch,
        LogStartMoved,
        SegmentDeleted,
        /// Records were deleted while the segment writer copied the ones before them.
        DeletedBeforeCopied,
        /// At startup there were segments that should have been removed before the crash.
        CrashAfterTrim,
        /// At startup there was a segment that no checkpoint refers to yet.
        CrashBeforeCounted,
        CleaningDone,
        /// The cleaner did not have enough memory for all keys.
        CleaningOutOfMemory,
        /// Retention deleted segments while the cleaner was working on them.
        CleaningOvertaken,
        Swap,
        /// At startup there was a cleaned segment that no checkpoint refers to yet: it is removed.
        CrashBeforeSwap,
        /// At startup there were segments that had been replaced by a cleaned one.
        CrashAfterSwap,
        RecordSuperseded,
        TombstoneKept,
        TombstoneRemoved,
        /// An empty batch was kept for its producer's sequence number, or as the last one.
        EmptyBatchKept,
        CoordinatorStillLoading,
        TransactionCommitted,
        TransactionAborted,
        /// The producer did not end the transaction in time.
        TransactionTimedOut,
        /// A new producer with the same transactional id aborted the transaction.
        TransactionTakenOver,
        /// At startup there were decided transactions with missing markers.
        DecisionFoundAtStart,
        /// Some of the markers had been written before the crash.
        CrashBetweenMarkers,
        /// A partition was not available for a marker.
        MarkerRetried,
        /// A coordinator had another broker write a marker.
        MarkerWrittenElsewhere,
        ZombieRejected,
        OffsetsCommitted,
        OffsetsCommittedInTransaction,
        /// A `read_committed` consumer had to wait for an open transaction.
        ReaderBlockedByTransaction,
        AbortedBatchFiltered,
        CommittedBatchRead,
        /// A transaction with several partitions, or with offsets, was confirmed.
        WideTransaction,
        GenerationAssigned,
        MemberFenced,
        MemberLeft,
        /// At startup there were members of the consumer protocol.
        MembersFoundAtStart,
        /// A partition was assigned to another member.
        PartitionHandedOver,
        /// A member confirmed a revocation.
        RevocationAcknowledged,
        /// A member that had missed a response received its complete assignment.
        FullAssignmentReceived,
        /// A commit with an older member epoch was accepted, since the member has had the partition since then.
        CommitInAnEarlierEpoch,
        StaleEpochRejected,
        /// A static member that had left temporarily got its partitions back.
        StaticMemberReturned,
        /// The instance id was in use by another member.
        InstanceUnreleased,
        /// Another client took over the instance id.
        InstanceFenced,
        LeaderElected,
        /// Nobody was in sync, and an eligible replica became the leader.
        EligibleLeaderElected,
        /// A broker learned late that it no longer leads.
        LeaderOvertaken,
        ReplicaLeft,
        ReplicaJoined,
        /// A broker that was going to stop no longer led anything that others could lead.
        LeadershipHandedOver,
        /// Another controller had been elected between a decision and its entry in the log, which was skipped.
        DecisionOvertaken,
        /// A consumer read from a broker that does not lead the partition.
        ReadFromFollower,
        /// A follower removed records that its leader does not have.
        LogTruncated,
        /// Some of them were in segments already.
        SegmentsTruncated,
        /// A crash prevented that a truncation got into a checkpoint.
        TruncationInterrupted,
        /// A follower skipped records that were deleted before it had them.
        DeletedBeforeReplicated,
        /// A follower was copied anew, since it had missed the removal of a tombstone or marker.
        CompactedBeforeReplicated,
        /// A partition went from one replica to three.
        GrownFromOneReplica,
        ShrunkToOneReplica,
        ReassignmentCompleted,
        ReassignmentCancelled,
        /// A reassignment got another target.
        ReassignmentRedirected,
        /// A broker removed a replica that had moved away.
        ReplicaDiscarded,
        /// The replica came back before that was complete.
        ReplicaBackWhileDiscarded,
        BrokerDrained,
        BrokerDecommissioned,
        LeaseExpired,
        /// An operator learned that its lease had ended.
        StaleLeaseRefused,
        VotersAdded,
        VoterReplaced,
        VotersRemoved,
        /// A broker got a snapshot of the metadata from the leader.
        SnapshotInstalled,
        /// It was writing an older one meanwhile, which it dropped.
        SnapshotOvertaken,
    }
}

/// Counters of one or more runs.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    pub rows: BTreeMap<Row, u64>,
    pub faults: BTreeMap<Fault, u64>,
    pub checks: BTreeMap<&'static str, u64>,
    pub activities: BTreeMap<Activity, u64>,
    pub virtual_us: u64,
}

impl Stats {
    pub fn fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub fn row(&mut self, row: Row) {
        *self.rows.entry(row).or_default() += 1;
    }

    pub fn checked(&mut self, invariant: &'static str) {
        *self.checks.entry(invariant).or_default() += 1;
    }

    pub fn activity(&mut self, activity: Activity) {
        *self.activities.entry(activity).or_default() += 1;
    }

    pub fn add(&mut self, other: &Stats) {
        add(&mut self.rows, &other.rows);
        add(&mut self.faults, &other.faults);
        add(&mut self.checks, &other.checks);
        add(&mut self.activities, &other.activities);
        self.virtual_us += other.virtual_us;
    }

    /// Rows, faults and activities that were never covered.
    pub fn uncovered(&self) -> Vec<String> {
        let rows = missing(&self.rows, &Row::ALL).map(|r| format!("row {r}"));
        let faults = missing(&self.faults, Fault::ALL).map(|f| format!("fault {f:?}"));
        let activities = missing(&self.activities, Activity::ALL).map(|d| format!("deed {d:?}"));
        rows.chain(faults).chain(activities).collect()
    }
}

fn missing<'a, K: Ord>(covered: &'a BTreeMap<K, u64>, all: &'a [K]) -> impl Iterator<Item = &'a K> {
    all.iter().filter(|kind| !covered.contains_key(kind))
}

fn add<K: Ord + Copy>(to: &mut BTreeMap<K, u64>, from: &BTreeMap<K, u64>) {
    for (key, n) in from {
        *to.entry(*key).or_default() += n;
    }
}
