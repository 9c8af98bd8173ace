//! Marks the threads that must not wait for a disk, because each of them serves many connections.

use std::cell::Cell;

thread_local! {
    static IS_FORBIDDEN: Cell<bool> = const { Cell::new(false) };
}

/// From now on, this thread must not take a lock that others hold across disk I/O.
pub fn forbid() {
    IS_FORBIDDEN.set(true);
}

/// Panics on such a thread, in the builds that tests and the simulator use. In a release, a delay is better than a crash.
#[track_caller]
#[inline]
pub fn debug_assert_allowed() {
    debug_assert!(!IS_FORBIDDEN.get(), "a thread that serves connections must not wait for the disk");
}
