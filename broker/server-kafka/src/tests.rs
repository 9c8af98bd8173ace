//! Tests of the services in the crates below, which need a whole broker.

pub(crate) mod group;
mod transactions;
