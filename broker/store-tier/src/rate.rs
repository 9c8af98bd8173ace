//! Limits the bytes per second that all tasks transfer in one direction.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// How soon a waiting task notices a change of the limit.
const STEP: Duration = Duration::from_millis(500);

/// A limit in bytes per second. There is none until [`RateLimit::set`].
#[derive(Debug)]
pub struct RateLimit {
    bytes_per_second: AtomicU64,
    /// The start and the size of the last transfer, which determine when the next one may begin.
    last: Mutex<(Instant, u64)>,
}

impl Default for RateLimit {
    fn default() -> RateLimit {
        RateLimit { bytes_per_second: AtomicU64::new(u64::MAX), last: Mutex::new((Instant::now(), 0)) }
    }
}

impl RateLimit {
    pub fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Waits until a transfer of this size may begin.
    pub async fn admit(&self, bytes: u64) {
        let mut last = self.last.lock().await;
        loop {
            let seconds = last.1 as f64 / self.bytes_per_second.load(Ordering::Relaxed) as f64;
            let rest = Duration::from_secs_f64(seconds).saturating_sub(last.0.elapsed());
            // Timers are not more exact.
            if rest < Duration::from_micros(100) {
                break;
            }
            sleep(rest.min(STEP)).await;
        }
        *last = (Instant::now(), bytes);
    }
}
