//! Kafka answers with no records if it cannot read all that was asked for from its tier in time. So a fetcher then asks
//! for less, and waits longer.

use std::time::Duration;

const WAIT: Duration = Duration::from_millis(500);
/// The longest `max.wait.ms`: less than the time limit of a request.
const WAIT_MAX: Duration = Duration::from_secs(8);
/// Each step halves the bytes, and doubles the wait.
const STEPS_MAX: u32 = 7;
/// After this many responses with records, a step is taken back.
const SUCCESSES_PER_STEP: u32 = 32;

#[derive(Default)]
pub(super) struct FetchLimits {
    steps: u32,
    successes: u32,
    /// Whether a partition is behind. If none is, a long wait would only delay the partitions that are added.
    has_backlog: bool,
}

impl FetchLimits {
    pub fn partition_bytes(&self, response_bytes: i32) -> i32 {
        (response_bytes >> self.steps).max(1)
    }

    pub fn wait(&self) -> Duration {
        if self.has_backlog { (WAIT * (1 << self.steps)).min(WAIT_MAX) } else { WAIT }
    }

    /// Adapts the limits. `is_served` says whether the first partition that is behind got records; `None` if none is behind.
    pub fn observe(&mut self, is_served: Option<bool>) {
        self.has_backlog = is_served.is_some();
        (self.steps, self.successes) = match is_served {
            Some(false) => ((self.steps + 1).min(STEPS_MAX), 0),
            _ if self.successes >= SUCCESSES_PER_STEP => (self.steps.saturating_sub(1), 0),
            _ => (self.steps, self.successes + 1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_with_a_slow_tier_serves_most_requests() {
        let mut limits = FetchLimits::default();
        let mut serve = |can: &dyn Fn(i32, Duration) -> bool| {
            let attempt = |_: &i32| {
                let is_served = can(limits.partition_bytes(8 << 20), limits.wait());
                limits.observe(Some(is_served));
                is_served
            };
            ((0..500).filter(attempt).count(), limits.partition_bytes(8 << 20))
        };
        assert!(serve(&|bytes, _| bytes <= 256 << 10).0 > 450);
        assert!(serve(&|_, wait| wait >= Duration::from_secs(3)).0 > 450);
        assert_eq!(serve(&|_, _| true), (500, 8 << 20));
    }
}
