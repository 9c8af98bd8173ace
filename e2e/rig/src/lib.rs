//! Test support, not a stable interface: all tests and benchmarks start and watch their brokers with this crate.

pub mod dev_cluster;
pub mod http;
pub mod kafka;
pub mod metrics;
pub mod ports;
pub mod process;
mod running;
pub mod server;
pub mod workspace;
