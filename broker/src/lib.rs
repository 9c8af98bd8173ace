//! The tools and the load generator of the program `chronik`. This is not a stable interface. The broker itself is in
//! `chronik-server-startup` and the crates below it.

// `println!` and `eprintln!` panic when the output is closed, as in `chronik config | head`.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod bench;
pub mod cli;

pub use chronik_base_logging as logging;
pub use chronik_base_threads::control;
pub use chronik_cluster_coordinators::{coordinator, group, txn};
pub use chronik_cluster_monitoring::metrics;
pub use chronik_cluster_peer as peer;
pub use chronik_cluster_quorum::{self as quorum, controller};
pub use chronik_cluster_replication as replication;
pub use chronik_node_audit as audit;
pub use chronik_node_config as config;
pub use chronik_node_sasl as sasl;
pub use chronik_server_admin as admin;
pub use chronik_server_kafka::{api, monitoring, net};
pub use chronik_server_startup as run;
pub use chronik_server_startup::placement;
pub use chronik_store_disk::{self as storage, clock, handle as partition};
