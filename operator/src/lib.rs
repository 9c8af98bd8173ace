//! The inside of the Kubernetes operator, not a stable interface: reconciles `ChronikCluster`, `ChronikTopic`,
//! `ChronikUser` and `ChronikLink` resources.

pub mod broker;
pub mod certificates;
pub mod cluster;
pub mod context;
pub mod crd;
pub mod dependent;
pub mod http;
pub mod leader;
pub mod link;
pub mod metrics;
pub mod plugin;
mod properties;
pub mod restart_cause;
pub mod seccomp;
pub mod topic;
pub mod unwatched;
pub mod user;
