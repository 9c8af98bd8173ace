//! The inside of the program `chronik`, not a stable interface: the state machines of groups, transactions and share groups.
//!
//! As in `chronik-core`, time and random values are arguments, and nothing here does I/O.

pub mod coordinator;
pub mod group;
pub mod share;
pub mod txn;
