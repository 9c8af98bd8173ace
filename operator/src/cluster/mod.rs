//! Reconciles `ChronikCluster` objects: fetch, validate, build, plan, apply, act, status.
//!
//! Each reconciliation reads the whole state again, decides with pure functions, and then writes. It may be interrupted
//! at any point: the next one continues from the state it finds.
//!
//! | module | job |
//! |---|---|
//! | `watch`, `probe` | trigger reconciliations |
//! | `reconcile` | runs the steps of one reconciliation |
//! | `observed` | reads the state of Kubernetes and of the brokers |
//! | `gateway` | reads the TLSRoutes of Gateway API, and the answers of their Gateways |
//! | `validate` | checks the spec |
//! | `desired`, `security` | derive settings, addresses, volume sizes and certificates |
//! | `build` | builds the Kubernetes objects |
//! | `observe`, `plan` | collect the planner's input, and decide on the next step of an operation |
//! | `apply` | writes to Kubernetes and to the brokers |
//! | `copy` | estimates how long a broker with a new disk takes to catch up |
//! | `status` | computes the status and its conditions |
//! | `names`, `quantity`, `blocker` | names, labels and small types that the others share |

mod apply;
mod blocker;
mod build;
pub(crate) mod copy;
pub mod desired;
pub(crate) mod gateway;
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
pub(crate) use status::LASTING_BLOCKERS;
pub use watch::run;
