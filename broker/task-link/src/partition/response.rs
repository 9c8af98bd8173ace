//! Handles the source's fetch response for one partition: checks that its batches continue the copy, and appends them.
//!
//! A copy that is *interrupted* is not fetched until it is opened again, while one that *fails* is reported to the active
//! controller. A cursor or a response is *verified* if the source was seen to continue the copy: it has the copy's last
//! batch, or has removed it.
//!
//! The *source* is the cluster that a link copies from, and the *copy* is the partition here, with the same offsets. Its
//! *cursor* says where it ends and what to fetch next. A copy *follows retention* if it deletes what the source deletes.

use std::time::Duration;

use bytes::Bytes;
use chronik_base_clock::{now_ms, steady_ms};
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{empty_batch, patch_base};
use chronik_base_threads::lock;
use chronik_client::Connection;
use chronik_logic_controller::LinkReport;
use chronik_logic_data::link::{Mismatch, NewBatches, new_batches};
use chronik_logic_data::metadata::link::DIVERGED_ADVICE;
use chronik_store_disk::partition::waiting::Confirmation;
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{Cursor, PartitionCopy, steady};
use crate::copier::Copier;
use crate::{markers, rebuilt};

/// How long a source may seem shorter than its copy before the copy fails. That also happens while it elects a leader.
const SHORTER_LIMIT: Duration = Duration::from_secs(30);
/// A copy's `first_offset` if the source's offsets were not known when the topic was linked.
const UNKNOWN_FIRST_OFFSET: Offset = Offset::MAX;
const OLD_FORMAT_ADVICE: &str = "Raise message.format.version on the source. Once the old records are \
                                 deleted there, run `chronik link alter --skip-deleted` and `chronik link \
                                 retry`. Or exclude the topic, and copy it with MirrorMaker.";
const TOMBSTONES_MISSED: &str = "The copy was behind for longer than delete.retention.ms while the source \
                                 was compacted, so it may have keys that the source has deleted. Delete \
                                 the topic here to copy it anew.";

impl PartitionCopy {
    /// Handles OFFSET_OUT_OF_RANGE: the source lacks the offset of `cursor`, and its log begins at `start`.
    pub fn out_of_range(&self, cursor: &Cursor, start: Offset) {
        if start <= cursor.offset() {
            return self.source_is_shorter(cursor.end);
        }
        if let Some(current) = lock(&self.state).cursor.as_mut().filter(|current| *current == cursor) {
            current.is_verified = true;
            current.source_start = Some(start).filter(|start| *start > cursor.end);
        }
    }

    fn source_is_shorter(&self, end: Offset) {
        let why = format!(
            "the source ends before offset {end}, where the copy ends: it was truncated or created again"
        );
        let since = *lock(&self.state).shorter_since.get_or_insert_with(Instant::now);
        if since.elapsed() < SHORTER_LIMIT {
            self.interrupt(Some(format!("In partition {}, {why}.", self.partition.id.partition)));
        } else {
            self.fail(why, DIVERGED_ADVICE);
        }
    }

    /// Notes that a fetch is about to be sent.
    pub fn note_request(&self) {
        lock(&self.state).requested_ms = steady_ms();
    }

    /// Notes that the source has sent no records, although it was this partition's turn. The others come first in the
    /// next request.
    pub fn note_empty_response(&self) {
        let mut state = lock(&self.state);
        let now = Instant::now();
        if let Some(cursor) = &mut state.cursor {
            cursor.served = Some(now);
            state.unserved_since.get_or_insert(now);
        }
    }

