//! Test support, not a stable interface: all tests and benchmarks start and watch their brokers with this crate.

pub mod cgroup;
pub mod conda;
pub mod credentials;
pub mod dev_cluster;
pub mod directory;
pub mod http;
pub mod kafka;
pub mod level;
pub mod manual;
pub mod metrics;
pub mod place;
pub mod ports;
pub mod process;
pub mod proxy;
mod running;
pub mod s3;
pub mod secured;
pub mod server;
pub mod system;
pub mod workspace;
