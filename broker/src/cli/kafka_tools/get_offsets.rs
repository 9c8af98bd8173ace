//! `kafka-get-offsets`.

use std::io::Write;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use chronik_client::Position;
use clap::Args;
use regex::Regex;

use super::connection::ConnectionOptions;
use super::{CommandLine, topic_pattern};
use crate::cli::{escape, runtime, unless_deleted};

const ALL_PARTITIONS: Range<i32> = 0..i32::MAX;

/// Print an offset of each partition, with the usual options of Kafka's tool
#[derive(Debug, Args)]
struct Options {
    /// Topics, as a regular expression [default: all]
    #[arg(long)]
    topic: Option<String>,
    /// Partitions, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Topics with their partitions, such as orders:1,payments.*:0-3
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = selector)]
    #[arg(conflicts_with_all = ["topic", "partitions"])]
    topic_partitions: Vec<Selector>,
    /// latest (-1), earliest (-2), max-timestamp (-3), earliest-local (-4), or milliseconds since 1970
    #[arg(long, default_value = "latest", allow_negative_numbers = true, value_parser = position)]
    time: Position,
    /// Leave out internal topics
    #[arg(long)]
    exclude_internal_topics: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

#[derive(Debug, Clone)]
struct Selector {
    topics: Regex,
    partitions: Range<i32>,
}

/// Parses `TOPICS`, `TOPICS:PARTITION` or `TOPICS:FROM-TO`, where `TO` is excluded and each part may be empty.
fn selector(text: &str) -> Result<Selector> {
    let (topics, partitions) = text.split_once(':').unwrap_or((text, ""));
    let bound = |number: &str, otherwise: i32| match number {
        "" => Ok(otherwise),
        _ => number.parse::<i32>().with_context(|| format!("{number:?} is not a partition")),
    };
    let partitions = match partitions.split_once('-') {
        Some((from, to)) => bound(from, 0)?..bound(to, i32::MAX)?,
        None if partitions.is_empty() => ALL_PARTITIONS,
        None => one(bound(partitions, 0)?),
    };
    Ok(Selector { topics: topic_pattern(if topics.is_empty() { ".*" } else { topics })?, partitions })
}

fn one(partition: i32) -> Range<i32> {
    partition..partition.saturating_add(1)
}

fn position(text: &str) -> Result<Position> {
    Ok(match text {
        "latest" | "-1" => Position::Latest,
        "earliest" | "-2" => Position::Earliest,
        "max-timestamp" => Position::Time(-3),
        "earliest-local" => Position::Time(-4),
        "latest-tiered" => Position::Time(-5),
        _ => Position::Time(text.parse().context("expected latest, earliest, or milliseconds since 1970")?),
    })
}

impl Options {
    fn selectors(&self) -> Result<Vec<Selector>> {
        if !self.topic_partitions.is_empty() {
            return Ok(self.topic_partitions.clone());
        }

        let topics = topic_pattern(self.topic.as_deref().unwrap_or(".*"))?;
        let mut ranges: Vec<Range<i32>> = self.partitions.iter().copied().map(one).collect();
        if ranges.is_empty() {
            ranges.push(ALL_PARTITIONS);
        }
        Ok(ranges.into_iter().map(|partitions| Selector { topics: topics.clone(), partitions }).collect())
    }
}

pub fn run(line: CommandLine) -> Result<()> {
    let options: Options = line.parse()?;
    let selectors = options.selectors()?;
    let is_selected = |(topic, partition): &(&str, i32)| {
        selectors
            .iter()
            .any(|selector| selector.topics.is_match(topic) && selector.partitions.contains(partition))
    };

    runtime()?.block_on(async {
        let mut client = options.connection.connect().await?;
        let mut topics = client.cluster(None).await?.topics;
        topics.retain(|topic| !(options.exclude_internal_topics && topic.internal));
        let all =
            topics.iter().flat_map(|topic| topic.partitions.iter().map(|p| (topic.name.as_str(), p.index)));
        let mut partitions: Vec<(&str, i32)> = all.filter(is_selected).collect();
        partitions.sort_unstable();
        ensure!(!partitions.is_empty(), "Could not match any topic-partitions with the specified filters");

        let mut out = escape::stdout();
        for (topic, partition) in partitions {
            // It is negative if no record is that new.
            let offset = unless_deleted(client.list_offset(topic, partition, options.time).await)?;
            if let Some(offset @ 0..) = offset {
                writeln!(out, "{topic}:{partition}:{offset}")?;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_selected_by_a_number_or_a_range() {
        for (text, partitions) in
            [("a", ALL_PARTITIONS), ("a:2", 2..3), ("a:1-3", 1..3), (":-2", 0..2), ("a:4-", 4..i32::MAX)]
        {
            let found = selector(text).unwrap();
            assert!(found.topics.is_match("a") && found.partitions == partitions, "{text}");
        }
        assert!(selector("a:x").is_err());
    }
}
