//! Links: copying topics from another cluster with the same offsets (ADR 0014).
//!
//! This module has what a user asks for ([`LinkSpec`]), what is known of the source ([`Source`]), which fetched batches
//! continue a log ([`new_batches`]), and what is reported ([`status`]). The controller's decisions are in
//! `logic-controller/links`.

mod batches;
mod compaction;
mod markers;
mod source;
mod spec;
pub mod status;

pub use batches::{Mismatch, NewBatches, new_batches, with_epoch};
pub use compaction::{SourceCompaction, TombstoneRetention};
pub use markers::{producers_with_gap, with_aborts};
pub use source::{Findings, Source, SourceGroup, SourceSetting, SourceTopic};
pub use spec::{Filters, LinkSpec, check_name, is_cluster_specific, topic_filter};

/// The key of client properties that names the only directory from which they may take tokens and keys. It is for whoever
/// passes on the properties of somebody who may not read the brokers' files, as the operator does.
pub const CREDENTIALS_DIR_KEY: &str = "chronik.credentials.dir";
