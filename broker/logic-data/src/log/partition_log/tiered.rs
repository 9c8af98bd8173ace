//! A log whose older records are in the tier.
//!
//! ```text
//!   the tier's start         its end
//!   ├───────── tier ─────────┤
//!                  ├──────── this replica ────────┤
//!                  log_start                      log_end
//! ```
//!
//! All records below the tier's end are committed and decided (invariant 26), so a replica may delete them, or begin after them.

use std::sync::Arc;

use chronik_base_protocol::ids::Offset;

use super::PartitionLog;
use crate::log::tiered::state::TierState;
use crate::simulated_bug;

impl PartitionLog {
    /// The partition's state in the tier, as far as this broker knows the metadata.
    pub fn tier(&self) -> Option<&Arc<TierState>> {
        self.tier.as_ref()
    }

    pub fn set_tier(&mut self, tier: Option<Arc<TierState>>) {
        self.tier = tier;
    }

    /// The first offset for clients.
    pub fn first_offset(&self) -> Offset {
        match &self.tier {
            Some(tier) if tier.readable().is_some() => tier.first_offset(),
            Some(tier) => tier.first_offset().max(self.log_start),
            None => self.log_start,
        }
    }

    /// The offset up to which a leader may delete its own records (invariant 27): they are in the tier, or deleted there.
    pub fn deletable_end(&self, is_tier_enabled: bool) -> Offset {
        simulated_bug!(DeletedBeforeUpload => return Offset::MAX);
        match &self.tier {
            Some(tier) => tier.readable().map_or(tier.start, |page| page.extent.end),
            None if is_tier_enabled => self.log_start,
            None => Offset::MAX,
        }
    }

    /// The tier's end, where a new replica begins; `None` if it is not within this log.
    pub fn tiered_end(&self) -> Option<Offset> {
        let end = self.tier.as_ref()?.readable()?.extent.end;
        (self.log_start..=self.log_end).contains(&end).then_some(end)
    }

    /// Whether the tier's last record is not this log's: after an unclean election, or in a restored partition.
    pub fn differs_from_tier(&self) -> bool {
        let Some(tier) = &self.tier else { return false };
        let has_other_epoch = tier.head.as_ref().is_some_and(|head| {
            tier.end() > self.log_start && self.leader_epochs.epoch_for(tier.end() - 1) != head.last_epoch
        });
        self.log_end < tier.used_end() || has_other_epoch
    }

    /// Whether this log cannot lead as it is: it differs from the tier, or lacks markers of transactions that are decided there.
    pub fn awaits_tier(&self) -> bool {
        let Some(tier) = self.tier.as_ref().filter(|_| self.leading().is_none()) else { return false };
        let lacks_markers =
            tier.head.is_some() && self.producers.first_undecided().is_some_and(|first| first < tier.end());
        simulated_bug!(TierEndIgnored => return false);
        self.differs_from_tier() || lacks_markers
    }

    /// Whether readers would miss records that the tier has: the log awaits the tier, or has not flushed all that it
    /// has got from there.
    pub fn lacks_tiered_records(&self) -> bool {
        simulated_bug!(TierEndIgnored => return false);
        self.awaits_tier() || self.tier.as_ref().is_some_and(|tier| self.durable_end() < tier.used_end())
    }
}
