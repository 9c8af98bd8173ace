//! Some servers rebuild their batches for each fetch. Then the end of a copy is compared record by record.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use chronik_base_protocol::compression::Codec;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, BatchRewriter, Batches, Crc, Record, RecordIter};
use chronik_store_disk::partition::read::with_records;

/// The part of `fetched` that follows the batch `last`. `None` if `fetched` lacks the last record of that batch, or has one that
/// differs. Blocks the thread.
pub(super) fn after(last: &Bytes, fetched: &Bytes) -> Option<Bytes> {
    let own = LastBatch::of(last)?;
    let end = own.end;

    let batches = Batches::new(fetched, Crc::Check).map_while(Result::ok);
    for (header, range) in batches.take_while(|(header, _)| header.base_offset < end) {
        // A rebuilt batch may reach beyond the copy's end. Those records become a batch of their own.
        let mut rest = BatchRewriter::without_first(&header, i32::try_from(end - header.base_offset).ok()?);
        let batch = fetched.slice(range.clone());
        match with_records(&batch, |records| own.compare(&header, records, &mut rest)).ok()? {
            Overlap::Differs => return None,
            Overlap::BeforeLastRecord => {}
            Overlap::WithLastRecord => {
                let packed = Codec::of(header.attributes).ok()?.compress(rest.records()).ok()?;
                let first = if rest.count() > 0 { rest.finish(&packed) } else { Vec::new() };
                return Some([&first, &fetched[range.end..]].concat().into());
            }
        }
    }
    None
}

/// How a fetched batch agrees with the copy's last one.
enum Overlap {
    /// It has a record that differs, or cannot be read.
    Differs,
    BeforeLastRecord,
    WithLastRecord,
}

/// The copy's last batch. Only hashes of its records are kept, since one batch is decompressed at a time.
struct LastBatch {
    hasher: RandomState,
    hashes: BTreeMap<Offset, u64>,
    end: Offset,
}

impl LastBatch {
    fn of(batch: &Bytes) -> Option<LastBatch> {
        let header = BatchHeader::parse(batch).ok()?;
        let hasher = RandomState::new();
        let hashes = with_records(batch, |records| {
            records
                .map_while(Result::ok)
                .map(|record| (record.offset, hash(&hasher, &header, &record)))
                .collect()
        });
        Some(LastBatch { hashes: hashes.ok()?, hasher, end: header.next_offset() })
    }

    /// Compares the records of a fetched batch with these, and adds those that follow them to `rest`.
    fn compare(&self, header: &BatchHeader, records: RecordIter<'_>, rest: &mut BatchRewriter) -> Overlap {
        let mut overlap = Overlap::BeforeLastRecord;
        for record in records {
            let Ok(record) = record else { return Overlap::Differs };
            if let Some(own) = self.hashes.get(&record.offset) {
                if *own != hash(&self.hasher, header, &record) {
                    return Overlap::Differs;
                }
                if record.offset == self.end - 1 {
                    overlap = Overlap::WithLastRecord;
                }
            } else if record.offset >= self.end && rest.push(&record).is_err() {
                return Overlap::Differs;
            }
        }
        overlap
    }
}

/// Covers what stays the same when a batch is rebuilt.
fn hash(hasher: &RandomState, header: &BatchHeader, record: &Record<'_>) -> u64 {
    let headers: Vec<_> = record.headers.clone().collect();
    hasher.hash_one((
        header.producer_id.0,
        header.is_control(),
        record.timestamp,
        record.key,
        record.value,
        headers,
    ))
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    /// Each letter is a record.
    fn batches(all: &[(Offset, &str)]) -> Bytes {
        let batch = |(offset, values): &(Offset, &str)| {
            values
                .bytes()
                .fold(BatchBuilder::new().at(*offset, LeaderEpoch(0)), |batch, value| {
                    batch.record(1, None, Some(&[value]))
                })
                .build()
        };
        all.iter().flat_map(batch).collect()
    }

    #[test]
    fn the_same_records_in_other_batches_are_no_difference() {
        let after = |fetched| after(&batches(&[(4, "ab")]), &batches(fetched));
        assert_eq!(after(&[(5, "b")]), Some(Bytes::new()));
        assert_eq!(after(&[(5, "bcd"), (8, "e")]), Some(batches(&[(6, "cd"), (8, "e")])));
        assert_eq!(after(&[(3, "za"), (5, "bc")]), Some(batches(&[(6, "c")])));
        assert_eq!([after(&[(5, "xc")]), after(&[(4, "xbc")]), after(&[(4, "a")])], [None, None, None]);
    }
}
