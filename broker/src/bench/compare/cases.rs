//! The test cases, each for one aspect of compaction.

use chronik_base_protocol::compression::Codec;

use super::workload::{Batch, Case, Remaining, Round, Sent};

/// `delete.retention.ms` of cases whose tombstones must be removed in the second round.
pub const SHORT_RETENTION_MS: u64 = 500;
const SHORT_RETENTION: &str = "500";
/// Longer than any run.
const DAY: &str = "86400000";
/// Between the ages of the records in the first and the second round.
const HOUR: &str = "3600000";

/// The default settings of all cases, with which a log is compacted as soon as a segment is closed.
pub const SETTINGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "1000"),
    ("min.cleanable.dirty.ratio", "0"),
    ("delete.retention.ms", DAY),
];

/// Not compared, but used to detect the end of compaction. Its second round is sent after the first round of all other
/// cases. Since it is the least dirty log, it is compacted last.
pub fn sentinel() -> Case {
    let first: Vec<Sent> = (0..100).map(|n| put(&format!("key-{n}"), "value")).collect();
    let case = Case::new(
        "last-look",
        [Round::of([Batch::of(first)], Remaining::Newest), Round::of([], Remaining::Newest)],
    );
    case.with(&SETTINGS)
}

/// All cases.
pub fn all() -> Vec<Case> {
    let mut cases = vec![plain(), times(), headers(), many_keys()];
    let codecs =
        [("gzip", Codec::Gzip), ("snappy", Codec::Snappy), ("lz4", Codec::Lz4), ("zstd", Codec::Zstd)];
    cases.extend(codecs.map(|(name, codec)| compressed(name, codec)));
    cases.extend([
        tombstones("tombstones-stay", Codec::None, [Remaining::Newest; 2]),
        tombstones("tombstones-stay-lz4", Codec::Lz4, [Remaining::Newest; 2]),
        tombstones("tombstones-go", Codec::None, TOMBSTONES_REMOVED)
            .with(&[("delete.retention.ms", SHORT_RETENTION)]),
        tombstones("tombstones-go-zstd", Codec::Zstd, TOMBSTONES_REMOVED)
            .with(&[("delete.retention.ms", SHORT_RETENTION)]),
        overwritten_batches(),
        producers(),
        producers_tombstone(),
        log_append_time(),
        lagging(),
        barely_dirty(),
        compact_and_delete(),
        once_without_keys(),
    ]);

    // A case's own settings replace the common ones of the same name.
    for case in &mut cases {
        let own = std::mem::take(&mut case.settings);
        let is_own = |name: &str| own.iter().any(|(own, _)| *own == name);
        case.settings = SETTINGS.into_iter().filter(|(name, _)| !is_own(name)).collect();
        case.settings.extend(own);
    }
    cases
}

const TOMBSTONES_REMOVED: [Remaining; 2] = [Remaining::Unsure, Remaining::Values];

fn put(key: &str, value: &str) -> Sent {
    Sent::put(key, value)
}

/// Records are overwritten in the same and in later batches, at any position in a batch. Some keys and values are empty.
fn plain() -> Case {
    let first = [
        Batch::of([put("a", "1"), put("b", "1"), put("a", "2")]),
        Batch::of([put("c", "1")]),
        Batch::of([put("b", "2"), put("", "no key's bytes"), put("d", "1")]),
        Batch::of([put("a", "3"), put("c", ""), put("", "again")]),
        Batch::of([put("e", "never again")]),
    ];
    let second = [Batch::of([put("d", "2"), put("f", "1"), put("a", "4")]), Batch::of([put("f", "2")])];
    Case::new("plain", [Round::of(first, Remaining::Newest), Round::of(second, Remaining::Newest)])
}

/// Unordered timestamps: the record with the latest one is removed, or is the only one that remains. Also tests searching by
/// timestamp.
fn times() -> Case {
    let first = [
        Batch::of([put("late", "1").at(900), put("a", "1").at(100), put("b", "1").at(300)]),
        Batch::of([put("c", "1").at(500), put("a", "2").at(50), put("d", "1").at(700)]),
        Batch::of([put("late", "2").at(200), put("c", "2").at(250)]),
    ];
    let second = [Batch::of([put("d", "2").at(10), put("e", "1").at(5)])];
    Case::new("times", [Round::of(first, Remaining::Newest), Round::of(second, Remaining::Newest)])
}

/// Headers with duplicate names, without values and with empty names, on records whose position in the batch changes.
fn headers() -> Case {
    let with_headers = |record: Sent| {
        let record = record.header("h", Some(b"1")).header("h", Some(b"2")).header("n", None);
        record.header("", Some(b"")).header("h", Some(b"1"))
    };
    let first = [
        Batch::of([put("a", "1"), with_headers(put("b", "1")), with_headers(put("a", "2")), put("c", "1")]),
        Batch::of([with_headers(put("d", "1")), with_headers(put("c", "2"))]),
        Batch::of([with_headers(Sent::tombstone("e"))]),
    ];
    let second = [Batch::of([put("d", "2"), with_headers(put("a", "3")), with_headers(put("f", "1"))])];
    Case::new("headers", [Round::of(first, Remaining::Newest), Round::of(second, Remaining::Newest)])
}

