//! Applies quotas. A client over its quota gets its response at once, with the time that it must pause, and its
//! connection is muted for that long (KIP-219).
//!
//! While the cluster has no quotas, nothing is locked, allocated or measured.

mod account;
mod mutations;
mod throttle_time;

pub use account::Account;
pub(super) use mutations::Mutations;
