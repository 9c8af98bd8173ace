//! Checks where logs begin: only retention and `DeleteRecords` may move the start of a log, and never back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use chronik_faultfs::seed::Seed;

use crate::journal::{Problem, Verdict};
use crate::kafka::Connection;
use crate::load::Signals;
use crate::readback::Log;
use crate::topics::{Cleanup, Part, RETENTION_BYTES};

/// What is known about the starts of all logs.
#[derive(Clone, Debug, Default)]
pub struct LogStarts {
    /// Offsets that `DeleteRecords` named, acknowledged or not.
    requested: BTreeMap<Part, BTreeSet<i64>>,
    /// The highest start that was acknowledged or read.
    known: BTreeMap<Part, i64>,
    /// How often retention by size and `DeleteRecords` have moved a start.
    pub by_size: u64,
    pub by_request: u64,
}

impl LogStarts {
    /// A `DeleteRecords` up to `offset` is about to be sent.
    pub fn add_request(&mut self, part: Part, offset: i64) {
        self.requested.entry(part).or_default().insert(offset);
    }

    /// The broker reported that the log begins at `offset`: it must never begin before that again.
    pub fn observe(&mut self, part: Part, offset: i64) {
        let known = self.known.entry(part).or_default();
        if offset <= *known {
            return;
        }
        *known = offset;
        match part.cleanup() {
            Cleanup::BySize => self.by_size += 1,
            Cleanup::ByRequest => self.by_request += 1,
            _ => {}
        }
    }

    /// Checks that a log begins where it may.
    pub fn check(&mut self, part: Part, log: &Log, verdict: &mut Verdict) {
        let known = self.known.get(&part).copied().unwrap_or(0);
        if log.start < known {
            let what = format!("{part}: it begins at {}, though it began at {known} before", log.start);
            verdict.add(Problem::Wrong(what));
        }
        let is_asked = self.requested.get(&part).is_some_and(|requested| requested.contains(&log.start));
        let kept: u64 = log.batches.iter().map(|batch| batch.bytes).sum();
        let is_allowed = log.start == 0
            || match part.cleanup() {
                Cleanup::BySize => kept >= RETENTION_BYTES,
                Cleanup::ByRequest => is_asked,
                Cleanup::Never | Cleanup::Compacted | Cleanup::CompactedNoTombstones => false,
            };
        if !is_allowed {
            let what = format!(
                "{part}: the records before {} were deleted, though only {kept} bytes are left",
                log.start
            );
            verdict.add(Problem::Lost(log.start.abs_diff(known), what));
        }
        self.observe(part, log.start);
    }
}

/// Deletes records at random, and checks where logs begin, until the round ends.
pub fn delete_at_random(
    address: &str,
    starts: &mut LogStarts,
    mut random: Seed,
    signals: &Signals,
) -> Result<()> {
    let mut broker = Connection::open(address)?;
    let sized: Vec<Part> = Part::cleaned_up_by(Cleanup::BySize).collect();
    let deleted: Vec<Part> = Part::cleaned_up_by(Cleanup::ByRequest).collect();
    while !signals.stop.load(Ordering::SeqCst) {
        let part = sized[random.below(sized.len() as u64) as usize];
        starts.observe(part, broker.offset(part.topic(), part.partition(), -2)?);
        let part = deleted[random.below(deleted.len() as u64) as usize];
        let from = broker.offset(part.topic(), part.partition(), -2)?;
        starts.observe(part, from);
        let end = broker.offset(part.topic(), part.partition(), -1)?;
        // Mostly a little, now and then everything.
        let share = if random.one_in(10) { 1 } else { random.between(2, 20) };
        delete_to(&mut broker, starts, part, from + (end - from) / share as i64)?;
        std::thread::sleep(Duration::from_millis(random.between(5, 80)));
    }
    Ok(())
}

/// Deletes the records before `offset`, and notes that in `starts`.
///
/// # Errors
/// When the broker refuses, or reports another start than the requested one.
pub fn delete_to(broker: &mut Connection, starts: &mut LogStarts, part: Part, offset: i64) -> Result<()> {
    starts.add_request(part, offset);
    let low = broker.delete_records(part.topic(), part.partition(), offset)?;
    ensure!(low == offset, "DeleteRecords {part} before {offset}: it begins at {low}");
    starts.observe(part, low);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::batch::ReadBatch;
    use super::*;

    fn verdict(starts: &mut LogStarts, cleanup: Cleanup, start: i64, bytes: u64) -> (u64, u64) {
        let batch = ReadBatch { next_offset: start + 1, bytes, ..ReadBatch::of(start, vec![]) };
        let log = Log { start, end: start + 1, batches: vec![batch] };
        let mut verdict = Verdict::default();
        let part = Part::cleaned_up_by(cleanup).next().unwrap();
        starts.check(part, &log, &mut verdict);
        (verdict.lost, verdict.wrong)
    }

    #[test]
    fn a_start_never_goes_back() {
        for cleanup in [Cleanup::BySize, Cleanup::ByRequest] {
            let mut starts = LogStarts::default();
            let part = Part::cleaned_up_by(cleanup).next().unwrap();
            [4, 7].into_iter().for_each(|offset| starts.add_request(part, offset));
            assert_eq!(verdict(&mut starts, cleanup, 7, RETENTION_BYTES), (0, 0));
            assert_eq!(verdict(&mut starts, cleanup, 4, RETENTION_BYTES), (0, 1), "{cleanup:?}");
            starts.observe(part, 9);
            assert_eq!(
                verdict(&mut starts, cleanup, 7, RETENTION_BYTES),
                (0, 1),
                "acknowledged, {cleanup:?}"
            );
        }
    }

    #[test]
    fn only_requested_deletions_are_accepted() {
        let mut starts = LogStarts::default();
        starts.add_request(Part::cleaned_up_by(Cleanup::ByRequest).next().unwrap(), 5);
        assert_eq!(verdict(&mut starts, Cleanup::ByRequest, 6, 1), (6, 0));
        assert_eq!(verdict(&mut LogStarts::default(), Cleanup::BySize, 3, RETENTION_BYTES - 1), (3, 0));
        for cleanup in [Cleanup::Never, Cleanup::Compacted, Cleanup::CompactedNoTombstones] {
            assert_eq!(
                verdict(&mut LogStarts::default(), cleanup, 1, RETENTION_BYTES),
                (1, 0),
                "{cleanup:?}"
            );
        }
    }
}
