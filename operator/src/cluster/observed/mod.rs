//! The state that a reconciliation finds: Kubernetes objects, nodes, and what the brokers report.

pub(crate) mod facts;
pub(crate) mod fetch;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod peer_tls;
pub(crate) mod replacement;
