//! How long the records of a partition have waited for their upload.

use std::collections::VecDeque;
use std::time::Duration;

use chronik_base_protocol::ids::Offset;
use tokio::time::Instant;

/// The maximum number of marks. Beyond it, neighbours are merged, which overestimates the age of the later one.
const MARKS_MAX: usize = 64;

/// The upload lag of a partition. A leader knows the age only of the records that have arrived since its election.
pub(super) struct Lag {
    /// The records below each offset have arrived after its time.
    marks: VecDeque<(Offset, Instant)>,
    seen: Instant,
    /// About the size of the records that wait.
    pub bytes: u64,
    /// [`chronik_store_disk::partition::tier::Uploadable::committed_bytes`] when it was last seen.
    committed_bytes: Option<u64>,
}

impl Lag {
    pub fn new(now: Instant) -> Lag {
        Lag { marks: VecDeque::new(), seen: now, bytes: 0, committed_bytes: None }
    }

    /// Notes that the records from `uploaded` to `end` wait for their upload.
    pub fn observe(&mut self, uploaded: Offset, end: Offset, committed_bytes: u64, now: Instant) {
        let before = self.committed_bytes.replace(committed_bytes).unwrap_or(committed_bytes);
        self.bytes = if end > uploaded { self.bytes + committed_bytes.saturating_sub(before) } else { 0 };

        self.marks.retain(|(offset, _)| *offset > uploaded && end > uploaded);
        if end > self.marks.back().map_or(uploaded, |(last, _)| *last) {
            self.marks.push_back((end, self.seen));
        }

        // The mark whose neighbours are closest in time goes, which adds the smallest error.
        if self.marks.len() > MARKS_MAX
            && let Some(at) = (1..MARKS_MAX).min_by_key(|at| self.marks[at + 1].1 - self.marks[at - 1].1)
            && let Some((offset, _)) = self.marks.remove(at)
        {
            self.marks[at - 1].0 = offset;
        }
        self.seen = now;
    }

    /// The age of the oldest record that waits for its upload.
    pub fn age(&self, now: Instant) -> Duration {
        self.marks.front().map_or(Duration::ZERO, |(_, since)| now - *since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_is_that_of_the_oldest_record_that_waits() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut lag = Lag::new(start);
        lag.observe(0, 0, 500, at(1));
        lag.observe(0, 10, 600, at(2));
        lag.observe(0, 20, 700, at(5));
        assert_eq!((lag.age(at(9)).as_secs(), lag.bytes), (8, 200));
        lag.observe(10, 20, 700, at(9));
        assert_eq!(lag.age(at(9)).as_secs(), 7);
        lag.observe(20, 20, 700, at(10));
        assert_eq!((lag.age(at(99)), lag.bytes), (Duration::ZERO, 0));

        (1..1000).for_each(|n| lag.observe(20, 20 + n, 700, at(10 + n as u64)));
        assert_eq!((lag.marks.len(), lag.age(at(1010)).as_secs()), (MARKS_MAX, 1000));
        lag.observe(520, 1019, 700, at(1010));
        assert!((500..=532).contains(&lag.age(at(1010)).as_secs()), "an upload of half of them halves it");
    }
}
