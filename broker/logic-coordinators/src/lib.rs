//! The inside of the program `chronik`, not a stable interface: the state machines of groups, transactions and share groups.
//!
//! As in `chronik-logic-data`, time and random values are arguments, and nothing here does I/O.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod coordinator;
pub mod group;
pub mod share;
pub mod txn;
