//! Reads all requested partitions once, and divides the space in the response among them.
//!
//! Partitions get their space in the order of the request. They are read side by side as long as all their limits fit,
//! so nothing is read that cannot be sent.
//!
//! A partition's backlog is the records that the client may read and does not have yet.

use chronik_logic_data::metadata::MetadataImage;
use chronik_store_disk::partition::Rest;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;

use super::read::{Backlog, PartitionResult, Reader, Records, inspect, rejected};
use crate::broker::Broker;
use crate::broker::fetch_sessions::Wanted;

/// The most partitions that one request reads at a time.
const READS_MAX: usize = 8;
/// A response is full if a batch does not fit, and the space that is left is less than this part of its records.
const FULL_DIVISOR: usize = 4;

/// The result of reading all partitions once.
#[derive(Default)]
pub struct Pass {
    /// In the order of the requested partitions.
    pub results: Vec<PartitionResult>,
    pub bytes: usize,
    /// The size of the first batch, if the memory is too small for it. Nothing was read then.
    pub needs_memory: Option<usize>,
    /// A partition has more records than were read.
    has_more: bool,
    /// The space that is left in the response.
    bytes_left: usize,
}

/// A read that has its space in the response.
struct PlannedRead<'a> {
    /// The index of its result.
    index: usize,
    wanted: &'a Wanted,
    backlog: Backlog,
    max_bytes: usize,
}

impl Pass {
    /// Reads at most `memory_bytes`. Partitions for which there is no space are returned without records.
    pub async fn read(
        broker: &Broker,
        image: &MetadataImage,
        wanted: &[Wanted],
        reader: &Reader,
        memory_bytes: usize,
    ) -> Pass {
        let bytes_left = usize::try_from(reader.max_bytes).unwrap_or(0).min(memory_bytes);
        let mut pass = Pass { results: Vec::with_capacity(wanted.len()), bytes_left, ..Pass::default() };
        // The reads that have their space in the response, and will run side by side.
        let mut planned: Vec<PlannedRead<'_>> = Vec::new();

        for (index, wanted) in wanted.iter().enumerate() {
            let limit = usize::try_from(wanted.max_bytes).unwrap_or(0);
            if !planned.is_empty() && !pass.fits_beside(&planned, limit) {
                pass.read_together(image, &planned).await;
                planned.clear();
            }

            // As in Kafka, a negative limit of the request fails only its first partition.
            let is_invalid = wanted.max_bytes < 0 || (index == 0 && reader.max_bytes < 0);
            let (result, backlog) = match inspect(broker, image, wanted, reader) {
                // An invalid limit matters only if the partition has a backlog.
                Ok((_, Some(_))) if is_invalid => {
                    (rejected(image, wanted, ResponseError::InvalidRequest), None)
                }
                Ok(inspected) => inspected,
                Err(error) => (rejected(image, wanted, error), None),
            };
            pass.results.push(result);

            // Once a first batch needs more memory, the caller repeats the whole pass, so nothing more is read.
            let Some(backlog) = backlog.filter(|_| pass.needs_memory.is_none()) else { continue };
            let read = PlannedRead { index, wanted, backlog, max_bytes: limit.min(pass.bytes_left) };
            // Until the response has records, partitions are read one by one, since only its first batch may exceed the
            // limits.
            if pass.bytes == 0 {
                let too_large = pass.read_first(image, &read, memory_bytes).await;
                pass.needs_memory = too_large.filter(|_| reader.waits_for_memory);
            } else if read.max_bytes == 0 {
                pass.has_more = true;
            } else {
                planned.push(read);
            }
        }
        pass.read_together(image, &planned).await;
        pass
    }

    /// Whether to respond now. A consumer that is behind does not wait, since new records would not make its response larger.
    pub fn is_enough(&self, min_bytes: usize) -> bool {
        let is_behind = self.has_more && self.bytes > 0;
        self.bytes >= min_bytes || is_behind || self.results.iter().any(|result| result.status().is_urgent)
    }

    fn fits_beside(&self, planned: &[PlannedRead<'_>], limit: usize) -> bool {
        let planned_bytes: usize = planned.iter().map(|read| read.max_bytes).sum();
        planned.len() < READS_MAX && planned_bytes + limit <= self.bytes_left
    }

    /// The first batch of a response may exceed the client's limits, so that the client always makes progress (KIP-74).
    /// Returns its size if it exceeds the memory, too.
    async fn read_first(
        &mut self,
        image: &MetadataImage,
        read: &PlannedRead<'_>,
        memory_bytes: usize,
    ) -> Option<usize> {
        let mut records = read.backlog.read(read.max_bytes).await;
        while let Ok(Records::Read(found)) = &records
            && let Some(batch_bytes) = found.oversized_batch()
        {
            if batch_bytes > memory_bytes {
                return Some(batch_bytes);
            }
            records = read.backlog.read(batch_bytes).await;
        }
        self.add(image, read, records);
        None
    }

    async fn read_together(&mut self, image: &MetadataImage, planned: &[PlannedRead<'_>]) {
        let all = join_all(planned.iter().map(|read| read.backlog.read(read.max_bytes))).await;
        for (read, records) in planned.iter().zip(all) {
            self.add(image, read, records);
        }
    }

    fn add(
        &mut self,
        image: &MetadataImage,
        read: &PlannedRead<'_>,
        records: Result<Records, ResponseError>,
    ) {
        let result = &mut self.results[read.index];
        match records {
            Err(error) => *result = rejected(image, read.wanted, error),
            // New records are no reason to respond earlier.
            Ok(Records::Later(download)) => (result.source, result.download) = (None, download),
            Ok(Records::Read(found)) => {
                self.bytes += found.len();
                self.bytes_left = self.bytes_left.saturating_sub(found.len());
                self.has_more |= found.rest != Rest::Nothing;

                let is_cut = matches!(found.rest, Rest::TooLarge(next) if next > self.bytes_left);
                if is_cut && self.bytes_left < self.bytes / FULL_DIVISOR {
                    self.bytes_left = 0;
                }
                result.response.records = found.pieces;
                if let Some(aborted) = &mut result.response.aborted {
                    *aborted = found.aborted;
                }
            }
        }
    }
}
