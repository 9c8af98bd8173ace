//! The rows of the benchmark: the load of each, and the results.

use serde::Serialize;

use super::pressure::Pressure;
use super::used::Used;

/// The server under load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Chronik, with a WAL profile.
    Chronik(&'static str),
    /// Another version of Chronik (`--previous`), with a WAL profile.
    Previous(&'static str),
    /// Apache Kafka; with `true` it flushes each message (`flush.messages=1`).
    Kafka(bool),
    /// `chronik bench floor`.
    Floor,
}

/// The load of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// That many producers, each with its own connection and one record of 256 bytes in flight.
    Loop(u32),
    /// The same with one batch of 64 KiB. For the brokers' CPU time, a batch counts as a record.
    LargeLoop(u32),
    /// `kafka-producer-perf-test` with values of 1 KiB.
    Batches,
    /// `kafka-consumer-perf-test` reads such values.
    Read,
    /// New connections that authenticate by SCRAM. They count as records.
    Connections,
}

/// One row. With one broker `acks=1`, with several `acks=all`.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// Short name, for `--rows`.
    pub key: &'static str,
    /// Name in the table.
    pub title: &'static str,
    /// The server under load.
    pub target: Target,
    /// The load.
    pub load: Load,
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// Number of brokers, and of replicas of each partition.
    pub brokers: usize,
    /// Whether the clients use TLS.
    pub secured: bool,
}

/// A row of one broker.
pub const fn row(
    key: &'static str,
    title: &'static str,
    target: Target,
    producers: u32,
    partitions: u32,
) -> Row {
    Row { key, title, target, load: Load::Loop(producers), partitions, brokers: 1, secured: false }
}

const fn large(key: &'static str, title: &'static str, target: Target) -> Row {
    Row { key, title, target, load: Load::LargeLoop(32), partitions: 6, brokers: 1, secured: false }
}

const fn cluster(key: &'static str, title: &'static str, target: Target, load: Load) -> Row {
    Row { key, title, target, load, partitions: 3, brokers: CLUSTER, secured: false }
}

const fn secured(key: &'static str, title: &'static str, target: Target, load: Load) -> Row {
    Row { key, title, target, load, partitions: 3, brokers: 1, secured: true }
}

/// Number of brokers in the rows of `--cluster`.
pub const CLUSTER: usize = 3;

/// All rows, in the order in which they run in a round.
pub const ROWS: [Row; 38] = [
    row("adaptive", "Chronik, adaptive (profile high)", Target::Chronik("high"), 128, 3),
    row("previous", "previous Chronik", Target::Previous("high"), 128, 3),
    row("kafka", "Kafka 4.4.0 as it ships (no flush)", Target::Kafka(false), 128, 3),
    row("floor", "floor: receive, write, flush, answer", Target::Floor, 128, 3),
    row("kafka-flush", "Kafka 4.4.0, flush.messages=1", Target::Kafka(true), 128, 3),
    row("partitions-1", "Chronik, 1 partition", Target::Chronik("high"), 128, 1),
    row("partitions-100", "Chronik, 100 partitions", Target::Chronik("high"), 128, 100),
    row("partitions-1000", "Chronik, 1,000 partitions", Target::Chronik("high"), 128, 1000),
    row("lone", "Chronik, one producer", Target::Chronik("high"), 1, 1),
    row("lone-previous", "previous Chronik, one producer", Target::Previous("high"), 1, 1),
    row("lone-kafka", "Kafka 4.4.0, one producer", Target::Kafka(false), 1, 1),
    row("lone-kafka-flush", "Kafka 4.4.0, flushing, one producer", Target::Kafka(true), 1, 1),
    row("lone-floor", "floor, one producer", Target::Floor, 1, 1),
    large("large", "Chronik, 64 KiB (CPU per batch)", Target::Chronik("high")),
    large("large-previous", "previous Chronik, 64 KiB", Target::Previous("high")),
    large("large-floor", "floor, 64 KiB", Target::Floor),
    cluster("cluster", "128 producers: Chronik", Target::Chronik("high"), Load::Loop(128)),
    cluster("cluster-quorum", "128 producers: Chronik, quorum", Target::Chronik("quorum"), Load::Loop(128)),
    cluster(
        "cluster-replicated",
        "128 producers: Chronik, replicated",
        Target::Chronik("replicated"),
        Load::Loop(128),
    ),
    cluster("cluster-previous", "128 producers: previous Chronik", Target::Previous("high"), Load::Loop(128)),
    cluster("cluster-kafka", "128 producers: Kafka 4.4.0", Target::Kafka(false), Load::Loop(128)),
    cluster("cluster-lone", "one producer: Chronik", Target::Chronik("high"), Load::Loop(1)),
    cluster("cluster-lone-quorum", "one producer: Chronik, quorum", Target::Chronik("quorum"), Load::Loop(1)),
    cluster(
        "cluster-lone-replicated",
        "one producer: Chronik, replicated",
        Target::Chronik("replicated"),
        Load::Loop(1),
    ),
    cluster(
        "cluster-lone-previous",
        "one producer: previous Chronik",
        Target::Previous("high"),
        Load::Loop(1),
    ),
    cluster("cluster-lone-kafka", "one producer: Kafka 4.4.0", Target::Kafka(false), Load::Loop(1)),
    cluster("cluster-batches", "big batches: Chronik", Target::Chronik("high"), Load::Batches),
    cluster(
        "cluster-batches-previous",
        "big batches: previous Chronik",
        Target::Previous("high"),
        Load::Batches,
    ),
    cluster("cluster-batches-kafka", "big batches: Kafka 4.4.0", Target::Kafka(false), Load::Batches),
    cluster("cluster-read", "reading: Chronik", Target::Chronik("high"), Load::Read),
    cluster("cluster-read-previous", "reading: previous Chronik", Target::Previous("high"), Load::Read),
    cluster("cluster-read-kafka", "reading: Kafka 4.4.0", Target::Kafka(false), Load::Read),
    secured("tls", "128 producers: Chronik", Target::Chronik("high"), Load::Loop(128)),
    secured("tls-kafka", "128 producers: Kafka 4.4.0", Target::Kafka(false), Load::Loop(128)),
    secured("tls-batches", "big batches: Chronik", Target::Chronik("high"), Load::Batches),
    secured("tls-batches-kafka", "big batches: Kafka 4.4.0", Target::Kafka(false), Load::Batches),
    secured("scram", "connections: Chronik", Target::Chronik("high"), Load::Connections),
    secured("scram-kafka", "connections: Kafka 4.4.0", Target::Kafka(false), Load::Connections),
];

