//! Starts and stops a broker, and runs its admin server.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admin;
pub mod run;
