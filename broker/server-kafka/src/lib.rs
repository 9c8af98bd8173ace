//! Serves Kafka's protocol: listeners, connections and the handlers of all APIs.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod api;
pub mod broker;
pub mod build_info;
pub mod monitoring;
pub mod net;

#[cfg(test)]
mod tests;