/// Keys in pseudo-random order, so that records are removed at all positions of batches.
fn many_keys() -> Case {
    const KEYS: u64 = 4_000;
    let round = |from: u64| {
        let batches = (from..from + 20).map(|batch| {
            let record = |n: u64| {
                let number = batch * 500 + n;
                let key = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23) % KEYS;
                put(&format!("key-{key}"), &format!("value-{number}")).at(number as i64 % 700)
            };
            Batch::of((0..500).map(record).collect::<Vec<_>>())
        });
        Round::of(batches.collect::<Vec<_>>(), Remaining::Newest)
    };
    Case::new("many-keys", [round(0), round(20)])
}

/// Compressed batches, which are rewritten with the same codec unless all records remain. Some values are larger than a
/// block of the codec.
fn compressed(name: &'static str, codec: Codec) -> Case {
    let large: String = (0..25_000).map(|n| char::from(b'a' + (n * n % 23) as u8)).collect();
    let of = |records: Vec<Sent>| Batch::of(records).compressed(codec);
    let first = [
        of(vec![put("a", "1"), put("large", &large), put("b", "1")]),
        of(vec![put("whole", &large), put("alone", &large)]),
        of(vec![put("a", "2"), put("c", "1"), put("c", "2")]),
        of(vec![put("b", "2")]),
        Batch::of([put("c", "not compressed")]),
    ];
    let second = [of(vec![put("a", "3"), put("d", "1")]), of(vec![put("large", "small")])];
    Case::new(name, [Round::of(first, Remaining::Newest), Round::of(second, Remaining::Newest)])
}

/// Tombstones in separate batches and among other records, duplicated, overwritten by a value, and for keys without a value.
fn tombstones(name: &'static str, codec: Codec, left: [Remaining; 2]) -> Case {
    let tombstone = Sent::tombstone;
    let of = |records: Vec<Sent>| Batch::of(records).compressed(codec);
    let first = [
        of(vec![put("a", "1"), put("b", "1"), put("c", "1"), put("d", "1").at(20)]),
        of(vec![tombstone("a").at(30)]),
        of(vec![tombstone("b").at(40), put("e", "1").at(45), tombstone("unknown").at(35)]),
        of(vec![tombstone("c").at(50), put("f", "1").at(51)]),
        of(vec![tombstone("c").at(60)]),
        of(vec![tombstone("d").at(70), put("d", "2").at(71)]),
        of(vec![tombstone("g").at(80), tombstone("h").at(81)]),
    ];
    let second = [of(vec![put("e", "2"), put("a", "back")]), of(vec![put("b", "back")])];
    let [left_first, left_second] = left;
    Case::new(name, [Round::of(first, left_first), Round::of(second, left_second)])
}

/// Batches without an idempotent producer of which all records are removed, at the start, in between, and several in a row.
fn overwritten_batches() -> Case {
    let of = |value: &str| Batch::of([put("a", value), put("b", value)]);
    let first = [of("1"), of("2"), Batch::of([put("c", "1")]), of("3"), of("4"), Batch::of([put("c", "2")])];
    Case::new("gone-batches", [Round::of(first, Remaining::Newest), Round::of([of("5")], Remaining::Newest)])
}

/// The last batch of each idempotent producer is kept with its sequence numbers, even if it has no records left.
fn producers() -> Case {
    let of = |producer: usize, keys: &[&str]| {
        Batch::of(keys.iter().map(|key| put(key, &format!("of {producer}"))).collect::<Vec<_>>()).by(producer)
    };
    let first = [
        of(0, &["a", "b"]),
        of(1, &["a", "c"]),
        of(0, &["a"]).compressed(Codec::Gzip),
        of(2, &["d", "e", "f"]),
        of(1, &["c", "b", "a"]),
        Batch::of([put("a", "of nobody"), put("b", "of nobody")]),
        of(2, &["d", "g"]).compressed(Codec::Zstd),
    ];
    let second = [Batch::of([put("c", "of nobody"), put("d", "of nobody"), put("g", "of nobody")])];
    Case::new("producers", [Round::of(first, Remaining::Newest), Round::of(second, Remaining::Newest)])
}

