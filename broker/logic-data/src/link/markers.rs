//! Ends the transactions of a copy whose markers the source's compaction may have removed.
//!
//! Otherwise the producer's next marker would decide them, and could commit aborted records. Compaction removes a
//! marker only after all batches of its transaction. No reader of the source gets those records any more, so the copy
//! can abort the transaction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use chronik_base_protocol::ids::{Offset, ProducerId};
use chronik_base_protocol::record_batch::{Batches, Crc, EndMarker, NO_TIMESTAMP, patch_base};

use super::batches::is_placeholder;

/// `open` are the producers with an open transaction at `end`. Returns those whose marker compaction may have removed:
/// offsets are missing before their next batch, or that batch is an emptied marker.
pub fn producers_with_gap(
    batches: &[u8],
    mut end: Offset,
    mut open: BTreeSet<ProducerId>,
) -> BTreeSet<ProducerId> {
    let mut found = BTreeSet::new();
    for (header, _) in Batches::new(batches, Crc::Skip).flatten() {
        if open.is_empty() || header.base_offset > end || is_placeholder(&header) {
            found.append(&mut open);
            break;
        }
        // Compaction keeps the header of a producer's last batch, but not the outcome in it.
        let is_emptied_marker = header.is_control() && header.record_count == 0;
        found.extend(open.take(&header.producer_id).filter(|_| is_emptied_marker));
        end = header.next_offset();
    }
    found
}

/// Inserts `aborts` at the first free offsets of `batches`, which follow `end`. Returns the result, and the number of
/// aborts that are left for later batches.
///
/// An abort that finds no free offset before its producer's next batch replaces that batch if it is a marker. Otherwise
/// the result is `None`.
pub fn with_aborts(batches: &[u8], mut end: Offset, aborts: Vec<EndMarker>) -> Option<(Bytes, usize)> {
    let mut pending = PendingAborts::new(batches, aborts);
    let mut result = Vec::with_capacity(batches.len());
    for (header, range) in Batches::new(batches, Crc::Skip).flatten() {
        let encode = |abort: EndMarker, offset: Offset| {
            let mut batch = abort.batch(NO_TIMESTAMP);
            patch_base(&mut batch, offset, header.leader_epoch).ok().map(|()| batch)
        };

        // The offsets that compaction has freed before this batch.
        for offset in end..header.base_offset {
            let Some(abort) = pending.take_most_urgent() else { break };
            result.extend(encode(abort, offset)?);
        }

        // The producer's next records would become part of the transaction that must be aborted.
        if pending.waiting.front().is_some_and(|abort| abort.producer_id == header.producer_id) {
            return None;
        }

        // The offset of a placeholder is free, too.
        let replacement = if is_placeholder(&header) {
            pending.take_most_urgent()
        } else {
            pending.replacing.remove(&header.base_offset)
        };
        match replacement {
            Some(abort) => result.extend(encode(abort, header.base_offset)?),
            None => result.extend_from_slice(&batches[range]),
        }
        end = header.next_offset();
    }
    Some((result.into(), pending.waiting.len()))
}

/// The aborts that have no offset yet.
struct PendingAborts {
    /// Those that need a free offset, in the order of their producers' next batches.
    waiting: VecDeque<EndMarker>,
    /// Those that can also replace their producer's next batch, a marker, by its offset.
    replacing: BTreeMap<Offset, EndMarker>,
}

impl PendingAborts {
    /// Sorts `aborts` by what their producers do next in `batches`. An abort is dropped if that is an abort as well.
    fn new(batches: &[u8], aborts: Vec<EndMarker>) -> PendingAborts {
        let mut by_producer: BTreeMap<_, _> =
            aborts.into_iter().map(|abort| (abort.producer_id, abort)).collect();
        let mut waiting = VecDeque::new();
        let mut replacing = BTreeMap::new();
        for (header, range) in Batches::new(batches, Crc::Skip).flatten() {
            let Some(abort) = by_producer.remove(&header.producer_id) else { continue };
            if !header.is_control() {
                waiting.push_back(abort);
            } else if EndMarker::of(&header, &batches[range]).is_none_or(|marker| marker.commit) {
                replacing
                    .insert(header.base_offset, EndMarker { producer_epoch: header.producer_epoch, ..abort });
            }
        }

        // The other producers have no batch here.
        waiting.extend(by_producer.into_values());
        PendingAborts { waiting, replacing }
    }

    /// The abort that gets the next free offset.
    fn take_most_urgent(&mut self) -> Option<EndMarker> {
        self.waiting.pop_front().or_else(|| self.replacing.pop_first().map(|(_, abort)| abort))
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{LeaderEpoch, ProducerEpoch};
    use chronik_base_protocol::record_batch::{BatchBuilder, BatchHeader, BatchRewriter, empty_batch};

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

    fn aborted(batches: &[Vec<u8>]) -> Option<Vec<u8>> {
        let (result, left) = with_aborts(&batches.concat(), 4, vec![marker(7, false), marker(8, false)])?;
        (left == 0).then(|| result.into())
    }

    fn added(offset: Offset, producer: i64) -> Vec<u8> {
        let mut batch = marker(producer, false).batch(NO_TIMESTAMP);
        patch_base(&mut batch, offset, EPOCH).unwrap();
        batch
    }

    #[test]
    fn an_abort_replaces_the_next_commit_only_without_a_free_offset() {
        assert_eq!(
            aborted(&[end(5, 7, true), end(6, 8, true)]),
            Some([added(4, 7), end(5, 7, true), added(6, 8)].concat())
        );
        assert_eq!(
            aborted(&[end(5, 7, true), end(6, 8, false), end(7, 7, true)]),
            Some([added(4, 7), end(5, 7, true), end(6, 8, false), end(7, 7, true)].concat())
        );
        assert_eq!(
            aborted(&[emptied(&end(4, 7, false)), empty_batch(5, EPOCH), data(6)]),
            Some([added(4, 7), added(5, 8), data(6)].concat())
        );
    }

    #[test]
    fn other_aborts_need_free_offsets_before_the_next_records_of_their_producers() {
        let of = |offset, id| {
            let batch = BatchBuilder::new().at(offset, EPOCH).producer(ProducerId(id), ProducerEpoch(0), 1);
            batch.transactional().record(1, None, Some(b"v")).build()
        };
        assert_eq!(
            aborted(&[of(5, 8), of(9, 7)]),
            Some([added(4, 8), of(5, 8), added(6, 7), of(9, 7)].concat())
        );
        assert_eq!(aborted(&[of(5, 8), of(6, 7), data(9)]), None);
        assert_eq!(aborted(&[data(5)]), None);
    }

    #[test]
    fn an_abort_that_is_left_replaces_a_commit_in_later_batches() {
        let first = with_aborts(&data(5), 4, vec![marker(7, false), marker(8, false)]);
        assert_eq!(first, Some(([added(4, 7), data(5)].concat().into(), 1)));
        assert_eq!(with_aborts(&end(6, 8, true), 6, vec![marker(8, false)]), Some((added(6, 8).into(), 0)));
    }

    #[test]
    fn an_added_abort_is_no_difference_from_the_source() {
        let after = |last: Vec<u8>| {
            crate::link::new_batches(&end(5, 7, true).into(), 6, Some(&BatchHeader::parse(&last).unwrap()))
        };
        assert!(after(added(5, 7)).unwrap().is_verified);
        assert!(after(end(5, 7, false)).is_err());
    }
}
