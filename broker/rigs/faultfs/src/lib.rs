//! Test support, not a stable interface: a file system that loses unflushed data in simulated power cuts.
//!
//! - [`state`]: the file system as a pure state machine;
//! - [`mount`]: the same behind a FUSE mount;
//! - [`control`]: a line protocol over a unix socket, for other processes;
//! - [`seed`]: the randomness that makes each round repeatable;
//! - [`limited`]: a disk with a limited bandwidth, for benchmarks.

pub mod control;
pub mod limited;
pub mod mount;
pub mod seed;
pub mod state;
