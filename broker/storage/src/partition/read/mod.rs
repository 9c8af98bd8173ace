//! Reads records of a partition: from memory, from the write-ahead log, or from segments.

pub(super) mod results;
pub(super) mod salvage;
pub(super) mod threads;

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use chronik_core::log::{
    Closed, ReadPlan, ReadRequest, ReadUpTo, TimestampAndOffset, TimestampPlan, WalSpan, find_timestamp,
    trim_run,
};
use chronik_protocol::compression;
use chronik_protocol::ids::Offset;
use chronik_protocol::record_batch::{
    BatchError, BatchHeader, Batches, Compression, Crc, NO_TIMESTAMP, RecordIter,
};

use super::{FoundOffset, Partition, ReadBytes, ReadError, State, check_open};
use crate::segments::{self, KnownDamage, ReadPosition};

/// The number of bytes that a search by timestamp reads from a segment at a time.
const SEARCH_BYTES: usize = 1 << 20;
/// How often a read is tried. It fails if the segment writer moves the bytes from the write-ahead log into a segment
/// meanwhile.
const MAX_ATTEMPTS: usize = 4;

fn check_readable(state: &State) -> Result<(), ReadError> {
    check_open(state, ReadError::NotLeader, ReadError::Storage)
}

/// Says whether a partition may be read.
type Check = fn(&State) -> Result<(), ReadError>;

/// Where to read the bytes from, after the lock is released.
enum Source {
    Ready(Vec<Bytes>),
    Wal(WalSpan, Offset),
    Segment(Offset, Offset),
}

/// The result of reading from disk.
enum DiskRead {
    Bytes(Bytes),
    /// There is no batch before this offset.
    NothingBefore(Offset),
    /// The bytes have been moved meanwhile.
    Moved,
}

impl Partition {
    fn plan(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        min_one: bool,
        check: Check,
    ) -> Result<Source, ReadError> {
        let state = self.state();
        check(&state)?;
        let log = &state.log;
        let (limit, up_to) = match (log.last_stable_offset(), log.high_watermark()) {
            (stable, _) if to <= stable => (stable, ReadUpTo::LastStableOffset),
            (_, committed) if to <= committed => (committed, ReadUpTo::HighWatermark),
            _ if to <= log.durable_end() => (log.durable_end(), ReadUpTo::DurableEnd),
            _ => (log.sealed_end(), ReadUpTo::SealedEnd),
        };
        let request = ReadRequest { from, max_bytes, at_least_one: min_one, up_to };
        let plan = state.log.read(&request).map_err(|e| ReadError::OutOfRange {
            offset: e.offset,
            log_start: e.log_start,
            log_end: e.log_end,
        })?;
        let moved = limit > to;
        drop(state);
        Ok(match plan {
            ReadPlan::Empty => Source::Ready(Vec::new()),
            ReadPlan::Memory(pieces) if moved => {
                let below = |piece: Bytes| trim_run(&piece, from, usize::MAX, false, to);
                Source::Ready(pieces.into_iter().map(below).filter(|piece| !piece.is_empty()).collect())
            }
            ReadPlan::Memory(pieces) => Source::Ready(pieces),
            ReadPlan::Wal { span, up_to } => Source::Wal(span, up_to.min(to)),
            ReadPlan::Segment { from, up_to } => Source::Segment(from, up_to.min(to)),
        })
    }

