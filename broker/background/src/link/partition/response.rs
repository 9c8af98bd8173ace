//! Handles the source's fetch response for one partition: checks that its batches continue the copy, and appends them.

use std::time::Duration;

use bytes::Bytes;
use chronik_client::Connection;
use chronik_controller::LinkReport;
use chronik_core::link::{Mismatch, NewBatches, new_batches};
use chronik_core::metadata::link::DIVERGED_ADVICE;
use chronik_protocol::ids::Offset;
use chronik_protocol::record_batch::{empty_batch, patch_base};
use chronik_storage::clock::{now_ms, steady_ms};
use chronik_storage::lock;
use chronik_storage::partition::waiting::Confirmation;
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{Cursor, PartitionCopy, steady};
use crate::link::copier::Copier;
use crate::link::{markers, rebuilt};

/// How long a source may seem shorter than its copy before the copy fails. That also happens while it elects a leader.
const SHORTER_LIMIT: Duration = Duration::from_secs(30);
const TOMBSTONES_MISSED: &str = "The copy was behind for longer than delete.retention.ms while the source was compacted, so it may have keys that \
                                 the source has deleted. Delete the topic here to copy it anew.";

impl PartitionCopy {
    /// Handles OFFSET_OUT_OF_RANGE: the source lacks the offset of `cursor`, and its log begins at `start`.
    pub fn out_of_range(&self, cursor: &Cursor, start: Offset) {
        if start <= cursor.offset() {
            return self.source_is_shorter(cursor.end);
        }
        if let Some(current) = lock(&self.state).cursor.as_mut().filter(|current| *current == cursor) {
            (current.is_verified, current.source_start) =
                (true, Some(start).filter(|start| *start > cursor.end));
        }
    }

    fn source_is_shorter(&self, end: Offset) {
        let why = format!(
            "the source ends before offset {end}, where the copy ends: it was truncated or created again"
        );
        let since = *lock(&self.state).shorter_since.get_or_insert_with(Instant::now);
        match since.elapsed() < SHORTER_LIMIT {
            true => self.interrupt(Some(format!("In partition {}, {why}.", self.partition.id.partition))),
            false => self.fail(why, DIVERGED_ADVICE),
        }
    }

    /// Notes that the source has sent no records, although it was this partition's turn. The others come first in the next request.
    pub fn note_empty_response(&self) {
        let (mut state, now) = (lock(&self.state), Instant::now());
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
        let is_adjacent = new.ends.is_some_and(|[first, _]| first.base_offset <= cursor.end);
        let batches = match cursor.source_start {
            Some(start) if !is_adjacent => self.skip_to(start, copier, cursor, &new),
            _ => markers::add_missing_aborts(copier, connection, (self, cursor), &new, &data).await?,
        };
        Ok(match batches.filter(|_| self.is_current(copier, cursor)) {
            Some(batches) => self.append(copier, cursor, &data, &new, batches).await,
            None => None,
        })
    }

