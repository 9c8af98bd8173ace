//! Runs the coordinators of consumer groups ([`group`]), transactions ([`txn`]) and share groups ([`share`]).
//!
//! Their state machines are in `chronik_logic_coordinators`, and have no I/O. This crate loads them from their partitions, writes
//! their records and keeps their timers ([`coordinator`]), and carries their requests between brokers.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod coordinator;
pub mod group;
pub mod share;
pub mod txn;
