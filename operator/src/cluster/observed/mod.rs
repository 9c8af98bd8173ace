//! The state that a reconciliation finds. Nothing here changes the cluster.
//!
//! | module | job |
//! |---|---|
//! | `facts` | holds the state |
//! | `fetch`, `inventory` | read the cluster's objects; its nodes and volumes |
//! | `answers` | asks each broker for its state |
//! | `search` | looks for another node, and for free volumes there |
//! | `warnings` | reads the Events that explain a long wait |
//! | `replacement`, `quotas`, `references` | check whether pods can be created, and can start |
//! | `next_pod`, `selectors`, `spread`, `successor` | tell where a pod can run, and whether new claims would get volumes |
//! | `displacement` | tells which brokers occupy the nodes of another |
//! | `members` | tells which brokers run |
//! | `nodes`, `disposable` | tell which nodes and which disks are lost |
//! | `founding` | tells whether the cluster has been founded, and whether any disk of it is left |
//! | `marks` | tells what the operator has recorded on the claims, and when that has ended |
//! | `shared_nodes` | finds the nodes and racks with several brokers |
//! | `racks` | tells how many racks a pool has to stay in |
//! | `peer_tls` | tells the stage of TLS between brokers |
//! | `foreign_claims` | keeps the claims of other clusters out of the facts |

pub(crate) mod answers;
pub(crate) mod displacement;
pub(crate) mod disposable;
pub(crate) mod facts;
pub(crate) mod fetch;
pub(crate) mod foreign_claims;
pub(crate) mod founding;
pub(crate) mod inventory;
pub(crate) mod marks;
pub(crate) mod members;
pub(crate) mod next_pod;
pub(crate) mod nodes;
pub(crate) mod peer_tls;
mod quota_usage;
mod quotas;
pub(crate) mod racks;
pub(crate) mod references;
pub(crate) mod replacement;
pub(crate) mod search;
mod selectors;
pub(crate) mod shared_nodes;
pub(crate) mod spread;
pub(crate) mod successor;
pub(crate) mod warnings;
