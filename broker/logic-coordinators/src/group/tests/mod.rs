//! Tests of a shard through its public interface. Error codes are Kafka's.

mod consumer;
mod describe;
mod events;
mod expiry;
mod fixture;
mod join;
mod lag;
mod limits;
mod liveness;
mod loading;
mod model;
mod offsets;
mod share;
mod static_members;
mod streams;
mod sync;
mod transactions;
