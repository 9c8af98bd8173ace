//! The two interfaces through which a reconciliation reaches the outside: [`Kubernetes`] and [`Brokers`]. The seeded model in
//! `cluster::tests` implements both, and so runs the same reconciler as the operator.

mod brokers;
mod kubernetes;

pub use brokers::{Brokers, Change, Endpoint, Network, Servers};
pub use kubernetes::{
    ApiServer, Kubernetes, Object, Page, Query, Request, Target, error_message, is_permanent,
};
