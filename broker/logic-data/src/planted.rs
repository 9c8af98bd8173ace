//! Deliberate bugs, which prove that the simulator can fail (ADR 0006).

/// `simulated_bug!(Bug => statement)` or `simulated_bug!(Bug if condition => statement)`: runs the statement if the
/// simulator has planted the bug.
///
/// Read the code as if these lines were not there. Without debug assertions, the compiler removes them.
#[macro_export]
macro_rules! simulated_bug {
    ($bug:ident $(if $condition:expr)? => $statement:expr) => {
        if $crate::planted::Bug::$bug.is_planted() $(&& $condition)? {
            $statement;
        }
    };
}

static PLANTED: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug { $($(#[$doc])* $name,)* }

        impl Bug {
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];
        }
    };
}

bugs! {
    /// Producers get a response when their batch is queued, not when it is flushed.
    AckBeforeFlush,
    /// Recovery continues reading a file after the position where the next generation begins.
    ParseStaleGroups,
    /// Recovery ignores the backups of the headers, so a lost newest file looks like an earlier end of the log.
    LostWalFileUnnoticed,
    /// WAL files are reused before the segments with their content are synced.
    RecycleBeforeSync,
    /// The item of a run that bypasses the WAL is logged without a sync of its segment.
    ItemBeforeSync,
    /// A direct write counts as durable without a flush.
    DirectWriteUnflushed,
    /// The first direct write to a file overwrites the earlier bytes of its first block with zeros.
    LastBlockNotRead,
    /// A new segment counts without a sync of its directory.
    SegmentNameUnsynced,
    /// Bytes after the last item or checkpoint count as part of their segment.
    TornTailServed,
    /// A checkpoint lists the bytes of a run whose item is not durable.
    CheckpointAheadOfItem,
    /// A duplicate is acknowledged while the original is still in flight.
    AnswerDuplicatesEarly,
    /// After a kill, data read back from the cache is served without being flushed.
    ServeUnflushed,
    /// The cleaner ignores `delete.retention.ms` when it removes tombstones.
    DropTombstonesEarly,
    /// Cleaned files replace others before their directory entries are synced.
    SwapWithoutDirSync,
    /// The checkpoint contains producer state for batches that are not in segments yet.
    SnapshotAheadOfLog,
    /// Segment files are removed before a checkpoint says so.
    DeleteBeforeLogged,
    /// Coordinators answer when their state has changed, before the log is durable.
    AnswerBeforeDurable,
    /// A coordinator is notified that markers are written before they are.
    CompleteBeforeMarkers,
    /// The log accepts transactional batches without verification by the coordinator.
    ZombieAccepted,
    /// `read_committed` consumers get everything below the high watermark.
    LsoIgnoresOngoing,
    /// The checkpoint lacks the aborted transactions.
    AbortIndexDropped,
    /// Transactional offsets apply after a restart, whether or not the transaction was committed.
    OffsetsBeforeMarker,
    /// After a restart, transactions that were being ended are not completed.
    MarkersForgotten,
    /// After a restart, the state of classic groups is ignored.
    GenerationsForgotten,
    /// Members get their epochs when their group has changed, before the log is durable.
    EpochsBeforeDurable,
    /// Partitions are treated as revoked before the member has confirmed it.
    RevocationAssumed,
    /// A member of a streams group gets a task that another has not revoked yet.
    TasksGrantedEarly,
    /// Offset commits are accepted with any member epoch.
    StaleEpochAccepted,
    /// After a restart, the members' assignments are ignored.
    AssignmentsForgotten,
    /// Any client with a static member's instance id is accepted as its current owner.
    InstanceNotFenced,
    /// Stored times are compared with the machine's clock, as if it never stepped.
    ClockBelieved,
    /// `acks=all` is answered when the leader has flushed the records.
    AcksAllAtLeadersFlush,
    /// Followers report the end of their log as flushed.
    UnflushedEndsCounted,
    /// A follower of a new leader truncates its log to its own high watermark.
    TruncatedByHighWatermark,
    /// Duplicates are answered when the original is durable, although it may not be committed.
    DuplicatesNotCommitted,
    /// A marker is abandoned when its partition's leader changes.
    MarkerGivenUp,
    /// A leader counts what an earlier incarnation of a follower has flushed.
    StaleIncarnationInSync,
    /// A new controller decides on the metadata as far as it has it, which may not be all that is committed.
    DecidedOnOldMetadata,
    /// A snapshot of the metadata that took long to write replaces a newer one from the leader.
    OldSnapshotKept,
    /// A request with the number of an earlier disruption lease is accepted.
    StaleLeaseAccepted,
    /// A log does not remember that compaction has removed tombstones and markers.
    RemovalsForgotten,
    /// A deletion is acknowledged when the leader has flushed it.
    DeletionNotReplicated,
    /// A replica that begins after deleted records does not know their producers.
    StartStateDropped,
    /// A replica that is resynchronized from a compacted log has wrong epoch starts.
    EpochStartsNotSent,
    /// A leader forgets the epochs of deleted records, and accepts any follower that has them.
    DeletedEpochsForgotten,
    /// A truncation behind a damaged header drops the segment, without an error.
    CutAtDamage,
    /// Truncating all five batches in flight forgets their producer.
    TruncationForgetsProducer,
    /// A voter does not stand for election once its own log has its removal.
    DepartingVoterNeverStands,
    /// A controller whose heartbeats are answered too late keeps sending them, so that no other is elected.
    SlowControllerKeepsSending,
    /// A disk that was restored from a backup counts as current.
    RestoredDiskLeads,
    /// The feature level is raised although a broker runs the previous release.
    LevelRaisedForOlderBroker,
    /// Committed offsets belong to the name of their topic, not to its id.
    OffsetsOutliveTopic,
    /// A coordinator judges times that another broker has stored by its own clock.
    ForeignClockBelieved,
    /// A broker whose disk is full remains a leader.
    FullDiskIgnored,
    /// A broker whose disk hangs remains a leader.
    HungDiskIgnored,
    /// A partition that cannot write its segments keeps the write-ahead log from being reused.
    CheckpointBlocked,
    /// A replica that moves away after an unclean election is removed without being set aside.
    MoveDeletesLostRecords,
    /// A replica that has lost its memory leads without a comparison, although records were acknowledged early.
    CrashedReplicaLeads,
    /// A comparison of logs waits for only one.
    FirstLogLeads,
    /// With `ack: quorum`, the flush of one replica is enough.
    QuorumOfOne,
    /// With `ack: replicated`, the leader does not wait until the followers have the records.
    AckBeforeReceipt,
    /// Local retention deletes records whose upload to the tier is not committed.
    DeletedBeforeUpload,
    /// Reads from the tier get the aborted transactions of the local log only.
    AbortedFromLocalLog,
    /// A replica that begins at the tier's end does not know the producers.
    TieredReplicaWithoutProducers,
    /// The sweep deletes the object that contains the start of the log.
    LiveObjectSwept,
    /// A leader whose log ends below the tier's end uses these offsets again.
    TierEndIgnored,
    /// An old copy of the disks continues to change the store.
    OldDisksUnfenced,
    /// The positions of groups are backed up without waiting for the records before them.
    PositionsAheadOfRecords,
    /// A deletion is backed up without waiting for the records before it.
    DeletionAheadOfRecords,
    /// A broker without a store drops the backups of what it leads, and reports no lag.
    OneBrokerDropsBackups,
    /// A replica that begins at the tier's end does not know the aborted transactions that span it.
    SpanningAbortsForgotten,
    /// After `chronik quorum recover`, transactional ids keep their producer ids, with epochs that are too low.
    RecoveredProducerIdsKept,
    /// After a promotion, a new producer is mistaken for the copied one with the same id.
    CopiedProducersCount,
    /// A link stores the offset of a share group although it is beyond the copy.
    ShareOffsetsUnclamped,
    /// After a promotion by force, the copied transactions stay open.
    CopiedTransactionsStayOpen,
    /// A share group's acknowledgement is confirmed before it is stored.
    ShareAckBeforeCommit,
    /// The share coordinator accepts the write of a leader that another has replaced.
    DeposedShareWriteAccepted,
    /// Offsets between the stored ranges of a share-partition count as done.
    ShareHoleSkipped,
    /// A share group with `read_committed` gets aborted records.
    AbortedRecordShared,
    /// After a power failure, each broker leaves the ISRs alone when it registers.
    RestartedBrokersLeaveAlone,
    /// Records that return to a fenced log do not count for its producers and transactions.
    StateNotRebuilt,
    /// A fenced log drops the runs that the WAL has, in favour of their damaged copies in a segment.
    ReplayedRunsDiscarded,
    /// After a crash of all in-sync replicas, the first one that returns leads without a comparison of the logs.
    ShortLogLeads,
    /// Replay drops every batch of a damaged group, including the intact ones.
    DamageLosesWholeGroup,
    /// A damaged follower deletes its log before it copies the leader's.
    DamagedFollowerDeletesLog,
    /// Each of the following switches one loop of [flow control](crate::flow) off.
    NoAdaptiveDelay,
    NoSpeedEstimate,
    NoModeComparison,
    NoSizes,
    NoDeviceLimit,
    NoPacer,
    NoBrake,
    NoBypassSwitch,
    FixedBypassThreshold,
    NoQuietTopics,
}

impl Bug {
    /// Switches this bug on for the rest of the process, unless it has one already.
    pub fn plant(self) {
        let _ = PLANTED.set(self);
    }

    #[inline]
    pub fn is_planted(self) -> bool {
        cfg!(debug_assertions) && PLANTED.get() == Some(&self)
    }
}
