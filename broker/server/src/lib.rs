//! The inside of the program `chronik`, not a stable interface: connections, API handlers, coordinators, replication, the
//! metadata quorum and the admin server. `chronik-core` decides; this crate and `chronik-storage` do the I/O.
//!
//! The modules below are in layers, separated by empty lines. A module uses only those of earlier layers; a test checks that.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod build_info;
pub mod control;
pub mod health;
pub mod logging;
mod memory_budget;
pub mod metrics;
pub mod time;
mod vectored;

pub mod audit;
pub mod peer;

pub mod quorum;

pub mod controller;
pub mod coordinator;
pub mod replication;
pub mod sasl;
pub mod tier;

pub mod config;
pub mod group;

pub mod balance;
pub mod link;
pub mod placement;
pub mod share;
pub mod txn;

pub mod broker;

pub mod monitoring;

pub mod api;

pub mod net;

pub mod admin;

pub mod run;

#[cfg(test)]
mod tests;
