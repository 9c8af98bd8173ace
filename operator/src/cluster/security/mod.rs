//! What a secured cluster has in addition: certificates, TLS between brokers, and a listener for the operator.

mod files;
mod keys;
mod peers;
mod secrets;
pub mod settings;
#[cfg(test)]
mod tests;

pub use peers::{PeerTls, uses_operator_listener};
pub use secrets::{Outcome, maintain};
