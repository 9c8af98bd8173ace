//! The metrics of links.

use std::fmt;

use chronik_logic_data::link::status::{Lag, State};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::series::{counters, gauges};

/// One link. Lag and bytes are those of the partitions that this broker leads and copies.
#[derive(Debug)]
pub struct LinkMetrics {
    pub name: String,
    pub lag: Lag,
    pub copied_bytes: u64,
    pub problems: usize,
    pub warnings: usize,
    pub topics: [(State, usize); State::ALL.len()],
}

#[derive(Debug)]
pub struct LinkSeries(pub Vec<LinkMetrics>);

impl Collector for LinkSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let per_link = |value: fn(&LinkMetrics) -> f64| {
            self.0.iter().map(move |link| ([("link", link.name.as_str())], value(link)))
        };

        gauges(
            &mut encoder,
            ("chronik_link_lag_records", "Offsets that a link has not copied yet."),
            per_link(|link| link.lag.records as f64),
        )?;
        gauges(
            &mut encoder,
            ("chronik_link_lag_bytes", "Estimated bytes that a link has not copied yet."),
            per_link(|link| link.lag.bytes as f64),
        )?;
        gauges(
            &mut encoder,
            ("chronik_link_lag_seconds", "How far a link's copy is behind its source, in seconds."),
            per_link(|link| link.lag.ms as f64 / 1e3),
        )?;

        gauges(
            &mut encoder,
            ("chronik_link_problems", "Partitions, topics and groups that a link cannot copy."),
            per_link(|link| link.problems as f64),
        )?;
        gauges(
            &mut encoder,
            ("chronik_link_warnings", "Copied topics that may differ from their source."),
            per_link(|link| link.warnings as f64),
        )?;
        gauges(
            &mut encoder,
            ("chronik_link_topics", "The topics of a link, by state."),
            self.0.iter().flat_map(|link| {
                link.topics
                    .map(|(state, count)| ([("link", link.name.as_str()), ("state", state.name())], count))
            }),
        )?;

        counters(
            &mut encoder,
            ("chronik_link_copied_bytes", "Bytes of records that a link has copied."),
            self.0.iter().map(|link| ([("link", link.name.as_str())], link.copied_bytes)),
        )
    }
}