/// The values of `ack` that have a profile of their name.
pub const EARLY_ACKS: [&str; 2] = ["quorum", "replicated"];

/// Settings for Chronik that define the WAL profiles of the rows.
pub fn profiles() -> Vec<String> {
    EARLY_ACKS.map(|ack| format!("chronik.wal.profile.{ack}.ack={ack}")).to_vec()
}

/// One run of one row.
#[derive(Debug, Clone, Serialize)]
pub struct Sample {
    /// Acknowledged or read records per second.
    pub records_per_second: f64,
    /// Median latency, in microseconds.
    pub p50_us: Option<f64>,
    /// 99th percentile, in microseconds.
    pub p99_us: Option<f64>,
    /// What all brokers have used, including the warm-up.
    pub used: Used,
    /// For how many records.
    pub used_for: Option<f64>,
    /// CPU time of the load generator, in microseconds per request.
    pub generator_us_per_request: Option<f64>,
    /// Number of errors that the load generator has seen.
    pub errors: u64,
}

/// The median; `None` without values.
pub fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        odd if odd % 2 == 1 => values.get(middle).copied(),
        _ => Some((values[middle - 1] + values[middle]) / 2.0),
    }
}

/// All runs of one row.
#[derive(Debug, Clone, Serialize)]
pub struct Measured {
    /// The row's key.
    pub key: &'static str,
    /// The row's name.
    pub title: &'static str,
    /// Its runs, in order.
    pub samples: Vec<Sample>,
    /// The pressure on the processors in each of them.
    pub pressures: Vec<Pressure>,
    /// Whether the warm-up has run to its end.
    pub warmed_up: bool,
    /// Whether Chronik's records were read back and found correct.
    pub verified: bool,
    /// The errors of failed runs.
    pub failures: Vec<String>,
}

impl Measured {
    /// A row that has not run yet.
    pub fn of(row: &Row) -> Measured {
        Measured {
            key: row.key,
            title: row.title,
            samples: Vec::new(),
            pressures: Vec::new(),
            warmed_up: false,
            verified: false,
            failures: Vec::new(),
        }
    }

    /// The median of a value over all runs.
    pub fn median(&self, number: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
        median(self.samples.iter().filter_map(number))
    }

    /// The median of the acknowledged records per second.
    pub fn rate(&self) -> Option<f64> {
        self.median(|sample| Some(sample.records_per_second))
    }

    /// The median of what a record costs the brokers.
    pub fn cost(&self, what: impl Fn(&Used) -> Option<f64>) -> Option<f64> {
        self.median(|sample| Some(what(&sample.used)? / sample.used_for?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0]), Some(3.0));
        assert_eq!(median([9.0, 1.0, 5.0]), Some(5.0));
        assert_eq!(median([4.0, 1.0, 2.0, 9.0]), Some(3.0));
    }

    #[test]
    fn the_keys_are_unique() {
        let keys: std::collections::HashSet<_> = ROWS.iter().map(|row| row.key).collect();
        assert_eq!(keys.len(), ROWS.len());
    }
}
