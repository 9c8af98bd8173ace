//! Serves Kafka's protocol: listeners, connections and the handlers of all APIs.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod api;
pub mod broker;
pub mod build_info;
pub mod monitoring;
pub mod net;

#[cfg(test)]
mod tests;
