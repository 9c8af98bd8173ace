//! The positions of a few batches after the last entry of a segment's index. Consumers are mostly near the end of a log, where the
//! index would make them read up to 64 KiB for a single record.

use super::index::Entry;

const MARKS_MAX: usize = 8;
/// A read skips at most about this many times the bytes from its first batch to the end.
const SKIP_FACTOR: u64 = 4;

/// Ascending, and the denser the nearer they are to the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecentMarks {
    marks: [Entry; MARKS_MAX],
    len: usize,
}

impl RecentMarks {
    pub fn all(&self) -> &[Entry] {
        &self.marks[..self.len]
    }

    /// Adds the last batch. `first_at` is the position of the index's last entry.
    pub fn push(&mut self, mark: Entry, first_at: u64) {
        if self.all().last().is_some_and(|last| last.at >= mark.at) {
            return;
        }
        if self.len == MARKS_MAX {
            let position_before =
                |index: usize| index.checked_sub(1).map_or(first_at, |before| self.marks[before].at);
            let can_go = |index: &usize| {
                let after = self.marks[index + 1].at;
                after - position_before(*index) <= SKIP_FACTOR * (mark.at - after)
            };
            let removed = (0..MARKS_MAX - 1).find(can_go).unwrap_or(0);
            self.marks.copy_within(removed + 1.., removed);
            self.len -= 1;
        }
        self.marks[self.len] = mark;
        self.len += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::super::index::INDEX_EVERY;
    use super::*;

    #[test]
    fn a_read_near_the_end_skips_a_small_multiple_of_what_it_returns() {
        for batch_bytes in [70, 300, 1_100, 9_000] {
            let mut recent = RecentMarks::default();
            for last in 1..INDEX_EVERY / batch_bytes {
                recent.push(Entry { at: last * batch_bytes, ..Entry::default() }, 0);
                for at in (1..=last).map(|batch| batch * batch_bytes) {
                    let from = recent.all().iter().rfind(|mark| mark.at <= at).map_or(0, |mark| mark.at);
                    let returned = (last + 1) * batch_bytes - at;
                    assert!(at - from <= 8 * returned, "{returned} bytes at {at} are read from {from}");
                }
            }
        }
    }
}
