//! Lets the WAL thread sleep outside of its runtime while no write is in flight. That takes one system call instead of
//! three or four.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

/// By default, Linux may end a sleep 50 us late, which is as long as the shortest wait of a group.
const TIMER_SLACK_NS: u64 = 1_000;

/// Belongs to the thread that has created it.
pub struct Parker(Waker);

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Parker {
    pub fn new() -> Parker {
        // If this is not permitted, groups wait a little longer.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(TIMER_SLACK_NS));
        Parker(Arc::new(Unpark(thread::current())).into())
    }

    /// Sleeps until `poll` is ready or the time is up, and may return earlier. `poll` must not depend on this thread's runtime.
    pub fn sleep<T>(&self, limit: Option<Duration>, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) {
        let mut context = Context::from_waker(&self.0);
        if poll(&mut context).is_ready() {
            return;
        }
        match limit {
            Some(limit) => thread::park_timeout(limit),
            None => thread::park(),
        }
        // Takes the notification, which would otherwise end the next sleep.
        let _ = poll(&mut context);
    }
}
