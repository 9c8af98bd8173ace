//! The program's allocator, and how much freed memory it may keep.
//!
//! mimalloc returns freed memory to the kernel only after a delay, which saves page faults. But meanwhile it reuses large buffers as
//! the pages of its threads, which stay resident however little of them is used. With many threads, that can double a broker's memory.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_long};
use std::io;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Above this share of the memory limit, freed memory is returned at once.
const SHORT_ABOVE_PERCENT: u64 = 40;
/// Below this share, it is kept again.
const AMPLE_BELOW_PERCENT: u64 = 30;

/// `mi_option_purge_delay`, in milliseconds. The numbers of options are part of mimalloc's binary interface.
const PURGE_DELAY: c_int = 15;
/// With mimalloc's default of one second, a quarter of the pages that a backlog is read into have to be faulted in again.
const USUAL_PURGE_DELAY_MS: c_long = 10_000;

// SAFETY: these are the signatures in `mimalloc.h`. The functions take no pointers. Other threads may still see the old value of an
// option, which only changes when they return memory.
unsafe extern "C" {
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
    safe fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
}

/// Lets the allocator keep freed memory for reuse, unless `MIMALLOC_PURGE_DELAY` sets another delay.
pub fn keep_freed_memory() {
    mi_option_set_default(PURGE_DELAY, USUAL_PURGE_DELAY_MS);
}

/// Starts a thread that makes the allocator return freed memory at once while the process uses much of `limit_bytes`.
pub fn watch(limit_bytes: u64) -> io::Result<()> {
    let usual_delay_ms = mi_option_get(PURGE_DELAY);
    let watch = move || {
        let mut is_short = false;
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            let Some(percent) = anonymous_bytes().and_then(|used| (100 * used).checked_div(limit_bytes))
            else {
                continue;
            };

            if !is_short && percent >= SHORT_ABOVE_PERCENT {
                // In this order: without a delay, mimalloc assumes that nothing is left to return.
                mi_collect(true);
                mi_option_set(PURGE_DELAY, 0);
                is_short = true;
            } else if is_short && percent < AMPLE_BELOW_PERCENT {
                mi_option_set(PURGE_DELAY, usual_delay_ms);
                is_short = false;
            }
        }
    };
    std::thread::Builder::new().name("allocator".to_string()).spawn(watch).map(drop)
}

/// The resident memory of this process that the kernel cannot take back.
fn anonymous_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<u64>().ok()? << 10)
}
