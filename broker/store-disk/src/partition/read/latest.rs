//! Finds the record with the latest timestamp.
//!
//! Each segment and run has an upper bound of its timestamps, and an index usually leads to the record that has it. If that record is
//! deleted, or not visible yet, the segment has to be scanned. The result is kept, so that the next request reads only what is new.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Mutex;

use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::NO_TIMESTAMP;
use chronik_base_threads::lock;

use super::search::{SEARCH_BYTES, TimeSearch, first_at, latest_in};
use super::{FirstBatch, disk};
use crate::partition::{FoundOffset, ReadError};

/// The reads of a scan double up to this size.
const SCAN_BYTES_MAX: usize = 1 << 20;

/// Names the records of a segment: it has others after compaction, a repair or a truncation.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SegmentVersion {
    base_offset: Offset,
    revision: u32,
    truncated_at: WalPosition,
}

/// The readable records of a segment, or of a run in the write-ahead log.
struct Part {
    /// None of them has a later timestamp.
    bound: i64,
    offsets: Range<Offset>,
    segment: Option<SegmentVersion>,
}

/// The first record with the latest timestamp among these offsets.
#[derive(Clone)]
struct Scan {
    offsets: Range<Offset>,
    latest: Option<FoundOffset>,
}

/// The last scan of each of a partition's segments, for those that were scanned.
#[derive(Default)]
pub(in crate::partition) struct Scans(Mutex<Vec<(SegmentVersion, Scan)>>);

impl Scans {
    /// The scan from which to continue for this part.
    fn of(&self, part: &Part) -> Scan {
        let Range { start, end } = part.offsets;
        let applies = |(segment, scan): &&(SegmentVersion, Scan)| {
            Some(*segment) == part.segment
                && scan.offsets.contains(&start)
                && scan.latest.is_none_or(|latest| (start..end).contains(&latest.offset))
        };
        let known = lock(&self.0).iter().find(applies).map(|(_, scan)| scan.clone());
        known.unwrap_or(Scan { offsets: start..start, latest: None })
    }

    fn keep(&self, segment: SegmentVersion, scan: Scan, parts: &[Part]) {
        let mut scans = lock(&self.0);
        scans.retain(|(known, _)| *known != segment && parts.iter().any(|part| part.segment == Some(*known)));
        scans.push((segment, scan));
    }
}

/// The later of two records; of equally late ones, the first.
fn later(one: Option<FoundOffset>, other: Option<FoundOffset>) -> Option<FoundOffset> {
    one.into_iter().chain(other).max_by_key(|found| (found.timestamp, Reverse(found.offset)))
}

