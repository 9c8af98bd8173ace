//! Reconciles `ChronikCluster` objects: fetch, validate, build, plan, apply, act, status.
//!
//! Each reconciliation reads the whole state again, decides with pure functions, and then writes. It may be interrupted
//! at any point: the next one continues from the state it finds.

mod act;
mod address;
mod apply;
mod build;
mod facts;
mod fetch;
mod identity;
mod live;
mod members;
pub mod metadata;
pub(crate) mod names;
mod nodes;
mod observe;
mod old_listeners;
mod placement;
mod plan;
mod probe;
mod reconcile;
mod replacement;
mod scale_request;
mod security;
pub(crate) mod settings;
mod status;
mod storage;
mod template;
mod tier;
mod validate;
mod watch;

pub(crate) use apply::{annotate, merge_params};
pub(crate) use fetch::running_brokers;
pub(crate) use nodes::how_to_give_up;
pub use plan::Cause;
pub use watch::run;
