//! Test support, not a stable interface: a file system that loses unflushed data in simulated power cuts, and programs
//! that load a real broker, kill it or cut its power at a random moment, and check that everything it ever acknowledged is
//! still there.
//!
//! - [`state`]: the file system as a pure state machine;
//! - [`mount`]: the same behind a FUSE mount;
//! - [`control`]: a line protocol over a unix socket, for other processes;
//! - [`crash`]: load, crashes and verification;
//! - [`seed`]: the randomness that makes each round repeatable.

pub mod control;
pub mod crash;
pub mod mount;
pub mod seed;
pub mod state;
