//! Who a client is, and what it may do.

pub mod acl;
pub mod quota;
pub mod users;

/// The user of a connection without authentication.
pub const ANONYMOUS: &str = "ANONYMOUS";
