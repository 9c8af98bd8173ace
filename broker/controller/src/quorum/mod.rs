//! The metadata quorum: who joins and votes, its feature level, its recovery, and the producer ids that it allocates.

pub(crate) mod features;
pub(crate) mod joining;
pub(crate) mod producer_ids;
pub(crate) mod recovery;
pub(crate) mod voters;
