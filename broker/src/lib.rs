//! The tools and the load generator of the program `chronik`. This is not a stable interface. The broker itself is in
//! `chronik-server` and `chronik-storage`.

// `println!` and `eprintln!` panic when the output is closed, as in `chronik config | head`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod bench;
pub mod cli;

pub use chronik_server::{
    admin, api, audit, config, control, controller, coordinator, group, logging, metrics, monitoring, net,
    peer, placement, quorum, replication, run, sasl, txn,
};
pub use chronik_storage::{self as storage, clock, handle as partition};