    /// Appends the batches that the source has sent for `cursor`. The confirmation resolves when they are durable.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn handle_response(
        &self,
        copier: &Copier,
        connection: &mut Connection,
        cursor: &Cursor,
        data: PartitionData,
    ) -> anyhow::Result<Option<Confirmation>> {
        if !self.is_current(copier, cursor) {
            return Ok(None);
        }
        let Some(new) = self.select_batches(cursor, &data).await else { return Ok(None) };
        if new.is_verified || data.high_watermark <= cursor.offset() {
            lock(&self.state).unserved_since = None;
        }

        // Offsets that the source has removed may have held the markers of transactions that are open here.
        let is_adjacent = new.ends.is_some_and(|[first, _]| first.base_offset <= cursor.end);
        let batches = match cursor.source_start {
            Some(start) if !is_adjacent => self.skip_to(start, copier, cursor, &new),
            _ => markers::add_missing_aborts(copier, connection, self, cursor, &new, &data).await?,
        };

        // The link may have been paused during the steps above.
        match batches {
            Some(batches) if self.is_current(copier, cursor) => {
                Ok(self.append(copier, cursor, &data, &new, batches).await)
            }
            _ => Ok(None),
        }
    }

    /// Whether what was fetched for `cursor` is still wanted.
    fn is_current(&self, copier: &Copier, cursor: &Cursor) -> bool {
        if self.cursor().as_ref() != Some(cursor) {
            return false;
        }
        let is_current = copier.is_active(self.partition.id)
            && self.partition.linked().copied_log(self.epoch).is_some_and(|log| log.end == cursor.end);
        if !is_current {
            self.interrupt(None);
        }
        is_current
    }

    /// Appends `batches`, which are those of `new` with any added markers, and advances the cursor.
    async fn append(
        &self,
        copier: &Copier,
        cursor: &Cursor,
        data: &PartitionData,
        new: &NewBatches,
        batches: Bytes,
    ) -> Option<Confirmation> {
        let bytes = batches.len() as u64;
        let mut durable = None;
        if !batches.is_empty() {
            if self.may_lack_tombstone(cursor, new) && !self.ensure_warning(TOMBSTONES_MISSED) {
                return None;
            }
            match self.partition.linked().append_copied(self.epoch, batches).await {
                Ok(confirmation) => durable = confirmation,
                Err(e) => {
                    self.interrupt(Some(format!("The copied records cannot be stored here: {e}.")));
                    return None;
                }
            }
        }

        copier.copied_bytes.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed);
        self.advance_cursor(copier, cursor, data, new, bytes);
        durable
    }

    /// Notes that `new` was appended, with this many bytes, and what the source's answer says about the lag.
    fn advance_cursor(
        &self,
        copier: &Copier,
        cursor: &Cursor,
        data: &PartitionData,
        new: &NewBatches,
        bytes: u64,
    ) {
        let mut state = lock(&self.state);
        let mut next = Cursor { is_verified: true, source_start: None, ..cursor.clone() };
        if let Some([first, last]) = new.ends {
            next.end = last.next_offset();
            next.last = Some(last);
            next.served = Some(Instant::now());
            state.last = Some(last);
            state.bytes_per_offset = bytes as f64 / (next.end - first.base_offset) as f64;
            state.newest_ms =
                state.newest_ms.max((last.max_timestamp > 0).then(|| steady(last.max_timestamp)));
        }

        // An empty copy has no records whose tombstones it could miss, and begins where the source does.
        if cursor.end == 0 {
            state.up_to_date_ms = Some(state.requested_ms);
        }
        if copier.follows_retention || cursor.end == 0 {
            state.delete_below =
                state.delete_below.max(data.log_start_offset).max(cursor.source_start.unwrap_or(0));
        }
        state.observe_source_end(next.end, data.high_watermark);

        // If the copy was interrupted during the append, it stays so.
        if state.cursor.as_ref() == Some(cursor) {
            state.cursor = Some(next);
        }
    }

    /// The batches that continue the log; `None` if the answer does not show that the source continues it.
    async fn select_batches(&self, cursor: &Cursor, data: &PartitionData) -> Option<NewBatches> {
        let mut fetched = data.records.clone().unwrap_or_default();
        if fetched.is_empty() && cursor.source_start == Some(data.high_watermark) {
            // The source has deleted all its records, and ends after the copy. The log here can only reach that end by an
            // append, so an empty batch stands in for the source's last offset.
            fetched = empty_batch(data.high_watermark - 1, self.epoch).into();
        }

        let mut selected = new_batches(&fetched, cursor.end, cursor.last.as_ref());

        // Some servers rebuild their batches for each fetch, so one that differs may still have the same records. They are
        // compared with those of the copy's last batch, unless the log here no longer has it.
        if matches!(selected, Err(Mismatch::Differs(_)))
            && self.partition.linked().copied_log(self.epoch)?.start < cursor.end
        {
            let last =
                self.read_last(cursor.end).await.map_err(|e| self.interrupt(Some(e.to_string()))).ok()?;
            if let Some(rest) = spawn_blocking(move || rebuilt::after(&last, &fetched)).await.ok()? {
                selected =
                    new_batches(&rest, cursor.end, None).map(|new| NewBatches { is_verified: true, ..new });
            }
        }

        let partition = self.partition.id.partition;
        match selected {
            // An earlier verification counts only while the source is not shorter than the copy.
            Ok(new) if new.is_verified || cursor.is_verified && data.high_watermark >= cursor.end => {
                return Some(new);
            }
            // After a restart, the source's high watermark stays behind for as long as it has too few replicas.
            Ok(_) if data.high_watermark < cursor.end => self.interrupt(Some(format!(
                "In partition {partition}, the source shows fewer records than the copy has. It has too \
                 few replicas in sync, or was truncated."
            ))),
            // The response was full before this partition's batch.
            Ok(_) => {}
            Err(e @ Mismatch::Differs(_)) => {
                self.fail(format_args!("{e}: it was truncated or created again"), DIVERGED_ADVICE)
            }
            Err(e @ Mismatch::OldFormat(..)) => self.fail(e, OLD_FORMAT_ADVICE),
            Err(e @ Mismatch::Damaged(_)) => self.interrupt(Some(format!("In partition {partition}, {e}."))),
        }
        None
    }

    /// The batches to append if the source's log begins at `start`, after the end of the copy: an abort marker for each
    /// open transaction, and then `new`. `None` if `new` is empty, the copy fails, or a warning has to be stored first.
    fn skip_to(&self, start: Offset, copier: &Copier, cursor: &Cursor, new: &NewBatches) -> Option<Bytes> {
        let [first, _] = new.ends?;

        let needed = self.first_needed_offset(copier, cursor);
        let lost_from = needed.filter(|needed| *needed < start.min(first.base_offset));
        let why = format!(
            "the source has deleted the offsets {} to {} before they were copied",
            lost_from.unwrap_or(cursor.end),
            start - 1
        );

        // The deleted offsets may have held the markers of open transactions, so these transactions are aborted here.
        let markers = self.partition.linked().abort_markers();
        if lost_from.is_some() && !copier.spec.skip_deleted {
            let name = &copier.name;
            self.fail(
                why,
                &format!(
                    "To continue without them, run `chronik link alter {name} --skip-deleted` and \
                     `chronik link retry {name}`."
                ),
            );
            return None;
        }
        // Each abort marker needs one of the skipped offsets.
        if markers.len() as i64 > first.base_offset - cursor.end {
            self.fail(format_args!("{why}, and the outcome of transactions is unknown"), DIVERGED_ADVICE);
            return None;
        }

        // A loss takes two attempts, so that no crash can lose its warning. The first stops the copy until the warning is
        // stored. The second finds that this loss was reported, and goes on.
        if let Some(lost_from) = lost_from {
            let last_reported = lock(&self.state).skips_from.replace(lost_from);
            if last_reported != Some(lost_from) {
                self.interrupt_to_warn_of_loss(&why, markers.len());
                return None;
            }
        }

        // The open transactions are aborted in the skipped offsets.
        let mut batches = Vec::new();
        for (offset, marker) in (cursor.end..).zip(markers) {
            let mut batch = marker.batch(now_ms());
            patch_base(&mut batch, offset, self.epoch).ok()?;
            batches.extend(batch);
        }
        batches.extend_from_slice(&new.bytes);
        Some(batches.into())
    }

    /// The first offset whose deletion on the source is a loss for the copy; `None` if the copy may begin anywhere.
    ///
    /// That is usually the copy's end, but the source need not keep the records below `first_offset`, which was fixed when
    /// the topic was linked. If the source's log then went from 100 to 500:
    /// - A copy that follows retention needs the records from 500 on. It would delete the older ones with the source anyway.
    /// - Any other copy needs those from 100 on, and may skip nothing once it has begun.
    fn first_needed_offset(&self, copier: &Copier, cursor: &Cursor) -> Option<Offset> {
        let is_empty = cursor.end == 0;
        if self.first_offset == UNKNOWN_FIRST_OFFSET {
            return if is_empty { None } else { Some(cursor.end) };
        }

        let may_skip = is_empty || copier.follows_retention;
        Some(if may_skip { self.first_offset.max(cursor.end) } else { cursor.end })
    }

    /// Interrupts the copy, and leaves a warning about skipped records for the active controller to store.
    fn interrupt_to_warn_of_loss(&self, why: &str, open_transactions: usize) {
        let aborted = if open_transactions == 0 {
            ""
        } else {
            " The transactions that were open before them count as aborted."
        };
        let warning =
            format!("In partition {}, {why}. They were skipped.{aborted}", self.partition.id.partition);
        self.interrupt(None);
        lock(&self.state).report = Some(LinkReport::Warning(warning));
    }

    /// Whether the source may have removed the tombstone of a record that the copy has.
    fn may_lack_tombstone(&self, cursor: &Cursor, new: &NewBatches) -> bool {
        let source = self.source_compaction();
        let state = lock(&self.state);
        let horizon_ms = state.source_tombstones.observe(source, now_ms()).horizon_ms(now_ms());
        let is_late =
            state.up_to_date_ms.zip(horizon_ms).is_some_and(|(ms, horizon_ms)| ms < steady(horizon_ms));
        is_late && new.is_compacted && cursor.end > 0
    }
}
