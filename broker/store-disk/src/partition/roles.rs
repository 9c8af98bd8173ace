//! The roles of a partition. Each is a view that only borrows it, so getting one costs nothing.

use chronik_base_protocol::ids::LeaderEpoch;

use super::Partition;
use super::append::Appender;
use super::bypass::Bypass;
use super::deletion::Deleter;
use super::producers::ProducerStates;
use super::read::Reader;
use super::read::search::TimeSearch;
use super::replica::{
    Comparison, Following, Keeping, Leading, Linked, Rebuilding, Removal, Replication, Takeover, Withdrawing,
};
use super::status::Status;
use super::tier::{Retention, TieredReader, Uploader};
use super::upkeep::{Checkpointing, Compaction, Integrity, Repairing, SegmentFiles, SegmentWriting};

impl Partition {
    /// Appends batches to a partition, and finds room for them in the queues of the write-ahead log.
    pub fn appender(&self) -> Appender<'_> {
        Appender { partition: self }
    }

    /// Keeps a partition's entries in order while large runs bypass the write-ahead log.
    pub(crate) fn bypass(&self) -> Bypass<'_> {
        Bypass { partition: self }
    }

    /// Advances a partition's log start offset.
    pub fn deleter(&self) -> Deleter<'_> {
        Deleter { partition: self }
    }

    /// Reads the records that this broker has of a partition.
    pub fn reader(&self) -> Reader<'_> {
        Reader { partition: self }
    }

    /// Searches the records that this broker has of a partition by their timestamps.
    pub(crate) fn time_search(&self) -> TimeSearch<'_> {
        TimeSearch { partition: self }
    }

    /// Reads and searches all of a partition's records, on this broker or in the tier.
    pub(crate) fn tiered_reader(&self) -> TieredReader<'_> {
        TieredReader { partition: self }
    }

    /// Answers questions about a partition's offsets and condition.
    pub fn status(&self) -> Status<'_> {
        Status { partition: self }
    }

    /// Reads and limits the state of a partition's producers.
    pub(crate) fn producer_states(&self) -> ProducerStates<'_> {
        ProducerStates { partition: self }
    }

    /// Makes a replica the leader or a follower, and wakes the tasks that replicate it.
    pub fn replication(&self) -> Replication<'_> {
        Replication { partition: self }
    }

    /// What a replica does as the leader. Each method checks itself whether it leads.
    pub fn leader(&self) -> Leading<'_> {
        Leading { partition: self }
    }

    /// What a replica does as a follower. Each method checks itself whether it follows.
    pub fn follower(&self) -> Following<'_> {
        Following { partition: self }
    }

    /// Reports a replica's log for an election by the longest one.
    pub fn comparison(&self) -> Comparison<'_> {
        Comparison { partition: self }
    }

    /// Takes a replica out of the ISR, and has it resynchronized.
    pub fn withdrawing(&self) -> Withdrawing<'_> {
        Withdrawing { partition: self }
    }

    /// Removes a replica that has moved to another broker.
    pub(crate) fn removal(&self) -> Removal<'_> {
        Removal { partition: self }
    }

    /// Appends the batches that a link copies from another cluster.
    pub fn linked(&self) -> Linked<'_> {
        Linked { partition: self }
    }

    /// Reads from a partition what its uploads to the tier need.
    pub fn uploader(&self) -> Uploader<'_> {
        Uploader { partition: self }
    }

    /// Deletes a partition's old records, as far as the tier and a restore allow it.
    pub fn retention(&self) -> Retention<'_> {
        Retention { partition: self }
    }

    /// Finds, closes and removes the files of a partition's segments.
    pub(crate) fn segment_files(&self) -> SegmentFiles<'_> {
        SegmentFiles { partition: self }
    }

    /// What the segment writer needs to copy a partition's records into segments.
    pub(crate) fn segment_writing(&self) -> SegmentWriting<'_> {
        SegmentWriting { partition: self }
    }

    /// What the segment writer needs from a partition for a checkpoint.
    pub(crate) fn checkpointing(&self) -> Checkpointing<'_> {
        Checkpointing { partition: self }
    }

    /// What the cleaner needs from a partition.
    pub(crate) fn compaction(&self) -> Compaction<'_> {
        Compaction { partition: self }
    }

    /// Tracks which of a partition's segments are suspect or damaged.
    pub(crate) fn integrity(&self) -> Integrity<'_> {
        Integrity { partition: self }
    }

    /// What a repair needs from a partition.
    pub(crate) fn repairing(&self) -> Repairing<'_> {
        Repairing { partition: self }
    }

    /// What the rebuild of a fenced log needs from a partition.
    pub(crate) fn rebuilding(&self) -> Rebuilding<'_> {
        Rebuilding { partition: self }
    }

    /// Keeps the files of a partition's replaced logs.
    pub(crate) fn keeping(&self) -> Keeping<'_> {
        Keeping { partition: self }
    }

    /// Lets the replica that was elected in `epoch` continue at the end of the tier.
    pub fn takeover(&self, epoch: LeaderEpoch) -> Takeover<'_> {
        Takeover { partition: self, epoch }
    }
}
