//! The inside of the Kubernetes operator, not a stable interface: reconciles `ChronikCluster`, `ChronikTopic`,
//! `ChronikUser` and `ChronikLink` resources.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

pub mod broker;
pub mod certificates;
pub mod cluster;
pub mod cluster_domain;
pub mod context;
pub mod crd;
pub mod decode;
pub mod dependent;
pub mod http;
pub mod kubeconfig;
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

/// The first digits of the commit that this program was built from. Empty if it was built without git.
const COMMIT: &str = env!("BUILT_FROM_COMMIT");

/// The version with the commit, as one word.
pub fn version() -> &'static str {
    match COMMIT {
        "" => env!("CARGO_PKG_VERSION"),
        _ => concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILT_FROM_COMMIT")),
    }
}
