//! Listeners and connections: splits bytes into requests, and writes responses.

pub mod authentication;
pub mod connection;
pub mod listener;
pub mod tls;
