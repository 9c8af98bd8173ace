//! The broker settings of the storage that can change while it runs.

use std::sync::Arc;

use chronik_logic_data::feature_level::DIVIDED_RUNS_LEVEL;
use chronik_logic_data::flow::bypass::BypassMode;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::{ConfigSource, settings};
use chronik_logic_data::metadata::tier::SparedRecords;
use chronik_logic_data::scrub;

/// Broker settings that can change while the broker runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveSettings {
    pub retention_check_ms: u64,
    pub cleaner_backoff_ms: u64,
    pub cleaner_key_bytes: usize,
    pub cleaner_bytes_per_second: u64,
    pub replica_wait_ms: i64,
    pub scrub: scrub::Policy,
    pub bypass: BypassMode,
    /// `None` if it is not set, and follows the disk.
    pub bypass_bytes_min: Option<u64>,
    /// See [`DIVIDED_RUNS_LEVEL`].
    pub divides_runs: bool,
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
        let (bypass_bytes, bypass_bytes_source) = settings::WAL_BYPASS_BYTES.get_from(image, |_| true);
        LiveSettings {
            divides_runs: image.feature_level() >= DIVIDED_RUNS_LEVEL,
            has_had_link: image.next_producer_id() >= chronik_logic_data::log::LINKED_PRODUCER_IDS,
            spared_records: image.tier().spared_records(),
            bypass: settings::WAL_BYPASS.get(image),
            bypass_bytes_min: (bypass_bytes_source != ConfigSource::Default).then_some(bypass_bytes),
            retention_check_ms: settings::LOG_RETENTION_CHECK_INTERVAL_MS.get(image),
            cleaner_backoff_ms: settings::LOG_CLEANER_BACKOFF_MS.get(image),
            cleaner_key_bytes: settings::LOG_CLEANER_DEDUPE_BUFFER_SIZE.get(image),
            cleaner_bytes_per_second: settings::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND.get(image),
            replica_wait_ms: settings::COMPACTION_REPLICA_WAIT_MS.get(image),
            scrub: scrub::Policy {
                // -1 turns the scrub off.
                interval_ms: settings::SCRUB_INTERVAL_MS.get(image),
                bytes_per_second_max: settings::SCRUB_BYTES_PER_SECOND.get(image),
            },
        }
    }
}
