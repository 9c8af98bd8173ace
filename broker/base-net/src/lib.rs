//! The inside of Chronik's programs, not a stable interface: listeners, and the HTTP servers and clients of the broker and the operator.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod http;
pub mod http_client;
pub mod listener;
pub mod metrics;
pub mod vectored;
