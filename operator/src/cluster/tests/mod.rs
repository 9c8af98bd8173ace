//! Runs the reconciler in a seeded model of Kubernetes and the brokers.
//!
//! | module | job |
//! |---|---|
//! | `world` | the model, and the rules that no step may break |
//! | `properties` | searches random histories of changes and faults |
//! | `histories` | single histories, with what has to come of each |
//! | `planted` | shows that the search finds bugs |

mod histories;
mod planted;
mod properties;
mod world;

pub use self::properties::client_views;
pub use self::world::{ClientView, MIN_IN_SYNC};
