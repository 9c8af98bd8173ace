//! Tests of a shard through its public interface. Error codes are Kafka's.

mod clock;
mod describe;
mod end;
mod fixture;
mod init;
mod inquiry;
mod loading;
mod model;
mod partitions;
mod record;
