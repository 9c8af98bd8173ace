//! What a broker does without being asked. It uploads to the [`tier`] and restores from it, copies other clusters over a
//! [`link`], moves replicas for [`balance`], and watches the files with its [`placement`].
//!
//! The tasks here do the I/O and keep the time. Most of their decisions are in `chronik_controller` and `chronik_core`.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each, clippy::from_iter_instead_of_collect))]

pub mod balance;
pub mod link;
pub mod placement;
pub mod tier;
