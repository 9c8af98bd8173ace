//! Tests of the real program. They are one binary, so that it is linked once and they run at the same time.

mod acls;
mod admin_port;
mod audit;
#[cfg(feature = "test-switches")]
mod clocks;
mod cluster;
mod common;
mod defaults;
mod descriptors;
mod dev_cluster;
mod groups;
mod link;
mod live_settings;
mod log_life;
mod logs;
mod maintenance;
mod manual;
mod monitoring;
#[cfg(feature = "test-switches")]
mod panics;
mod placement;
#[cfg(feature = "test-switches")]
mod quorum;
mod quotas;
mod reassignments;
mod released;
mod replication;
mod sasl;
mod scrub;
mod share;
mod stalled_disk;
mod tier;
mod tls;
mod tools;
mod transactions;
mod tutorial;
mod verify;