    pub(crate) async fn read_pieces(
        self: Arc<Self>,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> Result<ReadBytes, ReadError> {
        self.read_checked(from, to, max_bytes, min_one, check_readable).await
    }

    /// For saving the records of a replica, not for serving them.
    async fn read_even_if_fenced(
        self: Arc<Self>,
        from: Offset,
        to: Offset,
        max_bytes: usize,
    ) -> Result<ReadBytes, ReadError> {
        let check: Check = |state| match state.closed() {
            Some(Closed::Fenced(_)) => Ok(()),
            _ => check_readable(state),
        };
        self.read_checked(from, to, max_bytes, true, check).await
    }

    async fn read_checked(
        self: Arc<Self>,
        mut from: Offset,
        to: Offset,
        max_bytes: usize,
        min_one: bool,
        check: Check,
    ) -> Result<ReadBytes, ReadError> {
        let mut moved = 0;
        while moved < MAX_ATTEMPTS {
            let source = self.plan(from, to, max_bytes, min_one, check)?;
            let found = match source {
                Source::Ready(pieces) => return Ok(read_of(pieces)),
                other => {
                    let this = self.clone();
                    let is_last = moved + 1 == MAX_ATTEMPTS && matches!(other, Source::Segment(..));
                    self.read_or_repair(move || match this.read_disk(other, from, max_bytes, min_one)? {
                        DiskRead::Moved if is_last => {
                            this.on_disk().segments.suspect(from);
                            let why =
                                format!("{}: the segment file for offset {from} is missing", this.name());
                            Err(io::Error::new(io::ErrorKind::InvalidData, why))
                        }
                        found => Ok(found),
                    })
                    .await?
                }
            };
            match found {
                DiskRead::Bytes(bytes) if bytes.is_empty() => return Ok(ReadBytes::default()),
                DiskRead::Bytes(bytes) => {
                    let epochs = self.state().log.leader_epochs().clone();
                    return Ok(read_of(vec![epochs.correct(bytes)]));
                }
                // Compaction has removed everything up to there.
                DiskRead::NothingBefore(next) if next > from && next < to => from = next,
                DiskRead::NothingBefore(_) => return Ok(ReadBytes::default()),
                DiskRead::Moved => moved += 1,
            }
        }
        Err(ReadError::Storage("the records were moved repeatedly while they were read".to_string()))
    }

    /// Runs a read of segments like [`threads::Readers::run`], and requests a repair if it finds damage.
    async fn read_or_repair<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, ReadError> {
        let this = self.clone();
        let is_repaired =
            move |e: &io::Error| e.kind() == io::ErrorKind::InvalidData && this.disk.repairs.request(&this);
        self.disk
            .readers
            .run(move || match read() {
                Err(e) if is_repaired(&e) => Ok(Err(ReadError::Repairing)),
                read => read.map(Ok),
            })
            .await?
    }

    /// Reads about `max_bytes` for a follower: also records that are still being flushed here.
    ///
    /// # Errors
    /// When they cannot be read, or do not exist.
    pub async fn read_for_follower(
        self: &Arc<Self>,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Bytes, ReadError> {
        let mut read = self.clone().read_pieces(from, Offset::MAX, max_bytes, true).await?;
        Ok(match read.pieces.len() {
            1 => read.pieces.remove(0),
            _ => read.pieces.concat().into(),
        })
    }

    /// Reads records together with the aborted transactions among them. The transactions are looked up after the records.
    /// If compaction has removed any meanwhile, its records may have been read without it, so the read is repeated.
    pub(crate) async fn read_decided(
        self: Arc<Self>,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> Result<ReadBytes, ReadError> {
        for _ in 0..MAX_ATTEMPTS {
            let removals = self.state().log.transactions().removals();
            let mut read = self.clone().read_pieces(from, to, max_bytes, min_one).await?;
            let Some(end) = end_of(&read) else { return Ok(read) };
            let state = self.state();
            if state.log.transactions().removals() == removals {
                read.aborted = state.log.aborted_between(from, end);
                return Ok(read);
            }
        }
        Err(ReadError::Storage(
            "transactions were removed repeatedly while their records were read".to_string(),
        ))
    }

    /// Reads from the write-ahead log or a segment. Blocks.
    fn read_disk(
        &self,
        source: Source,
        from: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> io::Result<DiskRead> {
        match source {
            Source::Ready(_) => Ok(DiskRead::Moved),
            Source::Wal(span, to) => {
                let Some(run) = self.read_span(span)? else { return Ok(DiskRead::Moved) };
                Ok(DiskRead::Bytes(trim_run(&run, from, max_bytes, min_one, to)))
            }
            Source::Segment(at, to) => {
                let found = self.on_disk().segments.find(at);
                let place = match found {
                    Ok(Some(place)) => place,
                    // The records were removed by compaction or retention.
                    Ok(None) => return Ok(DiskRead::NothingBefore(to)),
                    Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(DiskRead::Moved),
                    // The index could not be rebuilt from the file.
                    Err(e) if segments::is_damage(&e) && !KnownDamage::is(&e) => {
                        self.on_disk().segments.suspect(at);
                        return Err(io::Error::new(io::ErrorKind::InvalidData, e));
                    }
                    Err(e) => return Err(e),
                };
                match self.read_segment(&place, at, to, max_bytes, min_one) {
                    // Nothing was returned: either there is no batch, or the first one exceeds `max_bytes`.
                    Ok(bytes)
                        if bytes.is_empty()
                            && (min_one || self.read_segment(&place, at, to, 0, true)?.is_empty()) =>
                    {
                        Ok(DiskRead::NothingBefore(place.end_offset.min(to)))
                    }
                    Ok(bytes) => Ok(DiskRead::Bytes(bytes)),
                    // The segment was deleted or compacted meanwhile.
                    Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(DiskRead::Moved),
                    Err(e) => Err(e),
                }
            }
        }
    }

    /// Calls [`segments::read`]. If it finds damage, the scrub verifies the segment next.
    fn read_segment(
        &self,
        place: &ReadPosition,
        from: Offset,
        to: Offset,
        max_bytes: usize,
        min_one: bool,
    ) -> io::Result<Bytes> {
        let read = segments::read(place, from, to, max_bytes, min_one);
        if read.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::InvalidData) {
            self.on_disk().segments.suspect(from);
        }
        read
    }

    /// Reads a run from the write-ahead log, and verifies the checksum of every batch.
    pub(crate) fn read_span(&self, span: WalSpan) -> io::Result<Option<Bytes>> {
        let Some(bytes) = self.disk.wal.read(span.position, span.len as usize)? else { return Ok(None) };
        for batch in Batches::new(&bytes, Crc::Check) {
            batch.map_err(|e| {
                io::Error::other(format!("{}: WAL position {}: {e}", self.name(), span.position))
            })?;
        }
        Ok(Some(bytes))
    }

    /// Finds the first record with the latest timestamp below the offset `to`.
    pub(crate) async fn latest_record(self: Arc<Self>, to: Offset) -> Result<Option<FoundOffset>, ReadError> {
        // The newest records first: they may be written to a segment meanwhile.
        let (log_start, mut parts) = {
            let state = self.state();
            let runs = state.log.tail().runs();
            let runs = runs.map(|run| (run.max_timestamp, run.base_offset, run.next_offset()));
            (state.log.log_start().max(state.log.first_offset()), runs.collect::<Vec<_>>())
        };
        let segments = self.on_disk().segments.states();
        parts.extend(segments.iter().map(|s| (s.max_timestamp, s.base_offset, s.end_offset)));
        let visible = parts.into_iter().map(|(bound, from, end)| (bound, from.max(log_start), end.min(to)));
        let mut parts: Vec<_> = visible.filter(|(_, from, up_to)| from < up_to).collect();
        parts.sort_unstable_by_key(|(bound, ..)| std::cmp::Reverse(*bound));
        let mut latest = NO_TIMESTAMP;
        for (bound, from, up_to) in parts {
            if bound <= latest {
                break;
            }
            // The recorded maximum may be the timestamp of a record that was deleted or compacted, or is not visible yet.
            latest = match self.clone().search_time(bound, from, up_to).await? {
                Some(_) => bound,
                None => self.clone().latest_between(from, up_to, latest).await?,
            };
        }
        if latest < 0 {
            return Ok(None);
        }
        self.search_time(latest, log_start, to).await
    }

    /// Reads a part of the log to find the latest timestamp of its records, if there is a later one than `latest`.
    async fn latest_between(
        self: Arc<Self>,
        from: Offset,
        up_to: Offset,
        mut latest: i64,
    ) -> Result<i64, ReadError> {
        let mut at = from;
        while at < up_to {
            let read = self.clone().read_pieces(at, up_to, SEARCH_BYTES, true).await?;
            let Some(end) = end_of(&read) else { break };
            latest = self.disk.readers.run(move || latest_in(&read.pieces, from, latest)).await?;
            at = end;
        }
        Ok(latest)
    }

    /// Finds the first record of `timestamp` or later, from `from` on and below the offset `to`.
    pub(crate) async fn search_time(
        self: Arc<Self>,
        timestamp: i64,
        from: Offset,
        to: Offset,
    ) -> Result<Option<FoundOffset>, ReadError> {
        let mut from = {
            let state = self.state();
            check_readable(&state)?;
            state.log.log_start().max(from)
        };
        loop {
            let plan = self.state().log.offset_for_timestamp(timestamp, from);
            let this = self.clone();
            let found = match plan {
                TimestampPlan::NotFound => return Ok(None),
                TimestampPlan::Found(found) => Some(found),
                TimestampPlan::Wal { span, from: start, up_to } => {
                    from = up_to;
                    let run = self.disk.readers.run(move || this.read_span(span)).await?;
                    match run {
                        Some(run) => find_timestamp(&run, timestamp, start, up_to),
                        None => {
                            from = start; // It has been moved into a segment.
                            None
                        }
                    }
                }
                TimestampPlan::Segment { from: start, up_to } => {
                    from = up_to;
                    self.read_or_repair(move || this.search_segments(timestamp, start, up_to)).await?
                }
            };
            if let Some(found) = found {
                if found.offset >= to {
                    return Ok(None);
                }
                // In a compressed batch, only the header has been checked so far.
                match self.clone().within_batch(found, timestamp, to).await? {
                    SearchResult::Exactly(found) => return Ok(Some(found).filter(|f| f.offset < to)),
                    SearchResult::After(next) => from = next,
                }
            }
            if from >= to {
                return Ok(None);
            }
        }
    }

    /// Finds the exact record in the batch that a search by timestamp has found, if it is compressed.
    async fn within_batch(
        self: Arc<Self>,
        found: TimestampAndOffset,
        timestamp: i64,
        to: Offset,
    ) -> Result<SearchResult, ReadError> {
        let read = self.clone().read_pieces(found.offset, to, 1, true).await?;
        let Some(batch) = read.pieces.into_iter().next() else {
            return Ok(SearchResult::Exactly(found_offset(found)));
        };
        let storage = |e: BatchError| ReadError::Storage(e.to_string());
        let header = BatchHeader::parse(&batch).map_err(storage)?;
        if header.compression().map_err(storage)? == Compression::None {
            return Ok(SearchResult::Exactly(found_offset(found)));
        }
        let opened = self.disk.readers.run(move || {
            let mut times = times_of(&batch)?.into_iter();
            Ok(times.find(|(offset, time)| *offset >= found.offset && *time >= timestamp))
        });
        Ok(match opened.await? {
            Some((offset, timestamp)) => {
                SearchResult::Exactly(FoundOffset { timestamp, offset, leader_epoch: found.leader_epoch })
            }
            None => SearchResult::After(header.next_offset()),
        })
    }

    fn search_segments(
        &self,
        timestamp: i64,
        from: Offset,
        up_to: Offset,
    ) -> io::Result<Option<TimestampAndOffset>> {
        let mut at = from;
        loop {
            let found = self.on_disk().segments.find_time(timestamp, at)?;
            let Some((place, start)) = found.filter(|(_, start)| *start < up_to) else { return Ok(None) };
            at = start;
            let bytes = self.read_segment(&place, at, up_to, SEARCH_BYTES, true)?;
            if let Some(found) = find_timestamp(&bytes, timestamp, at, up_to) {
                return Ok(Some(found));
            }
            let next =
                Batches::new(&bytes, Crc::Skip).flatten().last().map(|(header, _)| header.next_offset());
            match next {
                Some(next) if next > at => at = next,
                // No further match in this segment: continue with the next one, if any.
                _ => match self.on_disk().segments.end_of_segment_at(at) {
                    Some(end) if end > at => at = end,
                    _ => return Ok(None),
                },
            }
        }
    }
}

/// The offsets and timestamps of a batch's records, which may be compressed.
pub(super) fn times_of(batch: &Bytes) -> io::Result<Vec<(Offset, i64)>> {
    with_records(batch, |records| {
        records.map_while(Result::ok).map(|record| (record.offset, record.timestamp)).collect()
    })
}

/// Decompresses a batch for `read`. Blocks.
///
/// # Errors
/// If it cannot be decompressed.
pub fn with_records<T>(batch: &Bytes, read: impl FnOnce(RecordIter<'_>) -> T) -> io::Result<T> {
    // Decompress one batch at a time, since a small batch may become large.
    static OPENING: Mutex<()> = Mutex::new(());
    let _one = OPENING.lock().unwrap_or_else(PoisonError::into_inner);
    let opened = compression::decompress_batch(batch)?;
    Ok(read(RecordIter::new(&opened).map_err(io::Error::other)?))
}

/// The latest timestamp of the records from `from` on, if it is later than `latest`. Begins with the newest batch, so that
/// usually no other batch has to be decompressed.
pub(super) fn latest_in(pieces: &[Bytes], from: Offset, mut latest: i64) -> io::Result<i64> {
    for piece in pieces.iter().rev() {
        let batches: Vec<_> = Batches::new(piece, Crc::Skip).flatten().collect();
        for (header, range) in batches.into_iter().rev() {
            if header.record_count > 0 && header.timestamp_bound() > latest {
                let times = times_of(&piece.slice(range))?.into_iter().filter(|(offset, _)| *offset >= from);
                latest = times.map(|(_, time)| time).fold(latest, i64::max);
            }
        }
    }
    Ok(latest)
}

fn read_of(pieces: Vec<Bytes>) -> ReadBytes {
    ReadBytes { pieces, aborted: Vec::new() }
}

/// The offset after the last batch that was read.
pub(super) fn end_of(read: &ReadBytes) -> Option<Offset> {
    let last = read.pieces.iter().rfind(|piece| !piece.is_empty())?;
    let (header, _) = Batches::new(last, Crc::Skip).flatten().last()?;
    Some(header.next_offset())
}

/// The result of searching a batch for a timestamp.
enum SearchResult {
    Exactly(FoundOffset),
    /// The batch contains no such record, although its header says so: continue from this offset.
    After(Offset),
}

fn found_offset(found: TimestampAndOffset) -> FoundOffset {
    FoundOffset { timestamp: found.timestamp, offset: found.offset, leader_epoch: found.leader_epoch }
}
