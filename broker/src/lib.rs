//! The tools and the load generator of the program `chronik`. This is not a stable interface. The broker itself is in
//! `chronik-runtime` and the crates below it.

// `println!` and `eprintln!` panic when the output is closed, as in `chronik config | head`.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each, clippy::from_iter_instead_of_collect))]

pub mod bench;
pub mod cli;

pub use chronik_background::placement;
pub use chronik_common::{audit, control, logging, metrics};
pub use chronik_config::{self as config, sasl};
pub use chronik_coordination::{coordinator, group, txn};
pub use chronik_peer as peer;
pub use chronik_quorum::{self as quorum, controller};
pub use chronik_replication as replication;
pub use chronik_runtime::{admin, run};
pub use chronik_server::{api, monitoring, net};
pub use chronik_storage::{self as storage, clock, handle as partition};
