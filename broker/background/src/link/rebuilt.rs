//! Some servers rebuild their batches for each fetch. Then the end of a copy is compared record by record.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use chronik_protocol::compression::Codec;
use chronik_protocol::ids::Offset;
use chronik_protocol::record_batch::{BatchHeader, BatchRewriter, Batches, Crc, Record};
use chronik_storage::partition::read::with_records;

/// The part of `fetched` that follows the batch `last`. `None` if `fetched` lacks the last record of that batch, or has one that
/// differs. Blocks the thread.
pub(super) fn after(last: &Bytes, fetched: &Bytes) -> Option<Bytes> {
    let (own, hasher) = (BatchHeader::parse(last).ok()?, RandomState::new());
    let hash = |header: &BatchHeader, it: &Record<'_>| {
        hasher.hash_one((
            header.producer_id.0,
            header.is_control(),
            it.timestamp,
            it.key,
            it.value,
            Vec::from_iter(it.headers.clone()),
        ))
    };
    let known: BTreeMap<Offset, u64> = with_records(last, |records| {
        records.map_while(Result::ok).map(|it| (it.offset, hash(&own, &it))).collect()
    })
    .ok()?;
    let end = own.next_offset();
    for (header, range) in Batches::new(fetched, Crc::Check)
        .map_while(Result::ok)
        .take_while(|(header, _)| header.base_offset < end)
    {
        let (mut rest, mut has_last) =
            (BatchRewriter::without_first(&header, i32::try_from(end - header.base_offset).ok()?), false);
        with_records(&fetched.slice(range.clone()), |mut records| {
            records.try_for_each(|record| {
                let record = record.ok()?;
                match known.get(&record.offset) {
                    Some(ours) => {
                        (*ours == hash(&header, &record)).then(|| has_last |= record.offset == end - 1)
                    }
                    None if record.offset >= end => rest.push(&record).ok(),
                    None => Some(()),
                }
            })
        })
        .ok()??;
        if has_last {
            let packed = Codec::of(header.attributes).ok()?.compress(rest.records()).ok()?;
            let first = if rest.count() > 0 { rest.finish(&packed) } else { Vec::new() };
            return Some([&first, &fetched[range.end..]].concat().into());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use chronik_protocol::ids::LeaderEpoch;
    use chronik_protocol::record_batch::BatchBuilder;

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
