//! Whether a disk is current, or an older copy of itself: a restored backup.
//!
//! A broker raises a counter on its disk, flushes it, and registers with it. So a counter that is behind the one in any metadata
//! record, committed or not, belongs to a copy from before that start. So does a missing one.

use chronik_logic_data::metadata::DiskStart;
use serde::{Deserialize, Serialize};

/// The generation and start counter that are stored on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskClaim {
    /// The disk's generation as a member of the quorum.
    pub generation: u32,
    /// The counter in its metadata directory, before this start.
    pub starts: Option<u64>,
}

impl DiskClaim {
    /// Whether this member may have forgotten votes and entries. It is current again with a new generation.
    pub fn is_behind(self, last: &DiskStart) -> bool {
        (self.generation, self.starts.unwrap_or(0)) < (last.generation, last.count)
    }
}
