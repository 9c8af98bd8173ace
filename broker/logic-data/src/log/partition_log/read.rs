//! Finds out where the records for a fetch or a search by timestamp are: in memory, in the WAL, or in segments.

use chronik_base_protocol::ids::Offset;

use super::PartitionLog;
use crate::log::read::{
    FirstBatch, OffsetOutOfRange, ReadPlan, ReadRequest, ReadUpTo, TimestampPlan, find_timestamp,
};
use crate::log::tail::{Run, trim_run};

impl PartitionLog {
    /// Plans a fetch. It never includes a batch with records at or beyond the limit, the offset that `request.up_to` selects.
    ///
    /// # Errors
    /// [`OffsetOutOfRange`] below the log's start or beyond its end. Between limit and end the plan is `Empty`.
    pub fn read(&self, request: &ReadRequest) -> Result<ReadPlan, OffsetOutOfRange> {
        let ReadRequest { from, max_bytes, first_batch, up_to } = *request;
        let log_start = self.log_start();
        let log_end = self.log_end();
        if from < log_start || from > log_end {
            return Err(OffsetOutOfRange { offset: from, log_start, log_end });
        }

        let limit = self.limit(up_to);
        if from >= limit {
            return Ok(ReadPlan::Empty);
        }
        if from < self.tail.start() {
            return Ok(ReadPlan::Segment { from, up_to: limit.min(self.segment_end()) });
        }

        // As many runs from memory as fit. A plan has a single source, so it ends at an evicted run: one whose bytes are no
        // longer in memory.
        let mut slices = Vec::new();
        let mut bytes_left = max_bytes;
        for run in self.tail.from(from).chain(self.sealed_from(from)) {
            let Some(bytes) = &run.bytes else {
                if slices.is_empty() {
                    return Ok(self.plan_evicted(run, from, limit));
                }
                break;
            };

            // Most runs are wanted as a whole, and their batches need not be parsed.
            let fits = from <= run.base_offset && run.next_offset() <= limit && bytes.len() <= bytes_left;
            let slice = if fits {
                bytes.clone()
            } else {
                let first_of_run = if slices.is_empty() { first_batch } else { FirstBatch::IfItFits };
                trim_run(bytes, from, bytes_left, first_of_run, limit)
            };
            if slice.is_empty() {
                break;
            }
            bytes_left = bytes_left.saturating_sub(slice.len());

            // After a run that is cut short nothing may follow, or there would be a gap.
            let reaches_run_end = slice.as_ptr_range().end == bytes.as_ptr_range().end;
            slices.push(slice);
            if !reaches_run_end || bytes_left == 0 {
                break;
            }
        }
        Ok(if slices.is_empty() { ReadPlan::Empty } else { ReadPlan::Memory(slices) })
    }

    /// A run that is in segments is read from there, since its WAL file may have been reused.
    fn plan_evicted(&self, run: &Run, from: Offset, limit: Offset) -> ReadPlan {
        if run.last_offset < self.segment_end() {
            ReadPlan::Segment { from, up_to: limit.min(self.segment_end()) }
        } else {
            ReadPlan::Wal { span: run.span, up_to: limit.min(run.next_offset()) }
        }
    }

    /// Finds the first record from `from` on with a timestamp of at least `target_ms` (ms since 1970), among those
    /// that consumers may read.
    pub fn offset_for_timestamp(&self, target_ms: i64, from: Offset) -> TimestampPlan {
        let from = from.max(self.log_start());
        let limit = self.high_watermark();
        if from >= limit {
            return TimestampPlan::NotFound;
        }
        if from < self.tail.start() {
            return TimestampPlan::Segment { from, up_to: self.tail.start().min(limit) };
        }

        // A run's timestamp is only an upper bound, so the search continues if none of its records matches.
        let runs = self.tail.from(from).take_while(|run| run.base_offset < limit);
        for run in runs.filter(|run| run.max_timestamp >= target_ms) {
            let from = from.max(run.base_offset);
            let up_to = run.next_offset().min(limit);
            match &run.bytes {
                Some(bytes) => {
                    if let Some(found) = find_timestamp(bytes, target_ms, from, up_to) {
                        return TimestampPlan::Found(found);
                    }
                }
                None if run.last_offset < self.segment_end() => {
                    return TimestampPlan::Segment { from, up_to };
                }
                None => return TimestampPlan::Wal { span: run.span, from, up_to },
            }
        }
        TimestampPlan::NotFound
    }

    fn limit(&self, up_to: ReadUpTo) -> Offset {
        match up_to {
            ReadUpTo::HighWatermark => self.high_watermark(),
            ReadUpTo::LastStableOffset => self.last_stable_offset(),
            ReadUpTo::DurableEnd => self.durable_end(),
            ReadUpTo::SealedEnd => self.sealed_end(),
        }
    }
}
