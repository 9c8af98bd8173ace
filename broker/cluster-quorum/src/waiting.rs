//! Decides when a starting broker logs what it is waiting for: only if the wait takes a while, and then at intervals.

use std::time::{Duration, Instant};

/// A shorter wait is not logged.
const FIRST: Duration = Duration::from_secs(1);
/// The reason is logged again when it has changed, but not more often than this.
const CHANGED: Duration = Duration::from_secs(10);
/// The same reason is logged as often as this.
const AGAIN: Duration = Duration::from_secs(60);

pub struct WaitLog {
    since: Instant,
    logged: Option<(Instant, String)>,
}

impl WaitLog {
    pub fn new() -> WaitLog {
        WaitLog { since: Instant::now(), logged: None }
    }

    /// Whether to log this reason now.
    pub fn is_due(&mut self, why: &str) -> bool {
        self.is_due_at(Instant::now(), why)
    }

    fn is_due_at(&mut self, now: Instant, why: &str) -> bool {
        let is_due = match &self.logged {
            None => now - self.since >= FIRST,
            Some((at, last)) => now - *at >= if last == why { AGAIN } else { CHANGED },
        };
        if is_due {
            self.logged = Some((now, why.to_string()));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_is_logged_now_and_then() {
        let mut waiting = WaitLog::new();
        let start = waiting.since;
        let mut logged = Vec::new();
        for second in 0..200 {
            let why = if second < 5 { "a" } else { "b" };
            if waiting.is_due_at(start + Duration::from_secs(second), why) {
                logged.push((second, why));
            }
        }
        assert_eq!(logged, [(1, "a"), (11, "b"), (71, "b"), (131, "b"), (191, "b")]);
    }
}
