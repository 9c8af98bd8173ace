//! Decides how much of a log is deleted by age or size (`retention.ms`, `retention.bytes`).

use chronik_base_protocol::ids::Offset;

use super::partition_log::PartitionLog;
pub use super::stretch::Stretch;

/// How long and how much is kept. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Milliseconds.
    pub max_age_ms: Option<i64>,
    /// Bytes of one partition.
    pub max_bytes: Option<u64>,
}

/// The sections of a log to which retention applies: its segments, oldest first, then what is only in the write-ahead
/// log, up to the high watermark. The segments may reach further than the log knows, if the segment writer has failed
/// halfway, or a run is bypassing the write-ahead log.
pub fn stretches(segments: impl IntoIterator<Item = Stretch>, log: &PartitionLog) -> Vec<Stretch> {
    let limit = log.high_watermark();
    let mut stretches = Vec::new();
    for segment in segments {
        // Deleting anything after its start would delete its committed records, whose age no stretch has.
        if segment.end_offset > limit {
            return stretches;
        }
        stretches.push(segment);
    }

    let copied = stretches.last().map_or(0, |last| last.end_offset);
    let tail = log.tail();
    // The log, and with it the part that is not in segments yet, may start within a run.
    let uncopied = tail.from(copied.max(log.segment_end()).max(tail.start()));
    let in_wal = uncopied.filter(|run| run.base_offset >= copied);
    stretches.extend(in_wal.take_while(|run| run.next_offset() <= limit).map(|run| Stretch {
        end_offset: run.next_offset(),
        bytes: u64::from(run.span.len),
        max_timestamp: run.max_timestamp,
        written_ms: None,
        is_closed_segment: false,
    }));
    stretches
}