    /// Whether what was fetched for `cursor` is still wanted.
    fn is_current(&self, copier: &Copier, cursor: &Cursor) -> bool {
        if self.cursor().as_ref() != Some(cursor) {
            return false;
        }
        let is_current = copier.is_active(self.partition.id)
            && self.partition.copied_log(self.epoch).is_some_and(|log| log.end == cursor.end);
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
        let (bytes, mut durable) = (batches.len() as u64, None);
        if !batches.is_empty() {
            if self.may_lack_tombstone(cursor, new) && !self.ensure_warning(TOMBSTONES_MISSED) {
                return None;
            }
            let appended = self.partition.append_copied(self.epoch, batches).await;
            durable = appended
                .inspect_err(|e| {
                    self.interrupt(Some(format!("The copied records cannot be stored here: {e}.")))
                })
                .ok()?;
        }
        copier.copied_bytes.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed);
        let mut state = lock(&self.state);
        let mut next = Cursor { is_verified: true, source_start: None, ..cursor.clone() };
        if let Some([first, last]) = new.ends {
            (next.end, next.last, next.served) = (last.next_offset(), Some(last), Some(Instant::now()));
            state.last = Some(last);
            state.bytes_per_offset = bytes as f64 / (next.end - first.base_offset) as f64;
            state.newest_ms =
                state.newest_ms.max((last.max_timestamp > 0).then(|| steady(last.max_timestamp)));
        }
        if cursor.end == 0 {
            state.up_to_date_ms = Some(steady_ms());
        }
        if copier.follows_retention || cursor.end == 0 {
            state.delete_below =
                state.delete_below.max(data.log_start_offset).max(cursor.source_start.unwrap_or(0));
        }
        state.observe_source_end(next.end, data.high_watermark);
        if state.cursor.as_ref() == Some(cursor) {
            state.cursor = Some(next);
        }
        durable
    }

    /// The batches that continue the log; `None` if the answer does not show that the source continues it.
    async fn select_batches(&self, cursor: &Cursor, data: &PartitionData) -> Option<NewBatches> {
        let mut fetched = data.records.clone().unwrap_or_default();
        if fetched.is_empty() && cursor.source_start == Some(data.high_watermark) {
            // The source has no records, and the log can only grow by a batch.
            fetched = empty_batch(data.high_watermark - 1, self.epoch).into();
        }
        let mut selected = new_batches(&fetched, cursor.end, cursor.last.as_ref());
        if matches!(selected, Err(Mismatch::Differs(_)))
            && self.partition.copied_log(self.epoch)?.start < cursor.end
        {
            let last =
                self.read_last(cursor.end).await.map_err(|e| self.interrupt(Some(e.to_string()))).ok()?;
            if let Some(rest) = spawn_blocking(move || rebuilt::after(&last, &fetched)).await.ok()? {
                selected =
                    new_batches(&rest, cursor.end, None).map(|new| NewBatches { is_verified: true, ..new });
            }
        }
        match selected {
            Ok(new) if new.is_verified || cursor.is_verified && data.high_watermark >= cursor.end => return Some(new),
            // After a restart, the source's high watermark stays behind for as long as it has too few replicas.
            Ok(_) if data.high_watermark < cursor.end => self.interrupt(Some(format!(
                "In partition {}, the source shows fewer records than the copy has. It has too few replicas in sync, or was truncated.",
                self.partition.id.partition
            ))),
            // The response was full before this partition's batch.
            Ok(_) => {}
            Err(e @ Mismatch::Differs(_)) => self.fail(format_args!("{e}: it was truncated or created again"), DIVERGED_ADVICE),
            Err(e @ Mismatch::OldFormat(..)) => self.fail(
                e,
                "Raise message.format.version on the source. Once the old records are deleted there, run `chronik link alter --skip-deleted` and `chronik link retry`. Or exclude the topic, and copy it with MirrorMaker.",
            ),
            Err(e @ Mismatch::Damaged(_)) => self.interrupt(Some(format!("In partition {}, {e}.", self.partition.id.partition))),
        }
        None
    }

    /// The batches to append if the source's log begins after the end of the copy.
    fn skip_to(&self, start: Offset, copier: &Copier, cursor: &Cursor, new: &NewBatches) -> Option<Bytes> {
        let [first, _] = new.ends?;
        let is_backlog = cursor.end == 0 || copier.follows_retention && self.first_offset != Offset::MAX;
        let needed = if is_backlog { self.first_offset.max(cursor.end) } else { cursor.end };
        let is_loss = start.min(first.base_offset) > needed;
        let why = format!(
            "the source has deleted the offsets {} to {} before they were copied",
            if is_loss { needed } else { cursor.end },
            start - 1
        );
        // The markers of open transactions may be among them.
        let markers = self.partition.abort_markers();
        if is_loss && !copier.spec.skip_deleted {
            let name = &copier.name;
            self.fail(why, &format!("To continue without them, run `chronik link alter {name} --skip-deleted` and `chronik link retry {name}`."));
            return None;
        } else if markers.len() as i64 > first.base_offset - cursor.end {
            self.fail(format_args!("{why}, and the outcome of transactions is unknown"), DIVERGED_ADVICE);
            return None;
        }
        // The warning is recorded first, so that no crash can lose it.
        if is_loss && lock(&self.state).skips_from.replace(needed) != Some(needed) {
            let aborted = if markers.is_empty() {
                ""
            } else {
                " The transactions that were open before them count as aborted."
            };
            let warning =
                format!("In partition {}, {why}. They were skipped.{aborted}", self.partition.id.partition);
            self.interrupt(None);
            lock(&self.state).report = Some(LinkReport::Warning(warning));
            return None;
        }
        let mut batches = Vec::new();
        for (offset, marker) in (cursor.end..).zip(markers) {
            let mut batch = marker.batch(now_ms());
            patch_base(&mut batch, offset, self.epoch).ok()?;
            batches.extend(batch);
        }
        batches.extend_from_slice(&new.bytes);
        Some(batches.into())
    }

    /// Whether the source may have removed the tombstone of a record that the copy has.
    fn may_lack_tombstone(&self, cursor: &Cursor, new: &NewBatches) -> bool {
        let (source, state) = (self.source_compaction(), lock(&self.state));
        let horizon_ms = state.source_tombstones.observe(source, now_ms()).horizon_ms(now_ms());
        let is_late =
            state.up_to_date_ms.zip(horizon_ms).is_some_and(|(ms, horizon_ms)| ms < steady(horizon_ms));
        is_late && new.is_compacted && cursor.end > 0
    }
}
