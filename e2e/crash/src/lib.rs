//! Crash tests: a broker process, load on it, its sudden death, and the check that everything it acknowledged is
//! still there.

pub mod batch;
mod bypass;
pub mod compacted;
pub mod consumers;
pub mod coordinators;
pub mod coverage;
mod early_acks;
pub mod faults;
mod full_disk;
mod full_lists;
pub mod journal;
pub mod kafka;
pub mod load;
pub mod log_starts;
pub mod members;
pub mod process;
mod random_requests;
pub mod readback;
pub mod records;
pub mod rounds;
pub mod topics;
pub mod transactors;
mod unreadable;
pub mod workers;
