//! The inside of the program `chronik`, not a stable interface: partitions, their segments, the write-ahead log, and the
//! tasks that maintain them. It knows no network.
//!
//! From the bottom up: [`flow`] shares the disk's time. [`wal`] and [`segments`] are the files. A [`partition`] decides what
//! goes into them, and answers reads. [`upkeep`] works on partitions in the background. [`logs`] opens all of that, and
//! [`handle`] is what the server sees of a partition.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod capacity;
pub mod clock;
pub mod directory;
pub mod flow;
pub mod handle;
pub mod logs;
pub mod metrics;
pub mod partition;
pub mod segments;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod upkeep;
pub mod wal;
