//! Tells a retry from the batch of another producer with the same id (ADR 0014).
//!
//! A producer that has moved here from a link's source may have an id that this cluster gave out before its first link.
//! So a duplicate is acknowledged only if it has the checksum of its original, or else the same records. If too little
//! is left of the original to tell, the producer gets an error that it does not retry: acknowledging could lose the
//! batch, and storing it could duplicate it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::isolation::Isolation;
use chronik_base_protocol::record_batch::{BatchHeader, BatchSummary, Stamp};
use chronik_logic_data::log::{AppendError, FirstBatch, LINKED_PRODUCER_IDS, ProducerError, Until};

use super::{Appender, check_writable};
use crate::partition::read::with_records;
use crate::partition::waiting::Confirmation;
use crate::partition::{Accepted, ReadError, Refused};

/// The time limit for reading the original batch, which may be in the tier. The producer's connection waits meanwhile.
const READ_LIMIT: Duration = Duration::from_secs(1);

/// How a batch compares with the one that it seems to repeat.
enum Compared {
    Same,
    Different,
    /// Some of the original's records are gone, and the remaining ones match.
    Unknown,
}

/// For each record, a hash of its place in the batch, its key, value and headers. Some clients give a retry new
/// timestamps. Blocks.
fn record_hashes(header: &BatchHeader, batch: &Bytes) -> io::Result<Vec<u64>> {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    with_records(batch, |records| {
        let mut hashes = Vec::new();
        for record in records.map_while(Result::ok) {
            let place = record.offset.wrapping_sub(header.base_offset);
            let headers: Vec<_> = record.headers.collect();
            hashes.push(hasher.hash_one((place, record.key, record.value, headers)));
        }
        hashes
    })
}

/// Compares the hashes of the records that were `sent` with those that compaction has `left` of the original.
fn compare(sent: &[u64], left: &[u64]) -> Compared {
    let mut rest = sent.iter();
    let is_subsequence = left.iter().all(|left| rest.any(|hash| hash == left));
    if !is_subsequence {
        Compared::Different
    } else if left.len() == sent.len() {
        Compared::Same
    } else {
        Compared::Unknown
    }
}

/// The checksum that a batch gets if the broker changes its timestamp to that of the original.
fn stored_crc(batch: &BatchSummary, body: &[u8], duplicate: &Accepted) -> Option<u32> {
    let stamp = match batch.stamp {
        Stamp::Keep => return None,
        Stamp::LogAppendTime(_) => Stamp::LogAppendTime(duplicate.append_time_ms),
        stamp @ Stamp::MaxTimestamp(_) => stamp,
    };
    let mut stored = body.to_vec();
    BatchSummary { stamp, ..*batch }
        .patch(&mut stored, duplicate.base_offset, batch.header.leader_epoch)
        .ok()?;
    Some(BatchHeader::parse(&stored).ok()?.crc)
}

impl Appender<'_> {
    /// Whether two producers may have the id of this batch.
    pub(crate) fn may_share_id(self, batch: &BatchHeader) -> bool {
        batch.has_producer()
            && batch.producer_id < LINKED_PRODUCER_IDS
            && self.partition.disk.live.load().has_had_link
    }

    /// Refuses a batch that was accepted as a `duplicate`, unless it has the records of the original.
    pub(crate) async fn check_retry(
        self,
        batch: &BatchSummary,
        body: Bytes,
        duplicate: Accepted,
    ) -> Result<Accepted, Refused> {
        let is_exact =
            |crc: u32| crc == batch.header.crc || Some(crc) == stored_crc(batch, &body, &duplicate);
        if duplicate.original_crc.is_some_and(is_exact) {
            return Ok(duplicate);
        }

        // The original can be read only when it is durable.
        let end = duplicate.base_offset + i64::from(batch.record_count);
        if let Some(durable) = self.until_durable(end)? {
            durable.await.map_err(|_| AppendError::NotLeader)?;
        }

        let id = batch.header.producer_id;
        match self.compare_with_original(batch.header, body, duplicate.base_offset, end).await {
            Ok(Compared::Same) => Ok(duplicate),
            Ok(Compared::Different) => Err(AppendError::from(ProducerError::SharedId { id }).into()),
            Ok(Compared::Unknown) => Err(AppendError::from(ProducerError::UnverifiedRetry { id }).into()),
            Err(e) => Err(Refused::Storage(format!("cannot compare a retried batch with its original: {e}"))),
        }
    }

    /// The result resolves when the records below `end` can be read. `None` if they already can.
    pub fn until_durable(self, end: Offset) -> Result<Option<Confirmation>, Refused> {
        let mut state = self.partition.state();
        check_writable(&state)?;
        state.log.leading().filter(|_| end <= state.log.log_end()).ok_or(AppendError::NotLeader)?;
        Ok((!state.has_reached(end - 1, Until::Durable)).then(|| {
            let (waiter, durable) = Confirmation::begin(false);
            state.wait(end - 1, Until::Durable, waiter);
            durable
        }))
    }

    /// Reads the original batch, which has the offsets from `base` to `end`, and compares its records with those in `body`.
    async fn compare_with_original(
        self,
        header: BatchHeader,
        body: Bytes,
        base: Offset,
        end: Offset,
    ) -> Result<Compared, ReadError> {
        // From its last offset, since the log may start within it.
        let reader = self.partition.tiered_reader();
        let read = reader.read_for_client(end - 1, end, 1, FirstBatch::Always, Isolation::ReadUncommitted);
        let stored =
            match tokio::time::timeout(READ_LIMIT, read).await.unwrap_or(Err(ReadError::TierUnavailable)) {
                Err(ReadError::OutOfRange { .. }) => return Ok(Compared::Unknown),
                read => read?.pieces.into_iter().next().unwrap_or_default(),
            };

        // Compaction may have removed the batch, or all its records.
        let is_original = |found: &BatchHeader| {
            found.base_offset == base
                && found.producer_id == header.producer_id
                && found.base_sequence == header.base_sequence
                && found.record_count > 0
        };
        let Some(original) = BatchHeader::parse(&stored).ok().filter(is_original) else {
            return Ok(Compared::Unknown);
        };

        let compare =
            move || Ok(compare(&record_hashes(&header, &body)?, &record_hashes(&original, &stored)?));
        self.partition.disk.readers.run(compare).await
    }
}
