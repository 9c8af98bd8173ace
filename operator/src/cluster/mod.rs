//! Reconciles `ChronikCluster` objects.
//!
//! Each reconciliation reads the whole state again. Pure phases turn that snapshot into lists of writes, and one executor
//! performs them. It may be interrupted at any point: the next one continues from the state it finds.
//!
//! | module | job |
//! |---|---|
//! | `watch`, `probe` | trigger reconciliations |
//! | `reconcile` | runs the phases of one reconciliation in their order |
//! | `interface` | the only ways to reach Kubernetes and the brokers |
//! | `snapshot`, `observed` | read and hold the state of both |
//! | `queries` | asks the brokers what only some operations need to know |
//! | `gateway` | reads the TLSRoutes of Gateway API, and the answers of their Gateways |
//! | `phases` | decide what to write |
//! | `write`, `execute` | describe the writes, and perform them |
//! | `validate` | checks the spec |
//! | `desired`, `security` | derive settings, addresses, volume sizes and certificates |
//! | `build` | builds the Kubernetes objects |
//! | `plan` | decides on the next step of an operation |
//! | `copy` | estimates how long a broker with a new disk takes to catch up |
//! | `status` | computes the status and its conditions |
//! | `names`, `quantity`, `blocker` | names, labels and small types that the others share |
//! | `tests` | runs the reconciler in a seeded model of Kubernetes and the brokers |

mod blocker;
mod build;
pub(crate) mod copy;
pub mod desired;
mod execute;
pub(crate) mod gateway;
mod interface;
pub(crate) mod names;
pub(crate) mod observed;
mod phases;
mod plan;
mod probe;
mod quantity;
mod queries;
mod reconcile;
mod security;
mod snapshot;
mod status;
mod validate;
mod watch;
mod write;

#[cfg(test)]
mod tests;

pub(crate) use observed::fetch::running_brokers;
pub(crate) use observed::nodes::unready_node_advice;
pub(crate) use status::LASTING_BLOCKERS;
pub use watch::run;
