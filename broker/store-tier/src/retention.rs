//! Finds the objects of a partition that retention deletes.

use std::sync::Arc;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{Batches, Crc, latest_record_timestamp};
use chronik_logic_data::log::retention::{Retention, Stretch, deletable};
use chronik_logic_data::tier::Entry;

use crate::{Directory, Reader, TierError};

/// One check of a partition's retention.
pub struct Expiry {
    pub retention: Retention,
    pub now_ms: i64,
    /// The first offset that stays.
    pub start: Offset,
    /// The objects and pages from `start` on.
    pub entries: Vec<Entry>,
    /// The parts of the log after them.
    pub local: Vec<Stretch>,
}

impl Expiry {
    /// Advances `start`, until the first entry is an object that stays.
    ///
    /// # Errors
    /// If the store cannot be read. `start` is valid then, too: a page expires unopened if a later segment was written
    /// before the retention period.
    pub async fn advance(&mut self, reader: &Arc<Reader>, dir: &Directory) -> Result<(), TierError> {
        loop {
            // Pages are opened if possible: those of earlier versions do not show all objects that may have later records.
            self.drop_expired(|entry| !entry.is_page() && !entry.extent.may_have_later_records());
            let Some(first) = self.entries.first().cloned() else { return Ok(()) };

            let inspected = if first.is_page() {
                reader.expand(dir, &first).await.map(|manifest| manifest.0)
            } else if first.extent.may_have_later_records() && self.expired_end(|_| true) >= first.extent.end
            {
                with_record_timestamps(reader, dir, first.clone()).await.map(|checked| vec![checked])
            } else {
                return Ok(());
            };

            match inspected {
                Ok(entries) => drop(self.entries.splice(..1, entries)),
                Err(e) => {
                    let is_lost = |entry: &Entry| e.is_lost_object() && *entry == first;
                    let are_pages_old = self.was_written_before_retention();
                    let is_age_known = |entry: &Entry| {
                        !entry.extent.may_have_later_records() && (are_pages_old || !entry.is_page())
                    };
                    self.drop_expired(|entry| is_age_known(entry) || is_lost(entry));
                    if self.start < first.extent.end {
                        return Err(e);
                    }
                }
            }
        }
    }

    /// Whether all records in the tier arrived longer ago than they are kept. That is so if a later segment did.
    fn was_written_before_retention(&self) -> bool {
        let Some(max_age_ms) = self.retention.max_age_ms else { return false };
        let mut times = self.local.iter().filter_map(|segment| segment.written_ms);
        times.any(|written_ms| self.now_ms.saturating_sub(written_ms) > max_age_ms)
    }

    fn drop_expired(&mut self, is_age_known: impl Fn(&Entry) -> bool) {
        self.start = self.expired_end(is_age_known);
        self.entries.retain(|entry| entry.extent.end > self.start);
    }

    /// Where the log starts after retention. An entry whose age is not known can only be deleted by size.
    fn expired_end(&self, is_age_known: impl Fn(&Entry) -> bool) -> Offset {
        let in_tier = self.entries.iter().map(|entry| {
            let stretch = entry.extent.stretch();
            if is_age_known(entry) { stretch } else { Stretch { max_timestamp: i64::MAX, ..stretch } }
        });
        let stretches: Vec<Stretch> = in_tier.chain(self.local.iter().copied()).collect();
        deletable(&self.retention, &stretches, self.now_ms).unwrap_or(0).max(self.start)
    }
}

/// Downloads an object of an earlier version, and returns its entry with the latest timestamp of its records.
async fn with_record_timestamps(
    reader: &Arc<Reader>,
    dir: &Directory,
    entry: Entry,
) -> Result<Entry, TierError> {
    let mut latest = entry.extent.max_timestamp;
    for chunk in &reader.footer(dir, &entry.object).await?.chunks {
        let bytes = reader.chunk(dir, &entry.object, chunk).await?;
        for (header, range) in Batches::new(&bytes, Crc::Skip).flatten() {
            latest = latest.max(latest_record_timestamp(&header, &bytes[range]));
        }
    }
    Ok(Entry { extent: entry.extent.with_latest(latest), ..entry })
}
