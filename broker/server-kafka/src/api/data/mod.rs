//! Writing and reading records, and finding their brokers.

pub(super) mod delete_records;
pub mod fetch;
mod lengths;
pub(super) mod list_offsets;
pub(super) mod metadata;
pub(super) mod offset_for_leader_epoch;
pub(super) mod produce;
