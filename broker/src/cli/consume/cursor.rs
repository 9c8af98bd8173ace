//! Where the reading of one partition begins, continues and ends.

use std::ops::Range;

use anyhow::{Result, ensure};

use super::last;
use super::reader::Reader;
use crate::cli::{offset_at_time, time};

/// A topic's name and a partition's index.
pub type TopicPartition = (String, i32);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    /// All records before this offset have been read.
    pub next: i64,
    /// The leader epoch of the last batch that was read. It reveals a truncation.
    pub leader_epoch: Option<i32>,
}

/// Where to start in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    Earliest,
    Latest,
    Offset(i64),
    BeforeEnd(i64),
    Time(i64),
    Committed(Position),
}

/// Parses a start position as in Kafka's console consumer or kcat.
pub fn start(text: &str) -> Result<Start, String> {
    match text {
        "earliest" | "beginning" => return Ok(Start::Earliest),
        "latest" | "end" => return Ok(Start::Latest),
        _ => {}
    }
    if let Some(time) = text.strip_prefix("s@") {
        return time::parse(time).map(Start::Time).map_err(|e| e.to_string());
    }
    if text.starts_with("e@") {
        return Err("use --before-time to stop at a time".to_owned());
    }
    match text.parse::<i64>() {
        Ok(offset) if text.starts_with('-') => Ok(Start::BeforeEnd(offset.saturating_neg())),
        Ok(offset) => Ok(Start::Offset(offset)),
        Err(_) => Err("expected an offset, `earliest`, `latest`, or -N for the last N records".to_owned()),
    }
}

/// Where to stop in each partition.
#[derive(Debug, Clone, Copy)]
pub struct End {
    /// Whether to wait for new records, instead of stopping at the end that the partition has at first.
    pub waits: bool,
    pub before_offset: Option<i64>,
    /// In milliseconds since 1970.
    pub before_time: Option<i64>,
}

impl End {
    pub const NEVER: End = End { waits: true, before_offset: None, before_time: None };
}

/// Where a partition continues when its offset is not in the log, as with Kafka's `auto.offset.reset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
}

impl OffsetReset {
    pub fn offset_in(self, bounds: &Range<i64>) -> i64 {
        match self {
            OffsetReset::Earliest => bounds.start,
            OffsetReset::Latest => bounds.end,
        }
    }

    pub fn start(self) -> Start {
        match self {
            OffsetReset::Earliest => Start::Earliest,
            OffsetReset::Latest => Start::Latest,
        }
    }
}

/// The offsets of a partition that are left to read.
#[derive(Debug, Clone, Copy)]
pub struct Cursor {
    pub position: Position,
    /// `i64::MAX` if there is no end.
    pub end_offset: i64,
}

impl Cursor {
    /// Asks the leader which offsets `start` and `end` stand for.
    pub async fn locate(reader: &mut Reader, at: &TopicPartition, start: Start, end: End) -> Result<Cursor> {
        let bounds = reader.bounds(at).await?;
        let (topic, partition) = (at.0.as_str(), at.1);
        let at_offset = |next| Position { next, leader_epoch: None };

        let position = match start {
            Start::Earliest => at_offset(bounds.start),
            Start::Latest => at_offset(bounds.end),
            Start::BeforeEnd(records) => at_offset(last::start(reader, at, bounds.clone(), records).await?),
            Start::Time(time) => at_offset(
                offset_at_time(&mut reader.client, topic, partition, time).await?.unwrap_or(bounds.end),
            ),
            Start::Offset(offset) => {
                // An offset in an open transaction is valid, too, although `bounds` ends before it with `read_committed`.
                let end =
                    reader.client.list_offset(topic, partition, chronik_client::Position::Latest).await?;
                let start = bounds.start;
                ensure!(
                    (start..=end).contains(&offset),
                    "offset {offset} is out of range: {topic}-{partition} has offsets {start} to {end}"
                );
                at_offset(offset)
            }
            // Only a fetch can tell whether it is out of range: a new leader's high watermark may still be below it.
            Start::Committed(position) => position,
        };

        let last_end = if end.waits { i64::MAX } else { bounds.end };
        Ok(Cursor { position, end_offset: end.before_offset.unwrap_or(i64::MAX).min(last_end) })
    }

    pub fn is_done(&self) -> bool {
        self.position.next >= self.end_offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_those_of_kafka_and_kcat() {
        for (text, expected) in [
            ("earliest", Start::Earliest),
            ("end", Start::Latest),
            ("17", Start::Offset(17)),
            ("-17", Start::BeforeEnd(17)),
            ("s@1700000000000", Start::Time(1_700_000_000_000)),
        ] {
            assert_eq!(start(text), Ok(expected));
        }
        assert!(start("stored").is_err() && start("1.5").is_err());
    }
}
