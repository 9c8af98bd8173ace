//! The settings of a share group that the leaders of its partitions need.

use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::groups::{self, OffsetReset};

/// The settings of one share group. The comments give Kafka's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareConfig {
    /// `share.record.lock.duration.ms`
    pub lock_ms: i32,
    /// `share.delivery.count.limit`
    pub deliveries_max: i16,
    /// `share.partition.max.record.locks`: the size of the window, in offsets.
    pub window: i64,
    /// `share.isolation.level`
    pub reads_committed: bool,
    /// `share.renew.acknowledge.enable`
    pub may_renew: bool,
    /// `share.auto.offset.reset`
    pub reset: OffsetReset,
    /// `errors.deadletterqueue.topic.name`
    pub dead_letter_topic: Option<String>,
    /// `errors.deadletterqueue.copy.record.enable`
    pub copies_dead_letters: bool,
}

impl ShareConfig {
    pub fn of(image: &MetadataImage, group: &str) -> ShareConfig {
        let number = |name| groups::number(image, group, name);
        let text = |name| groups::value::<String>(image, group, name);
        ShareConfig {
            lock_ms: number("share.record.lock.duration.ms"),
            deliveries_max: i16::try_from(number("share.delivery.count.limit")).unwrap_or(i16::MAX),
            window: number("share.partition.max.record.locks").into(),
            reads_committed: text("share.isolation.level") == "read_committed",
            may_renew: groups::value(image, group, "share.renew.acknowledge.enable"),
            reset: groups::value(image, group, "share.auto.offset.reset"),
            dead_letter_topic: Some(text("errors.deadletterqueue.topic.name"))
                .filter(|name| !name.is_empty()),
            copies_dead_letters: groups::value(image, group, "errors.deadletterqueue.copy.record.enable"),
        }
    }
}
