//! Priorities, rate limits and stop signals for threads.

pub mod blocking;
pub mod priority;
pub(crate) mod throttle;
