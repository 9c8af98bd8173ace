//! Lets the simulator's brokers act as if their disks were fast and saturated. Its runs with faults write far too little for that.
//!
//! Without debug assertions, the compiler removes it.

use std::sync::OnceLock;

/// Overload comes and goes, so that faults also meet the changes.
const PERIOD_US: u64 = 3_100_000;
const OVERLOADED_US: u64 = 2_000_000;

static RUN_BYTES: OnceLock<u64> = OnceLock::new();

/// For the rest of the process, the [threshold](super::threshold) keeps falling to `run_bytes`, at a high rate.
pub fn begin(run_bytes: u64) {
    let _ = RUN_BYTES.set(run_bytes);
}

/// The lowered threshold and the end of the overload, while there is one.
#[inline]
pub fn at(now_us: u64) -> Option<(u64, u64)> {
    let run_bytes = RUN_BYTES.get().filter(|_| cfg!(debug_assertions))?;
    let until_us = now_us - now_us % PERIOD_US + OVERLOADED_US;
    (now_us < until_us).then_some((*run_bytes, until_us))
}
