//! The write-ahead log: entry format, group commit, the pool of files, recovery.

pub mod commit;
pub mod format;
pub mod headers;
pub mod pool;
mod queue;
pub mod recovery;
#[cfg(test)]
mod tests;
pub mod torn_tail;
mod window;
