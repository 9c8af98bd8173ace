//! Reads the system clock and the steady clock.
//!
//! This is the inside of the program `chronik`, not a stable interface.

// `println!` and `eprintln!` panic when the output is closed.
#![deny(clippy::print_stdout, clippy::print_stderr)]
// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

use std::sync::LazyLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The time, in milliseconds since 1970.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
    #[cfg(debug_assertions)]
    let since = since.saturating_add(test_offset_ms()).max(0);
    since
}

/// By how much a test has set the clock. The file is read each time, so that the clock can step while the broker runs.
/// With `panic NAME` in it, the thread of that name panics.
#[cfg(debug_assertions)]
fn test_offset_ms() -> i64 {
    static FILE: LazyLock<Option<std::path::PathBuf>> =
        LazyLock::new(|| std::env::var_os("CHRONIK_TEST_CLOCK").map(std::path::PathBuf::from));
    let text = FILE.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
    if let Some(name) = text.as_deref().and_then(|text| text.strip_prefix("panic ")) {
        assert!(std::thread::current().name() != Some(name), "a test asked for it");
    }
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Milliseconds since the first call. It never steps, and stands still while the machine is suspended.
pub fn steady_ms() -> i64 {
    i64::try_from(STARTED.elapsed().as_millis()).unwrap_or(i64::MAX)
}
