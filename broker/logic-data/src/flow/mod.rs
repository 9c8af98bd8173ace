//! Flow control: how much may be written, when, and by whom first. ARCHITECTURE.md has a diagram of the loops.

pub mod adaptive;
pub mod brake;
pub mod bypass;
pub mod device_limit;
pub mod direct;
pub mod estimates;
pub mod fair_queue;
pub mod pacing;
pub mod policy;
pub mod profile;
pub mod quiet;
pub mod simulated_overload;
pub mod sizes;
pub mod threshold;
pub mod tuning;

/// A group up to this size takes about the time of a flush. A larger one is limited by the bandwidth, and worth an operation of its own.
pub const SMALL_GROUP_BYTES: u64 = 128 << 10;
/// A longer flush is slow: several groups in flight can hide it, and a producer can send again within half of it.
pub const SLOW_FLUSH_US: u64 = 500;
/// Work is not divided into smaller groups or pieces, since their fixed costs would exceed those of their bytes.
pub const WRITE_BYTES_MIN: u64 = 256 << 10;
/// From this [rate](estimates::DiskEstimates::stored_rate) on, a broker's disk is fast, and the page cache takes a tenth of a processor.
pub const HIGH_BYTES_PER_SECOND: u64 = 200_000_000;
/// A group or a piece may take as long as this many usual flushes.
const FLUSHES_PER_WRITE: u32 = 4;
