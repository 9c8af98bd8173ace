//! The settings by which a topic uses the tier.

use super::{ConfigError, TopicValues};
use crate::log::retention::Retention;
use crate::metadata::MetadataImage;

/// The static setting that names the store.
pub const URL: &str = "chronik.tier.url";
/// The static setting that names the cluster from which a new one is restored.
pub const RESTORE_FROM: &str = "chronik.restore.from";
pub const RESTORE_NAME: &str = "chronik.restore.name";
pub const ENABLE: &str = "remote.storage.enable";
pub const ALL_TOPICS: &str = "chronik.tier.all.topics";
pub const ADOPTED: &str = "chronik.tier.adopted.clusters";

/// A topic's effective settings for the tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiering {
    pub is_enabled: bool,
    /// Whether the tier is enabled, and new records are uploaded.
    pub uploads: bool,
    /// Whether the tier was turned off on the topic itself, with `remote.log.delete.on.disable`.
    pub is_turned_off: bool,
    /// The local retention of records that are in the tier. `None` unless the topic uploads.
    pub local: Option<Retention>,
    /// If uploads are delayed: only what this retention would delete is uploaded.
    pub copy_lag: Option<Retention>,
}

impl Tiering {
    pub(super) fn of(values: TopicValues<'_>) -> Tiering {
        let is_enabled = values.get::<bool>(ENABLE);
        let uploads = is_enabled && !values.get::<bool>("remote.log.copy.disable");

        // Each kind of retention has a special value, `inherits`, that stands for the value of `other`.
        let retention = |prefix: &str, inherits: i64, other: Retention| {
            let ms: i64 = values.get(&format!("{prefix}.ms"));
            let bytes: i64 = values.get(&format!("{prefix}.bytes"));
            Retention {
                max_age_ms: if ms == inherits { other.max_age_ms } else { (ms >= 0).then_some(ms) },
                max_bytes: if bytes == inherits { other.max_bytes } else { u64::try_from(bytes).ok() },
            }
        };
        let total = retention("retention", -1, Retention::default());
        let local = retention("local.retention", -2, total);
        let lag = retention("remote.copy.lag", -1, local);
        let is_delayed = lag != Retention::default() && lag.max_age_ms != Some(0) && lag.max_bytes != Some(0);

        Tiering {
            is_enabled,
            uploads,
            is_turned_off: values.own(ENABLE) == Some(false) && values.get("remote.log.delete.on.disable"),
            local: uploads.then_some(local),
            copy_lag: is_delayed.then_some(lag),
        }
    }

    /// Whether the topic counts for the recovery point. Topics that delay their uploads do not.
    pub fn has_recovery_point(&self) -> bool {
        self.uploads && self.copy_lag.is_none()
    }

    /// Checks that the brokers are not asked to keep more than the `total` of the topic.
    pub fn check_bounds(&self, total: Retention) -> Result<(), ConfigError> {
        fn exceeds<T: Ord>(local: Option<T>, total: Option<T>) -> bool {
            total.is_some_and(|total| local.is_none_or(|local| local > total))
        }
        let Some(local) = self.local else { return Ok(()) };
        let relation = "less than or equal to";
        if exceeds(local.max_age_ms, total.max_age_ms) {
            return Err(ConfigError::OutOfBounds {
                name: "local.retention.ms",
                relation,
                other: "retention.ms",
            });
        }
        if exceeds(local.max_bytes, total.max_bytes) {
            return Err(ConfigError::OutOfBounds {
                name: "local.retention.bytes",
                relation,
                other: "retention.bytes",
            });
        }
        Ok(())
    }
}

/// Whether a cluster-wide setting decides how long records are kept.
pub fn decides_retention(name: &str) -> bool {
    ["retention", "compaction.lag", "cleanup.policy", "tier.grace.period"]
        .iter()
        .any(|part| name.contains(part))
}

/// Whether the broker that holds this image has a store.
pub fn has_store(image: &MetadataImage) -> bool {
    image.local().settings.get(URL).is_some_and(|url| !url.is_empty())
}
