//! The scrub: which closed segments are read and verified next, and how fast. This module only decides;
//! `chronik-store-disk` reads.
//!
//! Every byte must be verified once per interval. Segments verified longest ago come first, and become due
//! after half of the interval, which leaves time to spread the reads evenly. The rate is the lowest that
//! meets all deadlines, up to the configured maximum.

use std::ops::Range;

use chronik_base_protocol::ids::Offset;

/// The broker's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// `chronik.scrub.interval.ms`: the maximum age of a verification. Zero or negative turns the scrub off.
    pub interval_ms: i64,
    /// `chronik.scrub.bytes.per.second`.
    pub bytes_per_second_max: u64,
}

/// A closed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubSegment<K> {
    pub key: K,
    pub bytes: u64,
    /// When it was last verified, or written if it never was, ms since 1970; -1 if unknown.
    pub verified_ms: i64,
    /// A reader found damage in it. Suspect segments are verified first.
    pub suspect: bool,
}

/// What to verify now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan<K> {
    /// The segments that are due, in order.
    pub due: Vec<K>,
    pub bytes_per_second: u64,
    /// How long to sleep after that, in milliseconds. Planning looks at all segments, so it must not run for
    /// each one that becomes due.
    pub rest_ms: u64,
    /// Everything was verified or written since then, ms since 1970. -1 if that is unknown for some segment.
    pub complete_since_ms: i64,
    /// Set if the maximum rate is too low for the interval: how long a full pass takes, in milliseconds.
    pub pass_takes_ms: Option<i64>,
}

/// The minimum rate, unless the maximum is lower. A small log is read quickly, followed by a pause.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The most segments in one plan; the rest remain due for the next one.
const DUE_MAX: usize = 10_000;
/// The longest pause, and so the longest that a suspect segment waits while nothing else is due.
const REST_MS_MAX: u64 = 10_000;
const REST_MS_MIN: u64 = 100;

impl Policy {
    pub fn is_off(&self) -> bool {
        self.interval_ms <= 0
    }
}

/// Decides which of `segments` to verify, in which order and how fast. O(n log n).
pub fn plan<K: Ord>(policy: &Policy, mut segments: Vec<ScrubSegment<K>>, now_ms: i64) -> Plan<K> {
    let interval = policy.interval_ms.max(1);
    let rate_max = policy.bytes_per_second_max.max(1);
    for segment in &mut segments {
        // The clock was set back, and nobody knows when this was: the segment is due, but not overdue.
        if segment.verified_ms > now_ms {
            segment.verified_ms = now_ms.saturating_sub(interval / 2);
        }
    }
    segments.sort_unstable_by(|a, b| {
        (!a.suspect, a.verified_ms, &a.key).cmp(&(!b.suspect, b.verified_ms, &b.key))
    });

    let settled = || segments.iter().filter(|s| !s.suspect);
    let complete_since_ms = settled().map(|s| s.verified_ms).next().unwrap_or(now_ms);
    // One eighth of the interval is kept as a safety margin.
    let deadline = |s: &ScrubSegment<K>| s.verified_ms.saturating_add(interval - interval / 8);
    let mut until = 0_u64;
    let needed = segments.iter().map(|segment| {
        until = until.saturating_add(segment.bytes);
        match deadline(segment).saturating_sub(now_ms) {
            left if left <= 0 || segment.suspect => rate_max,
            left => per_second(until, left),
        }
    });
    let bytes_per_second = needed.max().unwrap_or(0).max(BYTES_PER_SECOND_MIN).min(rate_max);

    let pass_ms = i64::try_from(u128::from(until) * 1000 / u128::from(rate_max)).unwrap_or(i64::MAX);
    let is_due = |s: &ScrubSegment<K>| s.suspect || s.verified_ms.saturating_add(interval / 2) <= now_ms;
    let rest_ms = (interval / 8).unsigned_abs().clamp(REST_MS_MIN, REST_MS_MAX);
    let due = segments.into_iter().take_while(is_due).take(DUE_MAX).map(|s| s.key).collect();
    let pass_takes_ms = (pass_ms > interval).then_some(pass_ms);
    Plan { due, bytes_per_second, rest_ms, complete_since_ms, pass_takes_ms }
}

