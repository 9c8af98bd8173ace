//! Internals of the program `chronik`, not a stable interface: Kafka's identifiers, requests and record batches.

pub mod compression;
pub mod ids;
pub mod record_batch;
pub mod wire;
