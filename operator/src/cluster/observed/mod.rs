//! The state that a reconciliation finds. `fetch` reads Kubernetes objects and the brokers' reports into `facts`, and `warnings`
//! the Events that explain a long wait. `replacement` and `quotas` check whether pods can be created. The other modules
//! interpret the facts: which brokers run (`members`), which nodes are lost (`nodes`), which disks are (`disposable`), which
//! nodes have several brokers (`shared_nodes`), and the stage of TLS between brokers (`peer_tls`). `foreign_claims` keeps the
//! claims of other clusters out of the facts. Nothing here changes the cluster.

pub(crate) mod disposable;
pub(crate) mod facts;
pub(crate) mod fetch;
pub(crate) mod foreign_claims;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod peer_tls;
mod quotas;
pub(crate) mod replacement;
pub(crate) mod shared_nodes;
pub(crate) mod warnings;
