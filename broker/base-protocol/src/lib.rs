//! Internals of the program `chronik`, not a stable interface: Kafka's identifiers, requests and record batches.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod compression;
pub mod config_op;
pub mod ids;
pub mod isolation;
pub mod record_batch;
pub mod wire;
