//! Two replicas in memory, which change while they are compared.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::BatchBuilder;
use chronik_client::{Fetched, Refusal, ResponseError};

use super::*;

#[derive(Clone, Default)]
struct Log {
    /// By offset: `key=value`, or only the key of a tombstone. Keys that begin with `tx` are written by producer 7.
    records: BTreeMap<i64, String>,
    start: i64,
    end: i64,
    open_from: Option<i64>,
    aborted: Vec<(i64, i64)>,
    is_down: bool,
}

/// `-` is a record that was compacted away.
fn log(records: &str) -> Log {
    let all = (0..).zip(records.split(' ').map(str::to_owned));
    let end = records.split(' ').count() as i64;
    Log { records: all.filter(|(_, record)| record != "-").collect(), end, ..Log::default() }
}

/// The brokers 1 and 2. They return one record at a time, and have the logs `later` after so many.
struct Fake {
    logs: [Log; 2],
    later: Option<(usize, [Log; 2])>,
}

impl Replicas for Fake {
    async fn fetch(&mut self, broker: i32, offset: i64, _: Isolation) -> Result<ReplicaFetched, ClientError> {
        if let Some((_, later)) = self.later.take_if(|(after, _)| *after == 0) {
            self.logs = later;
        }
        let log = &self.logs[broker as usize - 1];
        if log.is_down || !(log.start..=log.end).contains(&offset) {
            let error =
                if log.is_down { ResponseError::BrokerNotAvailable } else { ResponseError::OffsetOutOfRange };
            return Err(Refusal { what: "fetch".to_owned(), code: error.code(), message: None }.into());
        }
        let mut records = Vec::new();
        if let Some((offset, record)) = log.records.range(offset..).next() {
            let (key, value) =
                record.split_once('=').map_or((&record[..], None), |(k, v)| (k, Some(v.as_bytes())));
            let mut batch = BatchBuilder::new();
            if key.starts_with("tx") {
                batch = batch.producer(ProducerId(7), ProducerEpoch(0), 0).transactional();
            }
            records = batch.record(1_000, Some(key.as_bytes()), value).build().to_vec();
            records[..8].copy_from_slice(&offset.to_be_bytes());
            self.later.iter_mut().for_each(|(after, _)| *after -= 1);
        }
        let fetched =
            Fetched { records: records.into(), high_watermark: log.end, log_start_offset: log.start };
        Ok(ReplicaFetched {
            fetched,
            last_stable_offset: log.open_from.unwrap_or(log.end),
            aborted: log.aborted.clone(),
        })
    }

    async fn latest(&mut self) -> Result<i64, ClientError> {
        Ok(self.logs[0].end)
    }

    async fn refresh(&mut self) {}
}

const PLAIN: Cleanup = Cleanup { is_compacted: false, retention_ms: None, has_size_limit: false };
const COMPACTED: Cleanup = Cleanup { is_compacted: true, ..PLAIN };

async fn compare(cleanup: Cleanup, logs: [Log; 2], later: Option<(usize, [Log; 2])>) -> String {
    let pair = Pair { brokers: [1, 2], from: 0, cleanup, wait: Duration::ZERO, keys_max: 3 };
    match pair.compare(&mut Fake { logs, later }).await {
        Ok(None) => "equal".to_owned(),
        Ok(Some(Difference { offset, what })) => format!("{offset}: {what}"),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn the_first_difference_is_named() {
    let good = || log("a=1 tx=2 c=3");
    for (other, expected) in [
        (good(), "equal"),
        (log("a=1 tx=9 d=3"), "1: the records have different values"),
        (log("a=1 - c=3"), "1: only broker 1 has a record"),
        (
            Log { aborted: vec![(7, 1)], ..good() },
            "1: broker 1 has a committed record, and broker 2 an aborted record",
        ),
        (
            Log { open_from: Some(1), ..good() },
            "1: the last stable offset is 3 on broker 1, and 1 on broker 2",
        ),
        (Log { start: 2, ..good() }, "0: the log start is 0 on broker 1, and 2 on broker 2"),
        (Log { is_down: true, ..good() }, "fetch: BROKER_NOT_AVAILABLE"),
        (log("a=1 tx=2"), "fetch: OFFSET_OUT_OF_RANGE"),
    ] {
        assert_eq!(compare(PLAIN, [good(), other], None).await, expected);
    }
}

#[tokio::test]
async fn retention_and_deletion_are_no_difference() {
    let from = |start| Log { start, ..log("a=1 b=2 c=3 d=4") };
    let keeping = |ms| Cleanup { retention_ms: Some(ms), ..PLAIN };
    assert_eq!(compare(keeping(1), [from(0), from(2)], None).await, "equal");
    assert!(compare(keeping(i64::MAX), [from(0), from(2)], None).await.contains("log start"));
    assert!(compare(keeping(1), [from(2), from(0)], None).await.contains("log start"));
    for after in 1..6 {
        assert_eq!(compare(PLAIN, [from(0), from(0)], Some((after, [from(3), from(3)]))).await, "equal");
    }
}

#[tokio::test]
async fn compacted_replicas_are_compared_by_the_last_value_of_each_key() {
    let back = "0: this is the last value of the key \"a\" on broker 2, but not on broker 1";
    for (first, second, expected) in [
        ("a=1 a=2 b=1 b z=1", "- a=2 - - z=1", "equal"),
        ("- - z=1", "a=1 - z=1", back),
        ("a=1 a z=1", "a=1 - z=1", back),
        // More keys than fit at once.
        ("- - b=1 c=1 d=1 e=1 f=1 g=1 h=1 i=1", "a=1 - b=1 c=1 d=1 e=1 f=1 g=1 h=1 i=1", back),
    ] {
        assert_eq!(compare(COMPACTED, [log(first), log(second)], None).await, expected, "{first}");
    }
}

#[tokio::test]
async fn compaction_during_the_comparison_is_no_difference() {
    for after in 1..8 {
        // A value is replaced, and a tombstone comes and goes.
        let (before, later) = (log("a=1 b=1 c=1 z=1"), log("- - c=1 z=1 a=2 - z=2"));
        let slower = log("a=1 b=1 c=1 z=1 a=2 b z=2");
        for first in [later.clone(), slower] {
            let later = Some((after, [first, later.clone()]));
            assert_eq!(compare(COMPACTED, [before.clone(), before.clone()], later).await, "equal", "{after}");
        }
    }
}
