//! What a broker does without being asked: the tier, links, balancing and its placement.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod balance;
pub mod link;
pub mod placement;
pub mod tier;
