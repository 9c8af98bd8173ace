//! Storage: partitions, their segments, the write-ahead log, and the tasks that maintain them.

pub mod admission;
mod cleaner;
mod copying;
pub mod disk;
pub mod durable;
pub mod filesystem;
mod free_space;
pub mod identity;
pub mod logs;
#[cfg(test)]
mod model_test;
pub mod news;
pub mod partition;
pub mod priority;
pub mod profiles;
pub mod read;
pub mod repair;
pub mod replica;
mod scrub;
mod segment_writer;
pub mod segments;
pub mod starts;
mod tail_cache;
#[cfg(test)]
pub(crate) mod testing;
mod throttle;
pub mod waiting;
pub mod wal;

pub use crate::clock::now_ms;
