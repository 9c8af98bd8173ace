//! Background work on the files of partitions: writing segments and checkpoints, compaction, verification and repair.

pub(crate) mod bypass;
pub mod checkpoints;
pub(crate) mod cleaner;
pub(crate) mod kept;
mod lacking;
pub mod rebuild;
pub mod repair;
pub(crate) mod scrub;
pub(crate) mod segment_writer;
