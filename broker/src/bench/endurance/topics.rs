//! The topics of the endurance load, and the contents of their records, which are derived from partition and offset. So they
//! can be verified without storing them.

use std::time::Duration;

use chronik_base_protocol::compression::Codec;
use chronik_client::{NewTopic, Record};
use chronik_workload::random::next;
use chronik_workload::{Id, Mark, VALUE_BYTES_MIN};

const MIB: u64 = 1 << 20;
/// The minimum in Kafka (KIP-1030).
pub const SEGMENT_BYTES: u64 = MIB;
/// `retention.bytes` of topics with [`Kind::Sized`].
pub const RETENTION_BYTES: u64 = 2 * MIB;
/// The number of keys in each compacted partition.
pub const KEYS: u64 = 40;
/// One in this many partitions is hot, which means that it gets more load than others.
const HOT_IN: usize = 32;

/// What deletes the records of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `retention.bytes`.
    Sized,
    /// Compaction.
    Keyed,
    /// `retention.ms`.
    Aged,
    /// Compaction and `retention.ms`.
    Both,
}

impl Kind {
    /// Whether compaction may remove individual records.
    pub fn compacts(self) -> bool {
        matches!(self, Self::Keyed | Self::Both)
    }
}

/// The kind, WAL profile and name of each topic.
const TOPICS: [(Kind, &str, &str); 9] = [
    (Kind::Sized, "low", "sized-low"),
    (Kind::Keyed, "low", "keyed-low"),
    (Kind::Both, "low", "both-low"),
    (Kind::Sized, "high", "sized-high"),
    (Kind::Keyed, "high", "keyed-high"),
    (Kind::Aged, "high", "aged-high"),
    (Kind::Sized, "ultra", "sized-ultra"),
    (Kind::Keyed, "ultra", "keyed-ultra"),
    (Kind::Aged, "ultra", "aged-ultra"),
];

/// The times of retention and segments, short enough for both to take effect several times during a run.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// `retention.ms`.
    pub retention: Duration,
    /// `segment.ms`.
    pub segment: Duration,
}

impl Times {
    /// The times for a run of this length.
    pub fn of(run: Duration) -> Self {
        let retention = (run / 8).clamp(Duration::from_secs(10), Duration::from_secs(120));
        Self { retention, segment: retention / 4 }
    }
}

/// A partition under load. The contents of its records depend on `number` and their offsets.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    /// The number of the partition within the run.
    pub number: usize,
    /// What deletes its records.
    pub kind: Kind,
    /// Its topic.
    pub topic: &'static str,
    /// Its index in the topic.
    pub index: i32,
    seed: u64,
}

/// The topics and their partitions, `count` in total. `profiles` is whether the broker supports WAL profiles.
pub fn lay_out(count: usize, seed: u64, times: Times, profiles: bool) -> (Vec<NewTopic>, Vec<Place>) {
    let mut topics = Vec::new();
    let mut places = Vec::new();

    for (at, (kind, profile, name)) in TOPICS.into_iter().enumerate() {
        let partitions = count / TOPICS.len() + usize::from(at < count % TOPICS.len());
        if partitions == 0 {
            continue;
        }

        let mut configs = settings_of(kind, times);
        if profiles {
            configs.push(("chronik.wal.profile", profile.to_owned()));
        }
        topics.push(NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions as i32),
            replication_factor: Some(1),
            configs: configs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        });

        for index in 0..partitions as i32 {
            places.push(Place { number: places.len(), kind, topic: name, index, seed });
        }
    }
    (topics, places)
}

/// The settings with which a kind of topic rolls, expires and compacts its segments during a run.
fn settings_of(kind: Kind, times: Times) -> Vec<(&'static str, String)> {
    let milliseconds = |time: Duration| time.as_millis().to_string();
    let mut configs = vec![
        ("segment.bytes", SEGMENT_BYTES.to_string()),
        ("segment.ms", milliseconds(times.segment)),
        ("file.delete.delay.ms", "1000".to_owned()),
    ];

    match kind {
        Kind::Sized => configs.push(("retention.bytes", RETENTION_BYTES.to_string())),
        Kind::Keyed => configs.push(("cleanup.policy", "compact".to_owned())),
        Kind::Both => configs.push(("cleanup.policy", "compact,delete".to_owned())),
        Kind::Aged => {}
    }
    if matches!(kind, Kind::Aged | Kind::Both) {
        configs.push(("retention.ms", milliseconds(times.retention)));
    }
    if kind.compacts() {
        configs.push(("min.cleanable.dirty.ratio", "0.3".to_owned()));
        configs.push(("delete.retention.ms", "5000".to_owned()));
    }
    configs
}

