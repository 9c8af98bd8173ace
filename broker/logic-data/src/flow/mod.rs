//! Flow control: how much may be written, when, and by whom first. ARCHITECTURE.md has a diagram of the loops.

pub mod adaptive;
pub mod brake;
pub mod bypass;
pub mod device_limit;
pub mod fair_queue;
pub mod pacing;
pub mod policy;
pub mod profile;
pub mod quiet;
pub mod sizes;
pub mod tuning;
