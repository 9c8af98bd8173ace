//! End-to-end tests, not a stable interface: a real Kubernetes cluster (`kubernetes`), functions to use it like a user
//! (`stage`), and the test scenarios. Chronik itself is only accessed over the network.

pub mod kubernetes;
pub mod scenarios;
pub mod stage;
