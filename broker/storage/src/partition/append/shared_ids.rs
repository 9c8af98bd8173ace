//! Tells a retry from the batch of another producer with the same id (ADR 0014).
//!
//! A producer that has moved here from a link's source may have an id that this cluster gave out before its first link. So a duplicate
//! is acknowledged only if it has the checksum of its original, or else the same records. If too little is left of the original to
//! tell, the producer gets an error that it does not retry: acknowledging could lose the batch, and storing it could duplicate it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::log::{AppendError, LINKED_PRODUCER_IDS, ProducerError, Until};
use chronik_protocol::ids::Offset;
use chronik_protocol::record_batch::{BatchHeader, BatchSummary, Stamp};

use super::{Appender, check_writable};
use crate::partition::read::with_records;
use crate::partition::tier::Isolation;
use crate::partition::waiting::Confirmation;
use crate::partition::{Accepted, ReadError, Refused};

/// The time limit for reading the original batch, which may be in the tier. The producer's connection waits meanwhile.
const READ_LIMIT: Duration = Duration::from_secs(1);

/// For each record, a hash of its place in the batch, its key, value and headers. Some clients give a retry new timestamps. Blocks.
fn record_hashes(header: &BatchHeader, batch: &Bytes) -> io::Result<Vec<u64>> {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    with_records(batch, |records| {
        let records = records.map_while(Result::ok);
        records
            .map(|it| {
                hasher.hash_one((
                    it.offset.wrapping_sub(header.base_offset),
                    it.key,
                    it.value,
                    Vec::from_iter(it.headers),
                ))
            })
            .collect()
    })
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
        let end = duplicate.base_offset + i64::from(batch.record_count);
        if let Some(durable) = self.until_durable(end)? {
            durable.await.map_err(|_| AppendError::NotLeader)?;
        }
        let id = batch.header.producer_id;
        match self.has_same_records(batch.header, body, duplicate.base_offset, end).await {
            Ok(Some(true)) => Ok(duplicate),
            Ok(Some(false)) => Err(AppendError::from(ProducerError::SharedId { id }).into()),
            Ok(None) => Err(AppendError::from(ProducerError::UnverifiedRetry { id }).into()),
            Err(e) => Err(Refused::Storage(format!("cannot compare a retried batch with its original: {e}"))),
        }
    }

    /// The result resolves when the records below `end` can be read. `None` if they already can.
    fn until_durable(self, end: Offset) -> Result<Option<Confirmation>, Refused> {
        let mut state = self.partition.state();
        check_writable(&state)?;
        state.log.leading().filter(|_| end <= state.log.log_end()).ok_or(AppendError::NotLeader)?;
        Ok((!state.has_reached(end - 1, Until::Durable)).then(|| {
            let (waiter, durable) = Confirmation::begin(false);
            state.wait(end - 1, Until::Durable, waiter);
            durable
        }))
    }

    /// Whether `body` has the records of the original batch. `None` if some of them are gone, and the remaining ones match.
    async fn has_same_records(
        self,
        header: BatchHeader,
        body: Bytes,
        base: Offset,
        end: Offset,
    ) -> Result<Option<bool>, ReadError> {
        // From its last offset, since the log may start within it.
        let read = tokio::time::timeout(
            READ_LIMIT,
            self.partition.tiered_reader().read_for_client(end - 1, end, 1, true, Isolation::ReadUncommitted),
        );
        let stored = match read.await.unwrap_or(Err(ReadError::TierUnavailable)) {
            Err(ReadError::OutOfRange { .. }) => return Ok(None),
            read => read?.pieces.into_iter().next().unwrap_or_default(),
        };
        let is_original = |it: &BatchHeader| {
            (it.base_offset, it.producer_id, it.base_sequence)
                == (base, header.producer_id, header.base_sequence)
                && it.record_count > 0
        };
        let Some(original) = BatchHeader::parse(&stored).ok().filter(is_original) else { return Ok(None) };
        let compare = move || {
            let (sent, left) = (record_hashes(&header, &body)?, record_hashes(&original, &stored)?);
            let mut rest = sent.iter();
            let is_subset = left.iter().all(|left| rest.any(|hash| hash == left));
            Ok((!is_subset || left.len() == sent.len()).then_some(is_subset))
        };
        self.partition.disk.readers.run(compare).await
    }
}
