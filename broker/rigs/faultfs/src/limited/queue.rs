//! When the requests to a limited disk end. Reads and writes pass one queue in order, and a flush is free, as on a disk without a
//! volatile cache.

use std::time::{Duration, Instant};

/// A larger request counts as several operations.
const OPERATION_BYTES: u64 = 256 << 10;
/// An idle disk saves up for the time of this many operations.
const SAVED_OPERATIONS: f64 = 10.0;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub bytes_per_second: f64,
    pub operations_per_second: f64,
    /// The time of an operation that does not have to wait.
    pub latency: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub written_bytes: u64,
    pub read_bytes: u64,
    pub operations: u64,
}

#[derive(Clone, Copy)]
pub enum Request {
    Read { bytes: u64 },
    Write { bytes: u64 },
}

#[derive(Clone, Default)]
pub struct Queue {
    pub limits: Option<Limits>,
    pub usage: Usage,
    /// When the bytes, and when the operations of all requests so far are paid for.
    paid_at: Option<(Instant, Instant)>,
}

impl Queue {
    /// Returns when a request ends that arrives `now`.
    pub fn add(&mut self, request: Request, now: Instant) -> Instant {
        let (bytes, total) = match request {
            Request::Read { bytes } => (bytes, &mut self.usage.read_bytes),
            Request::Write { bytes } => (bytes, &mut self.usage.written_bytes),
        };
        let operations = bytes.div_ceil(OPERATION_BYTES);
        *total += bytes;
        self.usage.operations += operations;

        let Some(limits) = self.limits else { return now };
        let saved = now - Duration::from_secs_f64(SAVED_OPERATIONS / limits.operations_per_second);
        let (bytes_at, operations_at) = self.paid_at.unwrap_or((saved, saved));
        let bytes_at = bytes_at.max(saved) + Duration::from_secs_f64(bytes as f64 / limits.bytes_per_second);
        let operations_at = operations_at.max(saved)
            + Duration::from_secs_f64(operations as f64 / limits.operations_per_second);
        self.paid_at = Some((bytes_at, operations_at));
        now.max(bytes_at).max(operations_at) + limits.latency
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_waits_for_the_bandwidth_or_the_operations_whichever_are_short() {
        let limits =
            Limits { bytes_per_second: 1e6, operations_per_second: 100.0, latency: Duration::from_millis(4) };
        let last_ms = |requests: usize, bytes: u64| {
            let (mut queue, now) = (Queue { limits: Some(limits), ..Queue::default() }, Instant::now());
            let ends = (0..requests).map(|_| queue.add(Request::Write { bytes }, now));
            ((ends.max().unwrap() - now).as_secs_f64() * 1e3).round()
        };
        assert_eq!(last_ms(1, 4096), 4.0);
        assert_eq!(last_ms(110, 4096), 1004.0);
        assert_eq!(last_ms(11, 100_000), 1004.0);
    }
}
