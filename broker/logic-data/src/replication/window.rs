//! How many bytes of records a follower requests at once: enough that the round trip to the leader is a small part of a
//! response's time, and no more, since a large response delays everything behind it.

use std::time::Duration;

/// A response may take this many round trips.
const ROUND_TRIPS: u32 = 3;
/// The longest that a response should take: far below the timeouts of requests.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window(usize);

impl Default for Window {
    fn default() -> Window {
        Window(Window::BYTES_MIN)
    }
}

impl Window {
    /// The smallest window.
    pub const BYTES_MIN: usize = 1 << 20;
    pub const BYTES_MAX: usize = 16 << 20;

    /// The window that a leader grants to a follower. `None` stands for the smallest one.
    pub fn granted(requested: Option<usize>) -> usize {
        requested.unwrap_or_default().clamp(Window::BYTES_MIN, Window::BYTES_MAX)
    }

    /// The size to put into a request; `None` for the smallest window, which most followers have.
    pub fn asked(self) -> Option<usize> {
        (self.0 > Window::BYTES_MIN).then_some(self.0)
    }

    pub fn bytes(self) -> usize {
        self.0
    }

    /// Adjusts the window after a response with `bytes` of records, which arrived `took` after its request.
    /// `round_trip` is called only if needed.
    pub fn answered(&mut self, bytes: usize, took: Duration, round_trip: impl FnOnce() -> Duration) {
        // A small response may have waited for records, and says nothing about the network.
        if bytes >= Window::BYTES_MIN / 2 {
            let wanted = (round_trip() * ROUND_TRIPS).min(ANSWER_TIME_MAX);
            let fitting = bytes as f64 * wanted.div_duration_f64(took.max(Duration::from_micros(1)));
            self.0 = Window::granted(Some((fitting as usize).clamp(self.0 / 2, self.0 * 2)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window in MiB after some answers, and the part of the bandwidth that it uses.
    fn settled(round_trip_ms: f64, mib_per_second: f64) -> (usize, f64) {
        let (mut window, round_trip) =
            (Window(Window::BYTES_MAX / 2), Duration::from_secs_f64(round_trip_ms / 1e3));
        let transfer =
            |window: Window| Duration::from_secs_f64(window.0 as f64 / mib_per_second / f64::from(1 << 20));
        for _ in 0..20 {
            window.answered(window.0, round_trip + transfer(window), || round_trip);
        }
        let used = transfer(window).div_duration_f64(round_trip + transfer(window));
        ((window.0 + (1 << 19)) >> 20, (used * 10.0).round() / 10.0)
    }

    #[test]
    fn the_window_follows_round_trip_and_bandwidth() {
        assert_eq!(settled(0.1, 1000.0), (1, 0.9));
        assert_eq!(settled(2.0, 1000.0), (4, 0.7));
        assert_eq!(settled(100.0, 1000.0), (16, 0.1));
        assert_eq!(settled(2000.0, 1.0).0, 1, "a congested link gets no more");
    }
}
