//! Decisions for the whole cluster: which disks join the metadata quorum (`joining`) and which vote (`voters`), the feature level
//! (`features`), blocks of producer ids (`producer_ids`), and the metadata after the loss of the majority (`recovery`). Raft
//! itself is in `quorum`.

pub(crate) mod features;
pub(crate) mod joining;
pub(crate) mod migration;
pub(crate) mod producer_ids;
pub(crate) mod recovery;
pub(crate) mod voters;
