//! Tests of the real program. They are one binary, so that it is linked once and they run at the same time.

mod acls;
#[cfg(feature = "test-switches")]
mod clocks;
mod cluster;
mod common;
mod dev_cluster;
mod groups;
mod live_settings;
mod log_life;
mod logs;
mod maintenance;
mod placement;
#[cfg(feature = "test-switches")]
mod quorum;
mod quotas;
mod reassignments;
mod released;
mod replication;
mod sasl;
mod scrub;
mod tls;
mod tools;
mod transactions;
