//! The metadata quorum: a Raft group whose log is the cluster's metadata (ADR 0001).
//!
//! Consensus is implemented by openraft. This crate provides its log ([`log`], over a [`wal::MetaWal`]), its state
//! machine ([`machine`], which holds the metadata image), its snapshots ([`snapshot`]), its network ([`network`]), and
//! the decisions when to vote ([`election`]) and who votes ([`members`]). The rest of the broker uses
//! [`MetadataStore`] only. A single broker runs the same code with a quorum of one. [`controller`] has the heartbeats
//! of brokers, and the duties of the active controller.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod controller;
mod disk;
mod election;
mod founding;
mod inspection;
mod joining;
mod log;
mod machine;
mod majority;
mod members;
mod missing_snapshot;
mod network;
mod recovery;
mod resignation;
mod service;
mod snapshot;
mod snapshot_transfer;
mod state;
mod store;
mod waiting;
mod wal;

pub use disk::{DiskWal, DiskWalError, read_checkpoint};
pub use founding::{LISTENING_TIME, calling_members, is_founder};
pub use inspection::{Dirs, DiskReport, Disks, InspectError, Mismatch, StoppedDisk};
pub use joining::{CurrentSeeds, JoinError, Seeds, join_cluster};
pub use machine::Publisher;
pub use recovery::{RecoveryError, RecoveryPlan};
pub use state::{QuorumState, ReplicaLog};
pub use store::{MetadataStore, QuorumError, QuorumOptions};
#[cfg(any(test, feature = "testing"))]
use wal::MemoryWal;
pub use wal::{Done, MetaEntry, MetaEntryKind, MetaWal, Replayed};

type Raft = openraft::Raft<chronik_cluster_peer::message::raft::TypeConfig, machine::Machine>;

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::too_many_lines, reason = "a fixture for tests")]
pub mod testing;
#[cfg(test)]
mod tests;
