//! The timer of the coordinators. Its times are those of [`steady_ms`].

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use chronik_base_clock::steady_ms;
use tokio::sync::Notify;

/// Wakes the coordinator's timer task if a shard has something to do earlier than the task was going to wake up.
#[derive(Debug)]
pub struct Timer {
    /// When the timer task wakes up. It is set to the maximum while the task checks the shards, so that no change is missed.
    next_ms: AtomicI64,
    earlier: Notify,
}

impl Default for Timer {
    fn default() -> Timer {
        Timer { next_ms: AtomicI64::new(i64::MAX), earlier: Notify::new() }
    }
}

impl Timer {
    /// Called when a shard has something to do at `at_ms`, after the shard's own state was updated.
    pub fn schedule(&self, at_ms: i64) {
        if at_ms < self.next_ms.load(Ordering::SeqCst) {
            self.wake();
        }
    }

    pub fn wake(&self) {
        self.earlier.notify_one();
    }

    /// Must be called before the timer task checks all shards.
    pub fn begin_check(&self) {
        self.next_ms.store(i64::MAX, Ordering::SeqCst);
    }

    pub async fn wait_until(&self, next_ms: Option<i64>) {
        let Some(next_ms) = next_ms else { return self.earlier.notified().await };
        self.next_ms.store(next_ms, Ordering::SeqCst);
        let left_ms = u64::try_from(next_ms.saturating_sub(steady_ms())).unwrap_or(0);
        // An error means that the time is up.
        let _ = tokio::time::timeout(Duration::from_millis(left_ms), self.earlier.notified()).await;
    }
}
