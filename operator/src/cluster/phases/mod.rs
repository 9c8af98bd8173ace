//! The phases of a reconciliation, in the order in which `reconcile` runs them. Each decides with pure functions what to write.
//! A phase that needs an answer first, or whose later writes depend on earlier ones, also has one `async` function that
//! strings these together.
//!
//! | module | job |
//! |---|---|
//! | `scale_request` | moves the number of `kubectl scale` into the pool |
//! | `ownership` | decides whether the claims are deleted with the cluster |
//! | `secrets` | issues and renews certificates |
//! | `placement` | tells each pod its addresses, and what to do with an empty disk |
//! | `records` | records on the claims what must outlive pods and the ChronikCluster |
//! | `admission`, `identity`, `empty_start` | decide whether the spec can be applied, and with which cluster id |
//! | `checks` | asks whether the next pods would be created, and would start |
//! | `objects`, `passthrough` | apply the objects of the spec |
//! | `budget` | tells Kubernetes which brokers it may evict |
//! | `step` | takes the planner's step |
//! | `live` | changes the settings that need no restart |
//! | `report` | writes the status, and decides when to reconcile again |

pub mod admission;
pub mod budget;
pub mod checks;
mod empty_start;
mod identity;
pub mod live;
pub mod objects;
pub mod ownership;
mod passthrough;
pub mod placement;
pub mod records;
pub mod report;
pub mod scale_request;
pub mod secrets;
pub mod step;
