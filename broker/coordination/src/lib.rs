//! Runs the coordinators of groups, transactions and share groups on their partitions.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod coordinator;
pub mod group;
pub mod share;
pub mod txn;
