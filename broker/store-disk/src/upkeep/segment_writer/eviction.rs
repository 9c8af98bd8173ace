//! A disk that runs short deletes its oldest segments that can be read from the tier, whatever `local.retention.*` says.

use std::sync::Arc;

use chronik_base_protocol::ids::Offset;

use crate::partition::disk::Disk;
use crate::partition::{Partition, PartitionMap};

/// A segment that the tier has, too.
struct Uploaded<'a> {
    partition: &'a Arc<Partition>,
    /// When the segment was written, but not earlier than the segments before it.
    written_ms: i64,
    end: Offset,
    bytes: u64,
}

/// Begins to free the [missing headroom](crate::partition::disk::free_space::FreeSpace::missing_headroom). Blocks.
pub(super) fn evict(disk: &Disk, partitions: &PartitionMap) {
    if disk.space.missing_headroom() == 0
        || !disk.tier().is_some_and(|tier| tier.is_verified())
        || disk.trash.is_busy() && !disk.space.is_short()
    {
        return;
    }

    disk.space.check_now();
    let all = partitions.load();
    let mut missing = disk.space.missing_headroom();

    let mut segments: Vec<Uploaded<'_>> = all.values().flat_map(uploaded_segments).collect();
    segments.sort_by_key(|segment| (segment.written_ms, segment.partition.id, segment.end));

    let mut evicted = 0;
    // Segments that an earlier call has evicted count until a checkpoint has released them.
    for Uploaded { partition, end, bytes, .. } in segments {
        if missing == 0 {
            break;
        }
        missing = missing.saturating_sub(bytes);
        if partition.retention().evict_before(end) {
            evicted += bytes;
        }
    }

    if evicted > 0 {
        tracing::info!(bytes = evicted, "disk space is low: deleting local segments that are in the tier");
    }
}

fn uploaded_segments(partition: &Arc<Partition>) -> Vec<Uploaded<'_>> {
    let mut written_ms = i64::MIN;
    let uploaded = partition.retention().evictable_segments().into_iter().map(|segment| {
        written_ms = written_ms.max(segment.written_ms);
        Uploaded { partition, written_ms, end: segment.end_offset, bytes: segment.bytes }
    });
    uploaded.collect()
}
