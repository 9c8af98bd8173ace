//! Listeners and connections: splits bytes into requests, and writes responses.

mod activity;
pub(crate) mod authentication;
mod budget;
pub(crate) mod connection;
mod creation_rate;
pub mod descriptors;
pub mod listener;
mod ordering;
mod responses;
mod slow_readers;
pub mod socket;
pub mod tls;