impl TimeSearch<'_> {
    /// Finds the first record with the latest timestamp below the offset `to`.
    pub(crate) async fn latest_record(self, to: Offset) -> Result<Option<FoundOffset>, ReadError> {
        let this = self.partition.arc();
        let parts = self.partition.disk.readers.run(move || Ok(this.time_search().parts_by_time(to))).await?;

        let mut latest: Option<FoundOffset> = None;
        for part in parts.iter().filter(|part| part.bound > NO_TIMESTAMP) {
            let best_possible = (part.bound, Reverse(part.offsets.start));
            if latest.is_some_and(|found| (found.timestamp, Reverse(found.offset)) >= best_possible) {
                break;
            }
            latest = later(latest, self.latest_of(part, &parts).await?);
        }
        Ok(latest)
    }

    /// The segments and runs from the first readable offset to `to`. The latest bound comes first, and of equal ones the lowest
    /// offset. Blocks.
    fn parts_by_time(self, to: Offset) -> Vec<Part> {
        // The runs first: they may be written to a segment meanwhile.
        let (log_start, truncated_at, mut parts) = {
            let log = &self.partition.state().log;
            let runs = log.tail().runs().map(|run| Part {
                bound: run.max_timestamp,
                offsets: run.base_offset..run.next_offset(),
                segment: None,
            });
            (log.log_start().max(log.first_offset()), log.truncated_at(), runs.collect::<Vec<_>>())
        };
        let segments = self.partition.on_disk().segments.states();
        parts.extend(segments.iter().map(|state| Part {
            bound: state.max_timestamp,
            offsets: state.base_offset..state.end_offset,
            segment: Some(SegmentVersion {
                base_offset: state.base_offset,
                revision: state.revision,
                truncated_at,
            }),
        }));

        for Part { offsets, .. } in &mut parts {
            *offsets = offsets.start.max(log_start)..offsets.end.min(to);
        }
        parts.retain(|part| !part.offsets.is_empty());
        parts.sort_unstable_by_key(|part| (Reverse(part.bound), part.offsets.start));
        parts
    }

    async fn latest_of(self, part: &Part, all: &[Part]) -> Result<Option<FoundOffset>, ReadError> {
        let Range { start, end } = part.offsets;
        if (part.segment.is_none() || self.index_leads_past_start(part).await?)
            && let Some(found) = self.search_time(part.bound, start, end).await?
        {
            return Ok(Some(found));
        }

        let scan = self.continue_scan(self.partition.scans.of(part), part).await?;
        let latest = scan.latest;
        if let Some(segment) = part.segment {
            self.partition.scans.keep(segment, scan, all);
        }
        Ok(latest)
    }

    /// If not, the bound is that of a deleted record, or of one of the first. A search would then read as much as a scan.
    async fn index_leads_past_start(self, part: &Part) -> Result<bool, ReadError> {
        let (this, bound, start) = (self.partition.arc(), part.bound, part.offsets.start);
        let find = move || {
            let found = this.on_disk().segments.find_time(bound, start);
            Ok(found.map_err(|e| disk::segment_error(&this, &e)))
        };
        Ok(self.partition.disk.readers.run(find).await??.is_some_and(|(_, from)| from > start))
    }

    /// Reads on to the end of the part, or to a record that has its bound.
    async fn continue_scan(self, mut scan: Scan, part: &Part) -> Result<Scan, ReadError> {
        let end = part.offsets.end;
        let mut bytes = SEARCH_BYTES;
        while scan.offsets.end < end && scan.latest.is_none_or(|latest| latest.timestamp < part.bound) {
            let from = scan.offsets.end;
            let read = match self.partition.reader().read_pieces(from, end, bytes, FirstBatch::Always).await {
                // Records were deleted meanwhile.
                Err(ReadError::OutOfRange { offset, log_start, .. }) if offset < log_start => {
                    scan = Scan { offsets: log_start..log_start, latest: None };
                    continue;
                }
                read => read?,
            };
            let Some(read_to) = read.end() else { break };

            let known = scan.latest.map_or(NO_TIMESTAMP, |latest| latest.timestamp);
            let find_later = move || {
                let timestamp =
                    Some(latest_in(&read.pieces, from, known)).filter(|timestamp| *timestamp > known);
                Ok(timestamp.and_then(|timestamp| first_at(&read.pieces, timestamp, from)))
            };
            scan.latest = self.partition.disk.readers.run(find_later).await?.or(scan.latest);
            scan.offsets.end = read_to;
            bytes = (2 * bytes).min(SCAN_BYTES_MAX);
        }
        Ok(scan)
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::TopicIdPartition;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use crate::testing::TestStorage;

    /// Writes a batch of 20 kB for each of these times after `base_ms`, into a segment.
    fn produce(
        storage: &mut TestStorage,
        id: TopicIdPartition,
        base_ms: i64,
        times: impl IntoIterator<Item = i64>,
    ) {
        for time in times {
            let batch = BatchBuilder::new().record(base_ms + time, None, Some(&[7; 20_000])).build();
            storage.append(&storage.partition(id).unwrap(), &batch.into()).unwrap();
            storage.settle();
            storage.checkpoint(true).unwrap();
        }
        storage.evict(id);
    }

    #[test]
    fn a_segment_whose_latest_record_is_deleted_is_read_once() {
        let mut storage = TestStorage::new();
        let (id, now_ms) = (storage.create_topic("t"), storage.now_ms());
        produce(&mut storage, id, now_ms, [900, 1, 2, 50, 50].into_iter().chain(3..38));
        let partition = storage.partition(id).unwrap();
        // The offset of the latest record below `to`, and the batches that were read.
        let latest = |storage: &TestStorage, to| {
            let read_bytes = &partition.disk.metrics.read_bytes;
            let before = read_bytes.get();
            let found = storage.runtime.block_on(partition.time_search().latest_record(to)).unwrap();
            (found.unwrap().offset, (read_bytes.get() - before) / 20_000)
        };
        assert_eq!(latest(&storage, 40), (0, 1));

        storage.wait(partition.deleter().delete_before(1).unwrap().unwrap());
        assert!(matches!(latest(&storage, 40), (3, 39..=42)));
        assert_eq!(latest(&storage, 40), (3, 0));

        produce(&mut storage, id, now_ms, [60]);
        assert_eq!(latest(&storage, 41), (40, 1), "only what is new");
        assert_eq!(latest(&storage, 40).0, 3, "the later one is not visible");
        storage.wait(partition.deleter().delete_before(4).unwrap().unwrap());
        assert_eq!(latest(&storage, 40).0, 4);
    }
}
