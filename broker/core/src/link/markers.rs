//! Ends the transactions of a copy whose markers the source's compaction may have removed.
//!
//! Otherwise the producer's next marker would decide them, and could commit aborted records. Compaction removes a marker only after
//! all records of its transaction. Each of those was aborted or replaced, so the copy can abort the transaction in either case.

use std::collections::BTreeSet;

use bytes::Bytes;
use chronik_protocol::ids::{Offset, ProducerId};
use chronik_protocol::record_batch::{BatchHeader, Batches, Crc, EndMarker, patch_base};

use super::batches::is_placeholder;

/// The producers among `open`, whose transactions are open at `end`, that have an offset missing before their next records or marker.
pub fn producers_with_gap(
    batches: &[u8],
    mut end: Offset,
    mut open: BTreeSet<ProducerId>,
) -> BTreeSet<ProducerId> {
    let mut emptied = BTreeSet::new();
    for (header, _) in Batches::new(batches, Crc::Skip).flatten() {
        if open.is_empty() || header.base_offset > end || is_placeholder(&header) {
            emptied.append(&mut open);
            break;
        }
        if is_emptied_marker(&header) {
            emptied.extend(open.take(&header.producer_id));
        } else if header.record_count > 0 {
            open.remove(&header.producer_id);
        }
        end = header.next_offset();
    }
    emptied
}

/// Puts `markers` at the first offsets from `end` on that `batches` leave free. `None` unless each fits before its producer's next records.
pub fn with_markers(
    batches: &[u8],
    mut end: Offset,
    mut markers: Vec<EndMarker>,
    now_ms: i64,
) -> Option<Bytes> {
    let mut result = Vec::with_capacity(batches.len());
    for (header, range) in Batches::new(batches, Crc::Skip).flatten() {
        let encode = |marker: EndMarker, offset: Offset| {
            let mut batch = marker.batch(now_ms);
            patch_base(&mut batch, offset, header.leader_epoch).ok().map(|()| batch)
        };
        // The producer of this batch cannot wait for a later gap.
        markers.sort_by_key(|marker| marker.producer_id == header.producer_id);
        for offset in end..header.base_offset {
            let Some(marker) = markers.pop() else { break };
            result.extend(encode(marker, offset)?);
        }
        let own = markers.pop_if(|marker| {
            marker.producer_id == header.producer_id && (header.record_count > 0 || header.is_control())
        });
        match own.or_else(|| markers.pop_if(|_| is_placeholder(&header))) {
            None => result.extend_from_slice(&batches[range]),
            Some(_) if header.record_count > 0 => return None,
            Some(marker) if header.has_producer() => {
                result.extend(encode(
                    EndMarker { producer_epoch: header.producer_epoch, ..marker },
                    header.base_offset,
                )?);
            }
            Some(marker) => result.extend(encode(marker, header.base_offset)?),
        }
        end = header.next_offset();
    }
    markers.is_empty().then(|| result.into())
}

/// Compaction keeps the header of a producer's last batch, but not the outcome in it.
fn is_emptied_marker(header: &BatchHeader) -> bool {
    header.is_control() && header.record_count == 0
}

#[cfg(test)]
mod tests {
    use chronik_protocol::ids::{LeaderEpoch, ProducerEpoch};
    use chronik_protocol::record_batch::{BatchBuilder, BatchRewriter, empty_batch};

    use super::*;

    const EPOCH: LeaderEpoch = LeaderEpoch(3);

    fn marker(producer: i64, commit: bool) -> EndMarker {
        EndMarker {
            producer_id: ProducerId(producer),
            producer_epoch: ProducerEpoch(0),
            coordinator_epoch: 0,
            commit,
        }
    }

    fn end(offset: Offset, producer: i64, commit: bool) -> Vec<u8> {
        let mut batch = marker(producer, commit).batch(1);
        patch_base(&mut batch, offset, EPOCH).unwrap();
        batch
    }

    fn data(offset: Offset) -> Vec<u8> {
        BatchBuilder::new().at(offset, EPOCH).record(1, None, Some(b"v")).build()
    }

    fn emptied(batch: &[u8]) -> Vec<u8> {
        BatchRewriter::new(&BatchHeader::parse(batch).unwrap(), None).finish(&[])
    }

    #[test]
    fn a_gap_counts_only_before_the_next_batch_of_a_producer() {
        let found = |batches: &[Vec<u8>]| {
            let found = producers_with_gap(&batches.concat(), 4, [7, 8].map(ProducerId).into());
            Vec::from_iter(found.into_iter().map(|id| id.0))
        };
        assert_eq!(found(&[data(4), data(5)]), [0; 0]);
        assert_eq!(found(&[end(4, 7, true), data(9)]), [8]);
        assert_eq!(found(&[data(4), end(9, 7, true)]), [7, 8]);
        assert_eq!(found(&[empty_batch(4, EPOCH), end(5, 7, true)]), [7, 8]);
        assert_eq!(found(&[emptied(&end(4, 7, true)), data(5)]), [7]);
    }

    #[test]
    fn markers_take_free_offsets_before_the_next_batches_of_their_producers() {
        let aborted = |batches: &[Vec<u8>]| {
            with_markers(&batches.concat(), 4, vec![marker(7, false), marker(8, false)], 1).map(Vec::from)
        };
        assert_eq!(
            aborted(&[end(5, 7, true), data(9)]),
            Some([end(4, 7, false), end(5, 7, true), end(6, 8, false), data(9)].concat())
        );
        assert_eq!(
            aborted(&[emptied(&end(4, 7, true)), empty_batch(5, EPOCH), data(6)]),
            Some([end(4, 7, false), end(5, 8, false), data(6)].concat())
        );
        assert_eq!(aborted(&[end(5, 7, true), end(6, 8, true)]), None);
        assert_eq!(aborted(&[data(5)]), None);
    }
}
