//! What all parts of a running broker use: logging, metrics, health, the audit log and the control thread.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each, clippy::from_iter_instead_of_collect))]

pub mod audit;
pub mod control;
pub mod health;
pub mod logging;
pub mod memory_budget;
pub mod metrics;
pub mod vectored;
pub mod version;
