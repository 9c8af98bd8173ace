//! The inside of the program `chronik`, not a stable interface: partitions, their segments, the write-ahead log, and the
//! tasks that maintain them. It knows no network.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admission;
mod blob;
pub mod changed;
pub mod checkpoints;
mod cleaner;
pub mod clock;
mod copying;
pub mod disk;
pub mod durable;
pub mod fetchers;
pub mod filesystem;
mod free_space;
pub mod handle;
pub mod identity;
pub mod logs;
pub mod metrics;
pub mod partition;
pub mod priority;
pub mod profiles;
pub mod read;
mod readers;
pub mod repair;
pub mod replica;
mod salvage;
mod scrub;
mod segment_writer;
pub mod segments;
pub mod starts;
mod tail_cache;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod throttle;
pub mod tier;
pub mod trash;
pub mod waiting;
pub mod wal;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use blob::Blob;

/// Locks a mutex, even if a thread has panicked with it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
