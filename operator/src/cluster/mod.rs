//! Reconciles `ChronikCluster` objects: fetch, validate, build, plan, apply, act, status.
//!
//! Each reconciliation reads the whole state again, decides with pure functions, and then writes. It may be interrupted
//! at any point: the next one continues from the state it finds.

mod apply;
mod blocker;
mod build;
pub mod desired;
pub(crate) mod names;
mod observe;
pub(crate) mod observed;
mod plan;
mod probe;
mod quantity;
mod reconcile;
mod security;
mod status;
mod validate;
mod watch;

pub(crate) use apply::annotate;
pub(crate) use observed::fetch::running_brokers;
pub(crate) use observed::nodes::unready_node_advice;
pub use watch::run;
