//! What clients have used, and how long they must pause for it.
//!
//! Each bucket holds the time that its usage takes at the rate of the quota, and drains as time passes. What exceeds
//! the allowed burst is the pause.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Kind;

/// The longest pause for bytes. Usage beyond it is forgiven.
pub const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The most buckets. Beyond this limit, new clients of a default quota share one.
pub(super) const BUCKETS_MAX: usize = 50_000;
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Kafka's `quota.window.num` and `quota.window.size.seconds`, or those of the controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Windows {
    pub count: u32,
    pub seconds: u32,
}

/// A quota as it applies to one client.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limit {
    pub kind: Kind,
    pub per_second: f64,
    /// The key of the client's bucket: a hash, so that long names take no memory.
    pub(super) bucket: u64,
    /// The key of the bucket that all clients of the entity share beyond `BUCKETS_MAX`.
    pub(super) common_bucket: u64,
}

impl Limit {
    /// The limit for all new connections of a broker together.
    pub fn of_all_connections(per_second: f64) -> Limit {
        Limit { kind: Kind::ConnectionCreationRate, per_second, bucket: 0, common_bucket: 0 }
    }
}

#[derive(Debug)]
struct Bucket {
    /// When the bucket will have drained, in seconds.
    empty_at: f64,
    per_second: f64,
}

/// The buckets of one broker. `now` is the time since any fixed moment.
#[derive(Debug)]
pub struct Ledger {
    windows: Windows,
    controller_windows: Windows,
    buckets: BTreeMap<u64, Bucket>,
    swept: Duration,
}

impl Ledger {
    pub fn new(windows: Windows, controller_windows: Windows) -> Ledger {
        Ledger { windows, controller_windows, buckets: BTreeMap::new(), swept: Duration::ZERO }
    }

    /// Records usage, and returns how long the client must pause.
    pub fn charge(&mut self, limit: Limit, amount: f64, now: Duration) -> Duration {
        let (burst, pause_max) = self.burst_and_pause_max(limit.kind);
        let bucket = self.bucket(limit, now);
        let now = now.as_secs_f64();
        let mut level = (bucket.empty_at - now).max(0.0);
        // A higher quota drains the bucket faster. A lower one does not punish what was allowed before.
        if limit.per_second > bucket.per_second {
            level *= bucket.per_second / limit.per_second;
        }
        level = (level + amount / limit.per_second).min(burst + pause_max);
        *bucket = Bucket { empty_at: now + level, per_second: limit.per_second };
        Duration::from_millis(((level - burst) * 1000.0).round() as u64)
    }

    /// Records usage of any size, unless the client is over its quota already.
    ///
    /// # Errors
    /// The remaining pause, if the client is over its quota.
    pub fn admit(&mut self, limit: Limit, amount: f64, now: Duration) -> Result<(), Duration> {
        let pause = self.charge(limit, 0.0, now);
        if !pause.is_zero() {
            return Err(pause);
        }
        self.charge(limit, amount, now);
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn bucket_count(&self) -> usize {
        self.buckets.len()
    }

    fn bucket(&mut self, limit: Limit, now: Duration) -> &mut Bucket {
        if now >= self.swept + SWEEP_EVERY {
            self.swept = now;
            self.buckets.retain(|_, bucket| bucket.empty_at > now.as_secs_f64());
        }
        let fits = self.buckets.len() < BUCKETS_MAX || self.buckets.contains_key(&limit.bucket);
        let key = if fits { limit.bucket } else { limit.common_bucket };
        self.buckets.entry(key).or_insert(Bucket { empty_at: 0.0, per_second: limit.per_second })
    }

    /// The allowed burst and the longest pause, in seconds. The bursts are those that Kafka allows a client that was idle.
    fn burst_and_pause_max(&self, kind: Kind) -> (f64, f64) {
        let window = f64::from(self.windows.seconds);
        let burst = f64::from(self.windows.count.max(2) - 1) * window;
        match kind {
            Kind::ProducerByteRate | Kind::ConsumerByteRate => (burst, PAUSE_MAX.as_secs_f64()),
            Kind::RequestPercentage | Kind::ConnectionCreationRate => (burst, window),
            Kind::ControllerMutationRate => {
                let Windows { count, seconds } = self.controller_windows;
                (f64::from(count) * f64::from(seconds), f64::from(i32::MAX / 1000))
            }
        }
    }
}
