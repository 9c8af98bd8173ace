//! End-to-end tests, not a stable interface: a real Kubernetes cluster (`kubernetes`), functions to use it like a user (`stage`), the test scenarios,
//! brokers without Kubernetes under faults (`failover`), under maintenance (`lifecycle`) and with little memory (`memory`), and a Kafka
//! client that checks every record (`client`). Chronik itself is only accessed over the network.

pub mod client;
pub mod failover;
pub mod http;
pub mod kubernetes;
pub mod lifecycle;
pub mod memory;
pub mod scenarios;
pub mod stage;
