//! The inside of the program `chronik`, not a stable interface: its decisions, without I/O.
//!
//! No tokio, no files, no sockets, no clock, no randomness: time (`now_us`, `now_ms`, `Now`) and random values are
//! arguments, and a state machine returns what is to be done instead of doing it.

pub mod clock;
pub mod compaction;
pub mod compression;
pub mod controller;
pub mod coordinator;
pub mod expired;
pub mod group;
pub mod ids;
pub mod link;
pub mod log;
pub mod metadata;
mod pattern;
pub mod planted;
pub mod record_batch;
pub mod replication;
pub mod scrub;
pub mod security;
pub mod share;
pub mod store;
pub mod telemetry;
pub mod tier;
pub mod txn;
pub mod wal;
pub mod wire;
