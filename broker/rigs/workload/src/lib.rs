//! The records that tests and benchmarks send, and the check of what they read back. Not a stable interface.
//!
//! This crate uses none of the broker's code, so that a bug there cannot hide itself.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod check;
pub mod random;
mod record;

pub use check::{Checker, Delivery, Fault, Order};
pub use record::{Id, Mark, VALUE_BYTES_MIN};
