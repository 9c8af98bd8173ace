//! The topics of the crash tests: logs that keep everything, with three WAL profiles, and logs from which records are
//! removed by size, by `DeleteRecords` and by compaction.

use std::fmt;

/// Partitions of each topic.
pub const PARTITIONS: usize = 3;
/// `retention.bytes` of the topic that has it.
pub const RETENTION_BYTES: u64 = 100_000;

/// How records are removed from a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// Not at all.
    Never,
    /// Retention removes the oldest segments, but keeps [`RETENTION_BYTES`].
    BySize,
    /// Clients delete records.
    ByRequest,
    /// Compaction keeps the newest record of each key, also if it is a tombstone.
    Compacted,
    /// Compaction keeps the newest record of each key, but removes tombstones after a second.
    CompactedNoTombstones,
}

impl Cleanup {
    /// Whether only the newest record of each key is kept.
    pub fn is_compacted(self) -> bool {
        matches!(self, Self::Compacted | Self::CompactedNoTombstones)
    }

    /// Settings that any Kafka broker knows, with frequent segment rolls.
    fn settings(self) -> &'static [(&'static str, &'static str)] {
        const ROLL: (&str, &str) = ("segment.ms", "100");
        const SMALL: (&str, &str) = ("segment.bytes", "1048576");
        const GONE: (&str, &str) = ("file.delete.delay.ms", "50");
        const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
        const DIRTY: (&str, &str) = ("min.cleanable.dirty.ratio", "0.01");
        match self {
            Self::Never => &[SMALL],
            Self::BySize => &[ROLL, SMALL, GONE, ("retention.bytes", "100000")],
            Self::ByRequest => &[ROLL, SMALL, GONE],
            Self::Compacted => &[ROLL, SMALL, GONE, COMPACT, DIRTY],
            Self::CompactedNoTombstones => {
                &[ROLL, SMALL, GONE, COMPACT, DIRTY, ("delete.retention.ms", "1000")]
            }
        }
    }
}

/// A topic of the test.
#[derive(Clone, Copy, Debug)]
pub struct Topic {
    pub name: &'static str,
    /// Its WAL profile, for brokers that have profiles.
    profile: &'static str,
    pub cleanup: Cleanup,
}

const fn topic(name: &'static str, profile: &'static str, cleanup: Cleanup) -> Topic {
    Topic { name, profile, cleanup }
}

/// All of them.
pub const TOPICS: [Topic; 7] = [
    topic("crash-low", "low", Cleanup::Never),
    topic("crash-high", "high", Cleanup::Never),
    topic("crash-ultra", "ultra", Cleanup::Never),
    topic("crash-sized", "high", Cleanup::BySize),
    topic("crash-deleted", "low", Cleanup::ByRequest),
    topic("crash-compacted", "high", Cleanup::Compacted),
    topic("crash-brief", "high", Cleanup::CompactedNoTombstones),
];

impl Topic {
    /// Its settings. `profiles`: whether the broker has WAL profiles.
    pub fn settings(&self, profiles: bool) -> Vec<(&'static str, &'static str)> {
        let profile = profiles.then_some(("chronik.wal.profile", self.profile));
        self.cleanup.settings().iter().copied().chain(profile).collect()
    }
}

/// A partition of one of [`TOPICS`], as an index over all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part(pub usize);

impl Part {
    /// All partitions.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..TOPICS.len() * PARTITIONS).map(Self)
    }

    /// The partitions from which records are removed in this way.
    pub fn cleaned_up_by(cleanup: Cleanup) -> impl Iterator<Item = Self> {
        Self::all().filter(move |part| part.cleanup() == cleanup)
    }

    /// Its topic's name.
    pub fn topic(self) -> &'static str {
        TOPICS[self.0 / PARTITIONS].name
    }

    /// How records are removed from it.
    pub fn cleanup(self) -> Cleanup {
        TOPICS[self.0 / PARTITIONS].cleanup
    }

    /// Its number within the topic.
    pub fn partition(self) -> i32 {
        (self.0 % PARTITIONS) as i32
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic(), self.partition())
    }
}