/// The offset up to which a log can be deleted, if at all. `stretches` is the log from its oldest section up to the
/// high watermark: uncommitted records are not considered.
///
/// `now_ms` is the [confirmed](crate::clock::Now::confirmed_ms) clock, so that a system clock that is ahead for a while
/// deletes nothing. A record with a timestamp in the future keeps all that follows it, as in Kafka.
pub fn deletable(retention: &Retention, stretches: &[Stretch], now_ms: i64) -> Option<Offset> {
    let is_expired = |s: &&Stretch| retention.max_age_ms.is_some_and(|age| s.is_older_than(age, now_ms));
    let expired = stretches.iter().take_while(is_expired).count();
    let mut size: u64 = stretches.iter().map(|s| s.bytes).sum();
    let mut surplus = 0;
    for stretch in stretches.iter().take_while(|s| s.is_closed_segment || retention.max_bytes == Some(0)) {
        size -= stretch.bytes;
        if retention.max_bytes.is_none_or(|max| size < max) {
            break;
        }
        surplus += 1;
    }
    stretches.get(expired.max(surplus).checked_sub(1)?).map(|last| last.end_offset)
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::WalPosition;
    use chronik_base_protocol::record_batch::NO_TIMESTAMP;

    use super::*;
    use crate::log::{EndedTransactions, LeaderEpochs, ProducerStateMap, Recovered, Run, WalSpan};

    /// Three closed segments of 100 bytes each, an open one, and a run that is only in the write-ahead log.
    fn log_of_five() -> Vec<Stretch> {
        let segment = |n: i64, is_closed_segment| Stretch {
            end_offset: n * 10,
            bytes: 100,
            max_timestamp: n * 1000,
            written_ms: None,
            is_closed_segment,
        };
        (1..=5).map(|n| segment(n, n <= 3)).collect()
    }

    /// The same log, which starts at `log_start`. Segments may reach further than it knows.
    fn log_from(log_start: Offset) -> PartitionLog {
        let runs = (0..5).map(|n| Run {
            base_offset: n * 10,
            last_offset: n * 10 + 9,
            span: WalSpan { position: WalPosition(4096), len: 100 },
            max_timestamp: (n + 1) * 1000,
            bytes: None,
        });
        let recovered = Recovered {
            log_start,
            segment_end: log_start.max(10),
            high_watermark: 50,
            has_other_replicas: false,
            truncated_at: WalPosition(0),
            undo: Default::default(),
            removals: Default::default(),
            log_end: 50,
            leader_epochs: LeaderEpochs::default(),
            producers: ProducerStateMap::new(50, 1),
            transactions: EndedTransactions::default(),
            runs: runs.collect(),
        };
        PartitionLog::new(recovered).unwrap()
    }

    /// A regression: batches that a failed copy had put into segments were counted twice, and too much was deleted.
    #[test]
    fn runs_in_segments_are_not_counted_twice() {
        let judged = stretches(log_of_five().into_iter().take(4), &log_from(0));
        assert_eq!(judged.iter().map(|s| s.end_offset).collect::<Vec<_>>(), [10, 20, 30, 40, 50]);
        assert_eq!(judged.iter().filter(|s| s.is_closed_segment).count(), 3);
    }

    /// A regression: the run in which the log started was left out, and deleted with older ones that follow it.
    #[test]
    fn a_run_counts_if_the_log_starts_within_it() {
        let judged = stretches(log_of_five().into_iter().take(2), &log_from(24));
        assert_eq!(judged.iter().map(|s| s.end_offset).collect::<Vec<_>>(), [10, 20, 30, 40, 50]);
    }

    fn by_age(max_age_ms: i64) -> Retention {
        Retention { max_age_ms: Some(max_age_ms), max_bytes: None }
    }

    fn by_size(max_bytes: u64) -> Retention {
        Retention { max_age_ms: None, max_bytes: Some(max_bytes) }
    }

    #[test]
    fn nothing_is_deleted_without_limits() {
        assert_eq!(deletable(&Retention::default(), &log_of_five(), i64::MAX), None);
        assert_eq!(deletable(&by_age(0), &[], i64::MAX), None);
    }

    #[test]
    fn expired_sections_are_deleted_from_the_start() {
        assert_eq!(deletable(&by_age(1000), &log_of_five(), 2000), None, "not older, just as old");
        assert_eq!(deletable(&by_age(1000), &log_of_five(), 2001), Some(10));
        assert_eq!(deletable(&by_age(1000), &log_of_five(), 4500), Some(30));
        assert_eq!(deletable(&by_age(1000), &log_of_five(), 9000), Some(50), "the newest too");
    }

    #[test]
    fn a_record_of_the_future_keeps_what_follows() {
        let mut log = log_of_five();
        log[1].max_timestamp = i64::MAX;
        assert_eq!(deletable(&by_age(1), &log, 1_000_000), Some(10));
    }

    #[test]
    fn records_without_a_time_are_as_old_as_their_file() {
        let mut log = log_of_five();
        log[0].max_timestamp = NO_TIMESTAMP;
        assert_eq!(deletable(&by_age(1000), &log, 9000), None);
        log[0].written_ms = Some(500);
        assert_eq!(deletable(&by_age(1000), &log, 1501), Some(10));
    }

    #[test]
    fn size_takes_closed_segments_while_enough_is_left() {
        assert_eq!(deletable(&by_size(500), &log_of_five(), 0), None);
        assert_eq!(deletable(&by_size(401), &log_of_five(), 0), None, "400 would be left");
        assert_eq!(deletable(&by_size(400), &log_of_five(), 0), Some(10));
        assert_eq!(deletable(&by_size(250), &log_of_five(), 0), Some(20));
        assert_eq!(deletable(&by_size(1), &log_of_five(), 0), Some(30), "not the open one");
        assert_eq!(deletable(&by_size(0), &log_of_five(), 0), Some(50), "nothing may be left");
        let both = Retention { max_age_ms: Some(1000), max_bytes: Some(400) };
        assert_eq!(deletable(&both, &log_of_five(), 3500), Some(20), "whichever takes more");
    }
}
