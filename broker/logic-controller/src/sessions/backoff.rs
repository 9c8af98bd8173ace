//! A pause that doubles while a fault keeps coming back, so that work does not move back and forth.

const FIRST_MS: i64 = 10_000;
const MAX_MS: i64 = 300_000;

/// The state of one doubling pause. All times are those of one monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    /// The end and the length of the last pause.
    last: Option<(i64, i64)>,
}

impl Backoff {
    /// Begins a pause. Its length is reset if the last pause ended long ago.
    pub fn begin(&mut self, now_ms: i64) {
        let recent = self.last.filter(|(end_ms, _)| now_ms.saturating_sub(*end_ms) < MAX_MS);
        let pause_ms = recent.map_or(FIRST_MS, |(_, pause_ms)| (2 * pause_ms).min(MAX_MS));
        self.last = Some((now_ms.saturating_add(pause_ms), pause_ms));
    }

    pub fn is_over(&self, now_ms: i64) -> bool {
        self.last.is_none_or(|(end_ms, _)| now_ms >= end_ms)
    }
}
