//! The Chronik broker: the shell around `chronik-core`. All I/O lives here.

// `println!` and `eprintln!` panic when the output is closed, as in `chronik config | head`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admin;
pub mod api;
pub mod audit;
pub mod bench;
pub mod cli;
pub mod clock;
pub mod config;
pub mod control;
pub mod controller;
pub mod coordinator;
pub mod group;
pub mod logging;
pub mod metrics;
pub mod monitoring;
pub mod net;
pub mod partition;
pub mod peer;
pub mod placement;
pub mod quorum;
pub mod replication;
pub mod run;
pub mod sasl;
pub mod storage;
pub mod txn;
