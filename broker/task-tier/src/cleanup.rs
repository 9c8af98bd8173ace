//! A leader's retention in the tier, and the sweep that deletes objects after the grace period.
//!
//! An *entry* describes one object, or a *page* of several. *Spared* records are restored ones, for which retention is
//! paused.

use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_logic_data::log::retention::Retention;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::tier::{Entry, Mark, TierOp, TierState};
use chronik_store_disk::handle::Logs;
use chronik_store_tier::{Expiry, Garbage};
use tokio::time::{Instant, sleep};

use super::Failure;
use super::leaders::PartitionLeader;

/// The first check happens at most this long after the election, and the interval is read again as often.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The tier's entries, as far as they are known without the store: the newest page, and before it the `oldest` object
/// from the last check if that is still the first.
fn known_entries(state: &TierState, oldest: Option<Entry>) -> Vec<Entry> {
    let Some(page) = state.readable() else { return Vec::new() };
    match oldest {
        Some(first) if (state.start + 1..page.extent.end).contains(&first.extent.end) => {
            let rest = Entry { extent: page.extent.after(&first.extent), ..page.clone() };
            vec![first, rest]
        }
        Some(only) if only.object == page.object => vec![only],
        _ => vec![page.clone()],
    }
}

impl PartitionLeader {
    /// Applies retention and sweeps at intervals. Runs until it is dropped.
    pub(super) async fn clean_up(&self) {
        let mut oldest = None;
        let mut checked: Option<Instant> = None;
        loop {
            let every = Duration::from_millis(self.tier.setting(settings::LOG_RETENTION_CHECK_INTERVAL_MS));
            sleep(every.clamp(PAUSE_MIN, PAUSE_MAX)).await;
            if checked.is_some_and(|at| at.elapsed() < every) {
                continue;
            }
            checked = Some(Instant::now());

            if let Err(e) = self.apply_retention(&mut oldest).await {
                self.tier.failed(format_args!("apply retention to {}", self.partition.name()), &e);
            }
            if let Err(e) = self.sweep().await {
                self.tier.failed(format_args!("delete old objects of {}", self.partition.name()), &e);
            }
        }
    }

    /// Commits a new start offset of the tier if retention deletes records. `oldest` caches the entry of the first object
    /// between calls: the store is not read as long as that object stays.
    async fn apply_retention(&self, oldest: &mut Option<Entry>) -> Result<(), Failure> {
        let retention = self.partition.settings().topic.retention();
        // The default retention has no limits, and so deletes nothing.
        let Some(state) = self.partition.tier().filter(|_| retention != Retention::default()) else {
            return Ok(());
        };

        if self.partition.retention().has_spared_records() {
            return Ok(());
        }

        // Retention applies to the whole log: the records that can be read from the tier, and the `local` ones after them.
        let page = state.readable();
        let readable_end = page.map_or(state.start, |page| page.extent.end);
        let local = self.partition.retention().stretches_from(readable_end).await?;
        let entries = known_entries(&state, oldest.take());
        // This time follows a forward jump of the clock only after a delay, in which a wrong clock can be corrected.
        let now_ms = self.tier.logs.clock().retention_ms();
        let mut expiry = Expiry { retention, now_ms, start: state.start, entries, local };
        // The new start is valid also after an error, which is therefore returned last.
        let expanded = expiry.advance(&self.tier.reader, &self.directory(&state)).await;

        let start = expiry.start;
        let first = expiry.entries.first();
        *oldest = first.filter(|first| !first.is_page()).cloned();

        // The position counts the bytes before the first object that stays. It can advance without the start offset, since
        // a start can be committed without its position.
        let position = first.map(|first| first.extent.base_position);
        if start > state.start || position > page.map(|page| page.extent.base_position) {
            self.commit(TierOp::Start { offset: start, position }).await?;
            let partition = self.partition.name();
            tracing::debug!(partition, "retention deletes the records before offset {start}");
        }
        Ok(expanded?)
    }

    /// Deletes the garbage of the last mark if its grace period is over, and takes the next mark.
    async fn sweep(&self) -> Result<(), Failure> {
        let Some(state) = self.partition.tier() else { return Ok(()) };
        match &state.mark {
            None if state.is_marked => return Ok(()),
            None => {}
            Some(mark) if self.tier.is_grace_over(mark.at_ms) && self.tier.may_write() => {
                self.delete_garbage(&state, mark).await?
            }
            Some(_) => return Ok(()),
        }

        self.commit(TierOp::Mark { swept_ms: state.mark.as_ref().map(|mark| mark.at_ms), now_ms: now_ms() })
            .await
    }

    async fn delete_garbage(&self, state: &TierState, mark: &Mark) -> Result<(), Failure> {
        let tier = &self.tier;
        let mut are_backups_checked = false;
        let _permit = tier.sweeps.acquire().await;

        for (prefix, ownership) in tier.own_prefixes() {
            let mut garbage = Garbage::new(&tier.reader, &self.directory(state), mark, &prefix, ownership)?;
            while let Some(keys) = garbage.next_page().await? {
                // The check costs a listing of the backups, so it is made only if there is garbage, and once.
                if !keys.is_empty() && !are_backups_checked {
                    if !tier.are_all_backups_since(mark.offset).await? {
                        return Err(Failure::Stale("a backup of the metadata may refer to them".to_string()));
                    }
                    are_backups_checked = true;
                }
                tier.store.delete(&keys).await?;
            }
        }
        Ok(())
    }
}
