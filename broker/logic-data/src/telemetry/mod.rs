//! Clients' metrics (KIP-714): which client is to push which metrics, when it may, and what it has pushed.
//!
//! [`Clients`] decides on requests as Kafka's `ClientMetricsManager` does. [`otlp`] reads what clients push.

mod clients;
pub mod otlp;
mod subscriptions;

pub use clients::{Clients, Push, Pushed, Refusal};
pub use otlp::{Malformed, Readings, Series};
pub use subscriptions::{Assignment, Client};
