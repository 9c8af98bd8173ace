//! The write-ahead log: entry format, group commit, the pool of files, recovery.

pub mod adaptive;
pub mod brake;
pub mod bypass;
pub mod commit;
pub mod device_limit;
pub mod fair_queue;
pub mod format;
pub mod headers;
pub mod pacing;
pub mod policy;
pub mod pool;
pub mod profile;
mod queue;
pub mod quiet;
pub mod recovery;
pub mod sizes;
#[cfg(test)]
mod tests;
pub mod tuning;
mod window;