fn per_second(bytes: u64, within_ms: i64) -> u64 {
    let within = u128::from(within_ms.max(1).unsigned_abs());
    u64::try_from((u128::from(bytes) * 1000).div_ceil(within)).unwrap_or(u64::MAX)
}

/// The batches that another replica has in place of a damaged part of a segment.
#[derive(Clone, Debug)]
pub struct Patch {
    /// The rest of the damaged range, from the first offset that the other replica has not provided.
    missing: Range<Offset>,
    damaged_bytes: u64,
    bytes: u64,
}

impl Patch {
    /// Starts a patch for a damaged part of `damaged_bytes`. `offsets` are its offsets that are not deleted yet.
    pub fn new(offsets: Range<Offset>, damaged_bytes: u64) -> Patch {
        Patch { missing: offsets, damaged_bytes, bytes: 0 }
    }

    /// Adds the next batch.
    pub fn add(&mut self, offsets: Range<Offset>, records: i32, bytes: usize) {
        self.bytes += bytes as u64;
        if offsets.contains(&self.missing.start) && offsets.end - offsets.start == i64::from(records) {
            self.missing.start = offsets.end;
        }
    }

    /// Whether the batches have a record for each offset.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Whether the batches may take the place of the part. `cleaned_to` is how far the damaged log is compacted, if its topic is.
    ///
    /// More bytes could bring back a key whose tombstone is gone here. Fewer could lack a tombstone or marker whose records
    /// are still here, and so could any gap in a range that was not compacted here.
    pub fn fits(&self, cleaned_to: Option<Offset>) -> bool {
        let is_complete = self.is_complete();
        let has_same_size = self.bytes == self.damaged_bytes;
        match cleaned_to {
            None => is_complete || has_same_size,
            Some(cleaned_to) => has_same_size && (is_complete || cleaned_to >= self.missing.end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const HOUR: i64 = 3_600_000;
    const NOW: i64 = 1000 * HOUR;
    const POLICY: Policy = Policy { interval_ms: 100 * HOUR, bytes_per_second_max: 16 * MIB };

    fn segment(key: u32, bytes: u64, hours_ago: i64) -> ScrubSegment<u32> {
        ScrubSegment { key, bytes, verified_ms: NOW - hours_ago * HOUR, suspect: false }
    }

    #[test]
    fn a_patch_of_a_compacted_log_must_be_what_was_there() {
        for (records, bytes, cleaned_to, fits) in [
            (10, 100, Some(0), true),
            (10, 150, Some(20), false),
            (5, 50, Some(20), false),
            (5, 100, Some(0), false),
            (5, 100, Some(20), true),
            (10, 50, None, true),
            (5, 50, None, false),
        ] {
            let mut patch = Patch::new(10..20, 100);
            patch.add(10..20, records, bytes);
            assert_eq!(patch.fits(cleaned_to), fits, "{patch:?}, cleaned to {cleaned_to:?}");
        }
    }

    #[test]
    fn what_was_verified_longest_ago_comes_first_and_young_ones_rest() {
        let log = vec![
            segment(1, MIB, 60),
            segment(2, MIB, 49),
            segment(3, MIB, 80),
            segment(4, MIB, 50),
            segment(5, MIB, 80),
        ];
        let plan = plan(&POLICY, log, NOW);
        assert_eq!(plan.due, [3, 5, 1, 4], "half of the interval is 50 hours");
        assert_eq!(plan.complete_since_ms, NOW - 80 * HOUR);
        assert_eq!((plan.bytes_per_second, plan.pass_takes_ms), (MIB, None), "not slower");
    }

    #[test]
    fn where_nothing_is_due_it_rests() {
        let rests = plan(&POLICY, vec![segment(1, MIB, 30), segment(2, MIB, 49)], NOW);
        assert_eq!((rests.due, rests.rest_ms), (vec![], 10_000));
        let empty = plan::<u32>(&POLICY, Vec::new(), NOW);
        assert_eq!((empty.due, empty.complete_since_ms), (vec![], NOW), "nothing is left out");
        let often = |interval_ms| plan::<u32>(&Policy { interval_ms, ..POLICY }, Vec::new(), NOW).rest_ms;
        assert_eq!([often(8000), often(8), often(i64::MAX)], [1000, 100, 10_000]);
    }

    #[test]
    fn the_unknown_and_the_suspect_come_before_all_others() {
        let unknown = ScrubSegment { verified_ms: -1, ..segment(1, MIB, 0) };
        let suspect = ScrubSegment { suspect: true, ..segment(2, MIB, 1) };
        let found = plan(&POLICY, vec![segment(3, MIB, 99), unknown, suspect], NOW);
        assert_eq!(found.due, [2, 1, 3]);
        assert_eq!(
            (found.bytes_per_second, found.complete_since_ms),
            (16 * MIB, -1),
            "overdue: all that is allowed"
        );
        let found = plan(&POLICY, vec![segment(3, MIB, 40), suspect], NOW);
        assert_eq!((found.due, found.complete_since_ms), (vec![2], NOW - 40 * HOUR));
    }

    #[test]
    fn the_pace_is_the_slowest_that_keeps_every_deadline() {
        let hour_s = 3600;
        // Deadlines are 87.5 hours after the last verification; the load is spread evenly.
        let even: Vec<_> = (0..80).map(|n| segment(n, 20 * hour_s * MIB / 10, 87 - i64::from(n))).collect();
        let pace = plan(&POLICY, even, NOW).bytes_per_second;
        assert!((2 * MIB..5 * MIB).contains(&pace), "{pace}: the oldest has half an hour left");
        // All were verified together, two days ago: they must be read in the remaining time.
        let bunched: Vec<_> = (0..10).map(|n| segment(n, 8 * hour_s * MIB, 47)).collect();
        let exact = (80 * hour_s * MIB * 1000).div_ceil((40 * HOUR + HOUR / 2) as u64);
        assert_eq!(plan(&POLICY, bunched, NOW).bytes_per_second, exact);
        // A large segment counts too, though a small one is more urgent.
        let log = vec![segment(1, MIB, 87), segment(2, 87 * hour_s * MIB * 10, 0)];
        assert_eq!(plan(&POLICY, log, NOW).bytes_per_second / MIB, 9);
        // The maximum is never exceeded.
        assert_eq!(plan(&POLICY, vec![segment(1, u64::MAX, 87)], NOW).bytes_per_second, 16 * MIB);
        let slow = Policy { bytes_per_second_max: 1000, ..POLICY };
        assert_eq!(plan(&slow, vec![segment(1, MIB, 60)], NOW).bytes_per_second, 1000);
    }

    #[test]
    fn a_rate_too_low_for_the_interval_is_reported() {
        let week = 100 * 3600 * 16 * MIB;
        assert_eq!(plan(&POLICY, vec![segment(1, week, 0)], NOW).pass_takes_ms, None);
        assert_eq!(plan(&POLICY, vec![segment(1, 2 * week, 0)], NOW).pass_takes_ms, Some(200 * HOUR));
    }

    #[test]
    fn a_clock_that_was_set_back_puts_nothing_off() {
        let found = plan(&POLICY, vec![segment(1, MIB, -500), segment(2, MIB, 1)], NOW);
        assert_eq!((found.due, found.complete_since_ms), (vec![1], NOW - 50 * HOUR));
        assert_eq!(found.bytes_per_second, MIB, "without haste");
    }

    #[test]
    fn it_is_off_without_an_interval() {
        assert!([0, -1].iter().all(|interval_ms| Policy { interval_ms: *interval_ms, ..POLICY }.is_off()));
        assert!(!POLICY.is_off());
    }

    /// Simulated hour by hour, every deadline is met.
    #[test]
    fn over_months_every_deadline_is_kept() {
        let mut log: Vec<_> = (0..200).map(|n| segment(n, 4 << 30, i64::from(n % 7))).collect();
        let (mut now, mut carried) = (NOW, 0_u64);
        for _ in 0..3000 {
            let plan = plan(&POLICY, log.clone(), now);
            carried += if plan.due.is_empty() { 0 } else { plan.bytes_per_second * 3600 };
            for key in plan.due {
                let segment = log.iter_mut().find(|s| s.key == key).unwrap();
                if carried < segment.bytes {
                    break;
                }
                carried -= segment.bytes;
                segment.verified_ms = now;
            }
            let oldest = log.iter().map(|s| now - s.verified_ms).max().unwrap();
            assert!(oldest <= POLICY.interval_ms, "{} hours", oldest / HOUR);
            now += HOUR;
        }
    }
}
