//! What a secured cluster has in addition: certificates, TLS between brokers, and a listener for the operator.

pub(super) mod files;
pub(super) mod keys;
pub mod settings;
#[cfg(test)]
mod tests;
