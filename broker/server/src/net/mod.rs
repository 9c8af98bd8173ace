//! Listeners and connections: splits bytes into requests, and writes responses.

pub mod authentication;
pub mod connection;
mod creation_rate;
pub mod descriptors;
pub mod listener;
pub mod tls;
