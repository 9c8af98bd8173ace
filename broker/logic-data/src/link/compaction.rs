//! Which tombstones a source may have removed. A copy that has missed one keeps a deleted key.

use serde::{Deserialize, Serialize};

use super::SourceSetting;

/// The settings by which the source compacts a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceCompaction {
    pub is_enabled: bool,
    pub delete_retention_ms: i64,
}

impl SourceCompaction {
    /// `None` if the source does not show these settings.
    pub fn of(settings: &[SourceSetting]) -> Option<SourceCompaction> {
        let value = |name: &str| Some(&settings.iter().find(|setting| setting.name == name)?.value);
        let ms: i64 = value("delete.retention.ms")?.parse().ok()?;
        // Redpanda has -1 for no limit.
        let delete_retention_ms = if ms < 0 { i64::MAX } else { ms };
        Some(SourceCompaction {
            is_enabled: value("cleanup.policy")?.contains("compact"),
            delete_retention_ms,
        })
    }
}

/// What a link has seen of a topic's compaction. A longer retention does not bring back what a shorter one has removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TombstoneRetention {
    /// The last `delete.retention.ms`; `None` without compaction.
    retention_ms: Option<i64>,
    /// Earlier settings may have removed the tombstones from before this time.
    removed_before_ms: Option<i64>,
}

impl TombstoneRetention {
    pub fn is_default(&self) -> bool {
        *self == TombstoneRetention::default()
    }

    /// The state after reading these settings from the source. The previous settings may have applied until now.
    pub fn observe(self, compaction: SourceCompaction, now_ms: i64) -> TombstoneRetention {
        let retention_ms = compaction.is_enabled.then_some(compaction.delete_retention_ms);
        if retention_ms == self.retention_ms {
            return self;
        }
        TombstoneRetention { retention_ms, removed_before_ms: self.horizon_ms(now_ms) }
    }

    /// The source may have removed the tombstones that were written before this time. `None` if it has never been compacted.
    pub fn horizon_ms(&self, now_ms: i64) -> Option<i64> {
        self.removed_before_ms.max(self.retention_ms.map(|ms| now_ms.saturating_sub(ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_setting_counts_until_another_one_is_seen() {
        let settings = |is_enabled, delete_retention_ms| SourceCompaction { is_enabled, delete_retention_ms };
        assert!(TombstoneRetention::default().observe(settings(false, 10), 100).is_default());
        let short = TombstoneRetention::default().observe(settings(true, 10), 100);
        assert_eq!(short.observe(settings(true, 10), 200), short);
        assert_eq!(short.horizon_ms(200), Some(190));
        let raised = short.observe(settings(true, 1000), 200);
        assert_eq!([300, 2000].map(|ms| raised.horizon_ms(ms)), [Some(190), Some(1000)]);
        assert_eq!(short.observe(settings(false, 10), 200).horizon_ms(2000), Some(190));
    }
}
