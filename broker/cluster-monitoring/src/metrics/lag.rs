//! The lag of consumer groups. Names and labels are those of kafka_exporter, so that dashboards for it work.

use std::fmt;
use std::sync::Arc;

use chronik_logic_coordinators::group::lag::{GroupLag, age_ms, records, uncommitted_records};
use chronik_logic_data::metadata::MetadataImage;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::series::gauges;

/// The groups that this broker coordinates, at one time.
#[derive(Debug)]
pub struct Lags {
    pub at_ms: i64,
    /// The metadata at that time, which says which topic each name meant.
    pub image: Arc<MetadataImage>,
    pub groups: Vec<GroupLag>,
    /// The number of groups beyond the limit of series.
    pub omitted: usize,
}

#[derive(Debug)]
pub(super) struct LagSeries(pub Arc<Lags>);

impl Collector for LagSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Lags { at_ms, groups, omitted, .. } = &*self.0;
        // `topics` and `partitions` yield the labels and the lags of each group's topics and partitions. They are closures,
        // since each metric iterates again. A series whose value is not known is left out.
        let topics = || {
            groups.iter().flat_map(|group| {
                let labels = |topic| [("consumergroup", group.id.as_str()), ("topic", topic)];
                group.topics.iter().map(move |topic| (labels(topic.name.as_str()), &topic.partitions))
            })
        };
        let partitions = || {
            topics().flat_map(|(labels, partitions)| {
                partitions
                    .iter()
                    .map(move |partition| ((labels, [("partition", partition.index)]), partition))
            })
        };

        gauges(
            &mut encoder,
            ("kafka_consumergroup_members", "Members of a consumer group."),
            groups.iter().map(|group| ([("consumergroup", group.id.as_str())], group.members)),
        )?;

        // By partition.
        gauges(
            &mut encoder,
            ("kafka_consumergroup_current_offset", "The offset that a group has committed."),
            partitions().filter_map(|(labels, partition)| Some((labels, partition.committed?))),
        )?;
        gauges(
            &mut encoder,
            ("kafka_consumergroup_lag", "Offsets from the committed one to the high watermark."),
            partitions().filter_map(|(labels, partition)| Some((labels, partition.records()?))),
        )?;

        // By topic.
        gauges(
            &mut encoder,
            ("kafka_consumergroup_lag_sum", "The lag of a group in all partitions of a topic."),
            topics().filter_map(|(labels, partitions)| Some((labels, records(partitions.iter())?))),
        )?;
        gauges(
            &mut encoder,
            (
                "chronik_consumer_group_lag_seconds",
                "Age of the oldest record that a group has not committed.",
            ),
            topics().filter_map(|(labels, partitions)| {
                Some((labels, age_ms(partitions.iter(), *at_ms)? as f64 / 1e3))
            }),
        )?;
        gauges(
            &mut encoder,
            (
                "chronik_consumer_group_uncommitted_records",
                "Records in the assigned partitions for which a group has no committed offset.",
            ),
            topics()
                .filter(|(_, partitions)| partitions.iter().any(|partition| partition.committed.is_none()))
                .filter_map(|(labels, partitions)| Some((labels, uncommitted_records(partitions.iter())?))),
        )?;

        let help = "Groups without metrics of their lag because of chronik.metrics.lag.series.max.";
        encoder
            .encode_descriptor("chronik_consumer_groups_omitted", help, None, MetricType::Gauge)?
            .encode_gauge(omitted)
    }
}
