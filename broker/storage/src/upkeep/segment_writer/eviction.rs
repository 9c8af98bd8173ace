//! A disk that runs short deletes its oldest segments that can be read from the tier, whatever `local.retention.*` says.

use std::sync::Arc;

use chronik_protocol::ids::Offset;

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
    let (all, mut missing, mut evicted) = (partitions.load(), disk.space.missing_headroom(), 0);
    let mut segments = Vec::from_iter(all.values().flat_map(uploaded_segments));
    segments.sort_by_key(|it| (it.written_ms, it.partition.id, it.end));
    // Segments that an earlier call has evicted count until a checkpoint has released them.
    for Uploaded { partition, end, bytes, .. } in segments {
        if missing == 0 {
            break;
        }
        missing = missing.saturating_sub(bytes);
        let Some(mut state) = partition.state_if_matched() else { continue };
        if Some(end) <= partition.evictable_end(&state)
            && partition.begin_deletion(&mut state, end) == Ok(true)
        {
            evicted += bytes;
        }
    }
    if evicted > 0 {
        tracing::info!(bytes = evicted, "disk space is low: deleting local segments that are in the tier");
    }
}

/// The segments that can be evicted. A partition's only segment is closed if a part of it is uploaded, so that it can be later.
fn uploaded_segments(partition: &Arc<Partition>) -> Vec<Uploaded<'_>> {
    let Some(limit) = partition.state_if_matched().and_then(|state| partition.evictable_end(&state)) else {
        return Vec::new();
    };
    let segments = &mut partition.on_disk().segments;
    if segments.active_base().is_some_and(|base| base < limit) && segments.closed().is_empty() {
        segments.seal();
    }
    let mut written_ms = i64::MIN;
    let uploaded = segments.states().into_iter().take_while(|it| it.end_offset <= limit).map(|it| {
        written_ms = written_ms.max(it.written_ms);
        Uploaded { partition, written_ms, end: it.end_offset, bytes: it.bytes }
    });
    uploaded.collect()
}
