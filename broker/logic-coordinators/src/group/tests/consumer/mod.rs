//! Tests of groups of the consumer protocol through the shard's public interface.

mod classic_client;
mod describe;
mod errors;
pub(super) mod fixture;
mod heartbeat;
mod liveness;
mod migration;
mod model;
mod offsets;
mod reconcile;
mod static_members;
mod topics;
mod uncommitted;