/// Producers whose last batch contains a tombstone that is removed.
fn producers_tombstone() -> Case {
    let tombstone = Sent::tombstone;
    let first = [
        Batch::of([put("a", "1"), put("b", "1")]).by(0),
        Batch::of([tombstone("a").at(10), tombstone("b").at(20)]).by(0),
        Batch::of([put("c", "1"), tombstone("d").at(30)]).by(1).compressed(Codec::Snappy),
        Batch::of([tombstone("e").at(40)]).by(2).compressed(Codec::Lz4),
    ];
    let rounds =
        [Round::of(first, Remaining::Unsure), Round::of([Batch::of([put("c", "2")])], Remaining::Values)];
    Case::new("producers-tombstone", rounds).with(&[("delete.retention.ms", SHORT_RETENTION)])
}

/// Timestamps set by the broker, in rewritten batches and in batches with a delete horizon instead of the base timestamp.
fn log_append_time() -> Case {
    let first = [
        Batch::of([put("a", "1").at(900), put("b", "1"), put("a", "2").at(-500)]),
        Batch::of([put("b", "2"), Sent::tombstone("c"), put("d", "1")]).compressed(Codec::Gzip),
        Batch::of([put("a", "3"), Sent::tombstone("d")]).by(0),
        Batch::of([put("e", "1"), put("f", "1")]).by(1),
    ];
    let second = [Batch::of([put("a", "4"), put("e", "2"), put("f", "2"), put("b", "3")])];
    let rounds = [Round::of(first, Remaining::Newest), Round::of(second, Remaining::Newest)];
    Case::new("log-append-time", rounds).with(&[("message.timestamp.type", "LogAppendTime")])
}

/// Records too young to be compacted, until `min.compaction.lag.ms` is altered.
fn lagging() -> Case {
    let batches = || [Batch::of([put("a", "1"), put("b", "1")]), Batch::of([put("a", "2")])];
    let second = Round::of(batches(), Remaining::Newest).altering(&[("min.compaction.lag.ms", "0")]);
    Case::new("min-lag", [Round::of(batches(), Remaining::Everything), second])
        .with(&[("min.compaction.lag.ms", DAY)])
}

/// A log that is not dirty enough, until `max.compaction.lag.ms` is altered.
fn barely_dirty() -> Case {
    let batches = || [Batch::of([put("a", "1"), put("b", "1")]), Batch::of([put("a", "2")])];
    let second = Round::of(batches(), Remaining::Newest).altering(&[("max.compaction.lag.ms", "1000")]);
    Case::new("dirty-ratio", [Round::of(batches(), Remaining::Everything), second])
        .with(&[("min.cleanable.dirty.ratio", "1")])
}

/// First compaction, then retention deletes all records.
fn compact_and_delete() -> Case {
    let first = [Batch::of([put("a", "1"), put("b", "1")]), Batch::of([put("a", "2"), Sent::tombstone("b")])];
    let second = [Batch::of([put("a", "3"), put("c", "1")]), Batch::of([put("c", "2")])];
    let second = Round::of(second, Remaining::Newest).altering(&[("retention.ms", HOUR)]).emptying();
    Case::new("compact-and-delete", [Round::of(first, Remaining::Newest), second])
        .with(&[("cleanup.policy", "compact,delete"), ("retention.ms", "-1")])
}

/// A topic for which compaction is enabled later: records without a key are removed, and rejected from then on.
fn once_without_keys() -> Case {
    let first = [
        Batch::of([Sent::keyless("x"), put("a", "1"), Sent::keyless("y")]),
        Batch::of([Sent::keyless("z")]),
        Batch::of([Sent::keyless("of 0")]).by(0),
        Batch::of([Sent::default(), put("a", "2")]).compressed(Codec::Gzip),
    ];
    let second = Round::of([Batch::of([put("b", "1")])], Remaining::Newest);
    let second = second.altering(&[("cleanup.policy", "compact")]);
    Case::new("once-without-keys", [Round::of(first, Remaining::Everything), second])
        .with(&[("cleanup.policy", "delete"), ("retention.ms", "-1")])
        .refusing([
            Batch::of([Sent::keyless("x")]),
            Batch::of([put("a", "x"), Sent::keyless("x")]).compressed(Codec::Zstd),
            Batch::of([Sent::default()]),
        ])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn cases_have_unique_names_and_lose_records() {
        let cases = all();
        let names: BTreeSet<&str> = cases.iter().map(|case| case.name).collect();
        assert_eq!(names.len(), cases.len());
        for case in &cases {
            let left = case.left(1).map(|left| left.len() as i64);
            assert!(left.is_some_and(|left| left < case.end(1) - case.start(1)), "{}", case.name);
            let settings: BTreeSet<&str> = case.settings.iter().map(|(name, _)| *name).collect();
            assert_eq!(settings.len(), case.settings.len(), "{}", case.name);
        }
    }

    #[test]
    fn the_short_retention_is_the_same_as_number_and_text() {
        assert_eq!(SHORT_RETENTION.parse(), Ok(SHORT_RETENTION_MS));
    }
}
