//! What the threads of [`crate::upkeep`] may do with a partition. Nearly all of it takes the lock of the segments, and so blocks.
//!
//! Where a method needs both locks, it takes that of the segments first.

mod checkpointing;
mod compaction;
mod files;
mod integrity;
mod repairing;
mod writing;

pub(crate) use self::checkpointing::Checkpointing;
pub(crate) use self::compaction::{Cleanable, Compaction};
pub(crate) use self::files::SegmentFiles;
pub(crate) use self::integrity::Integrity;
pub(crate) use self::repairing::Repairing;
pub(crate) use self::writing::{Remedy, SegmentWriting, WriteFailure};

pub(crate) fn random_id() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().0
}
