//! A Kafka client that checks every record: it sends records at a fixed rate, keeps a ledger of the result of each, and
//! reads everything back.
//!
//! It runs in pods, from an image of its own, and outside of Kubernetes. It uses the library `chronik-client`.

pub mod ledger;
pub mod load;
pub mod record;
pub mod report;
pub mod retry;
pub mod smoke;
pub mod verify;
