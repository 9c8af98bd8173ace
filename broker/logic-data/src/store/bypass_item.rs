//! The body of a `SegmentAppend` item, which stands in the write-ahead log for a run that has [bypassed](crate::flow::bypass) it.
//!
//! The item vouches for its partition's segments up to the end of the run. So it lists all files that have grown since the
//! last checkpoint, and needs no earlier item. It lists them as they were appended to: files that compaction or a repair has made
//! count only with a checkpoint.

use chronik_base_protocol::record_batch::{BatchError, Batches, Crc, HEADER_LEN};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::checkpoint::SegmentState;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BypassItem {
    /// The files before that of the run, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<SegmentState>,
    /// The file that ends with the run.
    pub segment: SegmentState,
    /// Where the run begins in that file.
    pub position: u64,
    /// The CRC32C of the headers of the run's batches. Each header has the checksum of the rest.
    headers_crc: u32,
}

/// Why the bytes in a segment are not those of an item.
#[derive(Debug, Error)]
pub enum RunError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("the file ends before them")]
    Short,
    #[error("these are other batches than were written")]
    OtherBatches,
}

impl BypassItem {
    /// The item for a `run` at the end of `segment`.
    pub fn new(earlier: Vec<SegmentState>, segment: SegmentState, run: &[u8]) -> BypassItem {
        let position = segment.bytes - run.len() as u64;
        BypassItem { earlier, segment, position, headers_crc: headers_crc(run) }
    }

    /// The length of the run.
    pub fn bytes(&self) -> u64 {
        self.segment.bytes.saturating_sub(self.position)
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and lists can be encoded")
    }

    /// # Errors
    /// If the body is not that of such an item.
    pub fn decode(body: &[u8]) -> Result<BypassItem, serde_json::Error> {
        serde_json::from_slice(body)
    }

    /// Checks the bytes that the segment has at the run's place.
    ///
    /// # Errors
    /// If they are not the run.
    pub fn verify(&self, run: &[u8]) -> Result<(), RunError> {
        if (run.len() as u64) < self.bytes() {
            return Err(RunError::Short);
        }
        if let Some(error) = Batches::new(run, Crc::Check).find_map(Result::err) {
            return Err(error.into());
        }
        if headers_crc(run) == self.headers_crc { Ok(()) } else { Err(RunError::OtherBatches) }
    }
}

fn headers_crc(run: &[u8]) -> u32 {
    let starts = Batches::new(run, Crc::Skip).flatten().map(|(_, range)| range.start);
    let headers = starts.filter_map(|start| run.get(start..start + HEADER_LEN));
    headers.fold(0, crc32c::crc32c_append)
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::LeaderEpoch;
    use chronik_base_protocol::record_batch::BatchBuilder;

    use super::*;

    #[test]
    fn any_changed_or_missing_byte_of_a_run_is_noticed() {
        let batch =
            |offset| BatchBuilder::new().at(offset, LeaderEpoch(1)).record(0, None, Some(b"v")).build();
        let run = [batch(7), batch(8)].concat();
        let segment = SegmentState { bytes: 100 + run.len() as u64, ..SegmentState::empty(0) };
        let item = BypassItem::decode(&BypassItem::new(Vec::new(), segment, &run).encode()).unwrap();
        assert_eq!((item.position, item.bytes()), (100, run.len() as u64));
        item.verify(&run).unwrap();

        for at in 0..run.len() {
            let mut changed = run.clone();
            changed[at] ^= 1;
            assert!(item.verify(&changed).is_err() && item.verify(&run[..at]).is_err(), "byte {at}");
        }
    }
}
