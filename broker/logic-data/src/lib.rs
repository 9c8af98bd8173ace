//! Internals of the program `chronik`, not a stable interface: its decisions about data, without I/O.
//!
//! No tokio, no files, no sockets, no clock, no randomness: time (`now_us`, `now_ms`, `Now`) and random values are
//! arguments, and a state machine returns what is to be done instead of doing it.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod balance;
pub mod blob;
pub mod clock;
pub mod compaction;
pub mod controller_error;
pub mod empty_volumes;
pub mod expired;
pub mod feature_level;
pub mod fence_report;
pub mod flow;
pub mod group_type;
pub mod health;
pub mod internal_topics;
pub mod last_rebalance;
pub mod layout;
pub mod link;
pub mod log;
pub mod metadata;
pub mod outdated_offsets;
pub mod pattern;
pub mod planted;
pub mod properties;
pub mod queues;
pub mod replication;
pub mod reports;
pub mod scrub;
pub mod security;
pub mod store;
pub mod telemetry;
pub mod terms;
pub mod tier;
pub mod units;
pub mod wal;
