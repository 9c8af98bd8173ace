//! Splits the leader's snapshot into messages, and joins them again on the member.

use chronik_cluster_peer::ServiceError;
use chronik_cluster_peer::message::quorum::SnapshotPart;
use chronik_cluster_peer::message::raft::{SnapshotHeader, SnapshotMeta, Vote};
use chronik_logic_data::blob::Blob;

use super::machine::Snapshot;

/// The maximum size of a part. Heartbeats wait behind it.
pub const PART_BYTES: usize = 1 << 20;

pub fn parts(vote: Vote, snapshot: Snapshot) -> impl Iterator<Item = SnapshotPart> {
    let meta = SnapshotHeader::from(snapshot.meta);
    let bytes = snapshot.snapshot;
    (0..bytes.len()).step_by(PART_BYTES).map(move |offset| {
        let end = bytes.len().min(offset + PART_BYTES);
        let data = Blob(bytes.slice(offset..end));
        SnapshotPart { vote, meta: meta.clone(), offset, data, done: end == bytes.len() }
    })
}

/// The snapshot that is arriving, if any.
#[derive(Default)]
pub struct Incoming(Option<PartialSnapshot>);

struct PartialSnapshot {
    /// The sender's vote. Two leaders' snapshots of the same entry need not have the same bytes.
    vote: Vote,
    meta: SnapshotMeta,
    bytes: Vec<u8>,
}

impl Incoming {
    /// Returns the snapshot with its last part. A part may be repeated.
    ///
    /// # Errors
    /// If an earlier part is missing. The leader then begins again.
    pub fn add(&mut self, part: SnapshotPart) -> Result<Option<Snapshot>, ServiceError> {
        let meta = SnapshotMeta::from(part.meta);
        if part.offset == 0 {
            self.0 = Some(PartialSnapshot { vote: part.vote, meta: meta.clone(), bytes: Vec::new() });
        }

        let is_continued = |partial: &&mut PartialSnapshot| {
            partial.vote == part.vote && partial.meta == meta && part.offset <= partial.bytes.len()
        };
        let Some(partial) = self.0.as_mut().filter(is_continued) else {
            return Err(ServiceError::refused("an earlier part of the snapshot is missing"));
        };
        partial.bytes.truncate(part.offset);
        partial.bytes.extend_from_slice(&part.data.0);

        let complete = self.0.take_if(|_| part.done);
        Ok(complete.map(|PartialSnapshot { meta, bytes, .. }| Snapshot { meta, snapshot: bytes.into() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_parts(term: u64) -> (Vec<u8>, Vec<SnapshotPart>) {
        let bytes: Vec<u8> = (0..2 * PART_BYTES + 1).map(|at| (at % 251) as u8).collect();
        let snapshot = Snapshot { meta: SnapshotMeta::default(), snapshot: bytes.clone().into() };
        (bytes, parts(Vote::new_committed(term, 1), snapshot).collect())
    }

    #[test]
    fn parts_may_be_repeated() {
        let (bytes, parts) = three_parts(1);
        let mut incoming = Incoming::default();
        for at in [0, 1, 0, 1, 1] {
            assert!(incoming.add(parts[at].clone()).unwrap().is_none());
        }
        assert!(incoming.add(parts[2].clone()).unwrap().unwrap().snapshot == bytes);
    }

    #[test]
    fn a_part_needs_the_earlier_parts_of_the_same_leader() {
        let ((_, old), (_, new)) = (three_parts(1), three_parts(2));
        let mut incoming = Incoming::default();
        assert!(incoming.add(old[1].clone()).is_err());
        incoming.add(old[0].clone()).unwrap();
        assert!(incoming.add(old[2].clone()).is_err());
        assert!(incoming.add(new[1].clone()).is_err());
    }
}