/// The expected key and value of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shape {
    /// The number of the key; `None` unless the topic is compacted.
    pub key: Option<u64>,
    /// The size of the value; `None` for a tombstone.
    pub value_bytes: Option<usize>,
}

impl Place {
    /// Whether it gets more load than the others.
    pub fn is_hot(&self) -> bool {
        self.number.is_multiple_of(HOT_IN)
    }

    /// The compression of its batches. Half of the partitions are not compressed.
    pub fn codec(&self) -> Codec {
        match self.number % 8 {
            4 => Codec::Gzip,
            5 => Codec::Snappy,
            6 => Codec::Lz4,
            7 => Codec::Zstd,
            _ => Codec::None,
        }
    }

    fn random(&self, offset: i64) -> u64 {
        let mut state = self.seed ^ (self.number as u64) << 40 ^ offset as u64;
        next(&mut state)
    }

    /// The expected record at `offset`. Most have some hundred bytes, one in a hundred has up to 64 KiB.
    pub fn shape(&self, offset: i64) -> Shape {
        let mut random = self.random(offset);
        let class = random % 100;
        let mut between = |low: u64, high: u64| (low + next(&mut random) % (high - low)) as usize;
        let bytes = match class {
            0..60 => between(100, 500),
            60..90 => between(500, 4 << 10),
            90..99 => between(4 << 10, 16 << 10),
            _ => between(16 << 10, 64 << 10),
        };
        let key = between(0, KEYS) as u64;
        let tombstone = between(0, 20) == 0;
        let compacts = self.kind.compacts();
        Shape {
            key: compacts.then_some(key),
            value_bytes: (!(compacts && tombstone)).then_some(bytes.max(VALUE_BYTES_MIN)),
        }
    }

    /// The value of the record at `offset`, with `bytes` bytes.
    pub fn value(&self, offset: i64, bytes: usize) -> Vec<u8> {
        self.mark(offset).value(bytes)
    }

    /// The record at `offset`. A partition has one producer, so offsets serve as numbers.
    pub fn id(&self, offset: i64) -> Id {
        Id { producer: self.number, number: offset as u64 }
    }

    fn mark(&self, offset: i64) -> Mark {
        Mark { partition: self.index, ..Mark::of(self.seed, self.id(offset)) }
    }

    /// Describes what is wrong with a record, if anything.
    pub fn fault(&self, record: &Record) -> Option<String> {
        let shape = self.shape(record.offset);
        let key = shape.key.map(key_text);
        let what = if record.key.as_deref() != key.as_ref().map(String::as_bytes) {
            "has another key"
        } else {
            match (&record.value, shape.value_bytes) {
                (None, None) => return None,
                (Some(value), Some(bytes))
                    if value.len() == bytes && self.mark(record.offset).matches(value) =>
                {
                    return None;
                }
                _ => "has another value",
            }
        };
        Some(format!(
            "{}-{}: the record at {} {what} than the one that was sent",
            self.topic, self.index, record.offset
        ))
    }
}

/// The text of a key.
pub fn key_text(key: u64) -> String {
    format!("key-{key:03}")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn partitions_are_spread_over_kinds_and_profiles() {
        let times = Times::of(Duration::from_secs(1200));
        let (topics, places) = lay_out(1000, 1, times, true);
        assert_eq!((topics.len(), places.len()), (9, 1000));
        assert!(topics.iter().all(|t| (111..=112).contains(&t.partitions.unwrap())));
        let (topics, places) = lay_out(4, 1, times, false);
        assert_eq!((topics.len(), places.len()), (4, 4));
    }

    #[test]
    fn a_record_at_another_offset_or_with_another_byte_is_a_fault() {
        let (_, places) = lay_out(9, 5, Times::of(Duration::from_secs(60)), false);
        for place in places {
            let offset = (0..).find(|o| place.shape(*o).value_bytes.is_some()).unwrap();
            let shape = place.shape(offset);
            let record = |offset, value: Vec<u8>| Record {
                offset,
                timestamp: 0,
                key: shape.key.map(|key| Bytes::from(key_text(key))),
                value: Some(Bytes::from(value)),
                headers: Vec::new(),
            };
            let mut value = place.value(offset, shape.value_bytes.unwrap());
            assert_eq!(place.fault(&record(offset, value.clone())), None);
            assert!(place.fault(&record(offset + 1, value.clone())).is_some());
            *value.last_mut().unwrap() ^= 1;
            assert!(place.fault(&record(offset, value)).is_some());
        }
    }
}
