//! Priorities, rate limits and stop signals for threads.

pub mod priority;
pub(crate) mod throttle;
