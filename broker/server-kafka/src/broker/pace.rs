//! How fast a client sends its requests and reads its responses. A slow one holds memory for long, so slow clients together get only a
//! part of each budget, and no client gets much before it has shown that it is fast.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// A client is slow if one request or response is under way for longer than this.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// Smaller ones say nothing, and take little memory.
pub const TELLING_BYTES: usize = 64 << 10;
/// The socket takes a smaller response at once, however slow the client is.
const BEYOND_SOCKET_BYTES: usize = 512 << 10;
/// A response should take at most this long, and be at most this many times as large as the last one.
const RESPONSE_TIME: Duration = Duration::from_secs(1);
const GROWTH_FACTOR: usize = 4;
/// After a shorter wait, the rate of a request that is arriving is that of TCP's slow start.
const JUDGE_AFTER: Duration = Duration::from_millis(100);

/// How fast a connection takes its responses.
#[derive(Debug, Default)]
pub struct ReadPace {
    /// The size of a response that it has shown to take in time; 0 at first.
    bytes: AtomicUsize,
    is_slow: AtomicBool,
}

impl ReadPace {
    pub fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// The most bytes for its next response. `first_bytes` is what a connection gets without proof.
    pub fn bytes_max(&self, first_bytes: usize) -> usize {
        self.bytes.load(Ordering::Relaxed).max(if self.is_slow() { 0 } else { first_bytes })
    }

    /// The socket has taken a response in this time.
    #[inline]
    pub fn sent(&self, bytes: usize, took: Duration) {
        if bytes < TELLING_BYTES {
            return;
        }
        let in_time = bytes as f64 * RESPONSE_TIME.div_duration_f64(took.max(Duration::from_micros(1)));
        // A full response must say something, or the limit could never rise again.
        let next = (in_time as usize).clamp(2 * TELLING_BYTES, bytes * GROWTH_FACTOR);

        if took > SLOW_AFTER {
            self.bytes.store(next, Ordering::Relaxed);
            self.is_slow.store(true, Ordering::Relaxed);
        } else {
            self.bytes.fetch_max(next, Ordering::Relaxed);
            self.is_slow.fetch_and(bytes < BEYOND_SOCKET_BYTES, Ordering::Relaxed);
        }
    }
}

/// How fast a connection has sent its last large requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SendPace {
    #[default]
    Unknown,
    Slow,
    Fast,
}

impl SendPace {
    /// Whether a request of `size` bytes is slow, if the broker has `waited` for the part that has `arrived`.
    pub fn is_slow(self, size: usize, arrived: usize, waited: Duration) -> bool {
        let is_late =
            waited > JUDGE_AFTER && waited.mul_f64(size as f64 / arrived.max(1) as f64) > SLOW_AFTER;
        size > TELLING_BYTES && (self == SendPace::Slow || is_late)
    }

    /// The pace after a request for which the broker has `waited`. One quick request does not prove much: the kernel may have
    /// collected it while the broker did not read.
    pub fn after(self, size: usize, waited: Duration) -> SendPace {
        match self {
            _ if size <= TELLING_BYTES => self,
            _ if waited > SLOW_AFTER => SendPace::Slow,
            SendPace::Slow => SendPace::Unknown,
            SendPace::Unknown | SendPace::Fast => SendPace::Fast,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn responses_grow_for_a_fast_reader_and_take_a_second_for_a_slow_one() {
        let pace = ReadPace::default();
        let after = |bytes: usize, took: Duration| {
            pace.sent(bytes, took);
            (pace.bytes_max(MIB) >> 10, pace.is_slow())
        };
        assert_eq!(after(100, 10_000 * MS), (1024, false));
        assert_eq!(after(MIB, MS), (4096, false));
        assert_eq!(after(MIB / 8, MS), (4096, false), "it had no more to read");
        assert_eq!(after(MIB, 4000 * MS), (256, true));
        assert_eq!(after(MIB, 60_000 * MS), (128, true), "after any pause, it can recover");
        assert_eq!(after(MIB / 8, Duration::ZERO), (512, true));
        assert_eq!(after(MIB / 2, MS), (2048, false));
    }

    #[test]
    fn a_sender_is_judged_by_the_start_of_its_request_and_by_its_last_ones() {
        let is_slow = |waited_ms: u32| SendPace::Unknown.is_slow(MIB, MIB / 16, waited_ms * MS);
        assert_eq!([50, 200].map(is_slow), [false, true]);

        let slow = SendPace::Fast.after(MIB, 600 * MS);
        assert!(slow.is_slow(MIB, 4096, Duration::ZERO) && !slow.is_slow(16 << 10, 4096, 600 * MS));
        assert_eq!(
            [slow.after(MIB, MS), slow.after(MIB, MS).after(MIB, MS)],
            [SendPace::Unknown, SendPace::Fast]
        );
    }
}
