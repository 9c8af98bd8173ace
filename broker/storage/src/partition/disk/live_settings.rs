//! The broker settings of the storage that can change while it runs.

use std::sync::Arc;

use chronik_core::metadata::MetadataImage;
use chronik_core::metadata::config::table::BrokerSetting;
use chronik_core::metadata::tier::SparedRecords;
use chronik_core::{scrub, setting};

/// Broker settings that can change while the broker runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveSettings {
    pub retention_check_ms: u64,
    pub cleaner_backoff_ms: u64,
    pub cleaner_key_bytes: usize,
    pub cleaner_bytes_per_second: u64,
    pub replica_wait_ms: i64,
    pub scrub: scrub::Policy,
    pub feature_level: u16,
    pub has_had_link: bool,
    pub spared_records: Option<SparedRecords>,
}

impl Default for LiveSettings {
    fn default() -> Self {
        LiveSettings::of(&MetadataImage::empty(Arc::default()))
    }
}

impl LiveSettings {
    pub fn of(image: &MetadataImage) -> LiveSettings {
        // The values were validated when they were set.
        let number =
            |setting: &'static BrokerSetting| setting.value(image).parse::<u64>().unwrap_or_default();
        LiveSettings {
            feature_level: image.feature_level(),
            has_had_link: image.next_producer_id() >= chronik_core::log::LINKED_PRODUCER_IDS,
            spared_records: image.tier().spared_records(),
            retention_check_ms: number(setting!("log.retention.check.interval.ms")),
            cleaner_backoff_ms: number(setting!("log.cleaner.backoff.ms")),
            cleaner_key_bytes: usize::try_from(number(setting!("log.cleaner.dedupe.buffer.size")))
                .unwrap_or(usize::MAX),
            cleaner_bytes_per_second: number(setting!("log.cleaner.io.max.bytes.per.second")),
            replica_wait_ms: i64::try_from(number(setting!("chronik.compaction.replica.wait.ms")))
                .unwrap_or(i64::MAX),
            scrub: scrub::Policy {
                // -1 turns the scrub off.
                interval_ms: setting!("chronik.scrub.interval.ms").value(image).parse().unwrap_or_default(),
                bytes_per_second_max: number(setting!("chronik.scrub.bytes.per.second")),
            },
        }
    }
}
