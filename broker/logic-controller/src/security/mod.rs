//! Changes of ACLs, quotas and users.

pub mod acls;
pub mod quotas;
pub mod users;
