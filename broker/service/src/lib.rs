//! The inside of Chronik's programs, not a stable interface: what the broker and the operator share.

pub mod http;
pub mod http_client;
pub mod listener;
pub mod metrics;
pub mod panic;
pub mod units;
