//! The segment writer's part in a follower's truncation (`logic-data/log/partition_log/following.rs`).

use std::io;

use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_logic_data::log::Effect;
use chronik_logic_data::simulated_bug;

use super::answer;
use crate::partition::{OnDisk, Partition};
use crate::wal::LoggedRun;

/// Applies a durable `Truncate` entry. No segment is written at the same time: the segment writer calls this, and runs that
/// bypass the log were before the entry. Returns whether log and segments were cut. If the place of the cut cannot be verified, the replica is resynchronized instead.
pub(crate) fn truncate(partition: &Partition, run: LoggedRun) -> bool {
    let end = run.item.first;
    partition.keeping().save_wal_only();
    let is_cut = cut(partition, &mut partition.on_disk(), run);
    is_cut.unwrap_or_else(|e| {
        partition
            .withdrawing()
            .fence_and_resynchronize(format!("its log cannot be truncated at offset {end}: {e}"));
        false
    })
}

fn cut(
    partition: &Partition,
    on_disk: &mut OnDisk,
    LoggedRun { item, position, bytes }: LoggedRun,
) -> io::Result<bool> {
    // Nothing changes before intact batches show where to cut (invariant 7).
    let keeps_a_part = partition.state().log.is_cut_by(item.first, item.leader_epoch);
    let mut kept_bytes = None;
    if keeps_a_part {
        verify_cut_in_wal(partition, item.first)?;
        let mut cut = on_disk.segments.find_cut(item.first);
        simulated_bug!(CutAtDamage => cut = cut.or(Ok(Some(0))));
        kept_bytes = cut?;
    }

    let keeps_files = partition.state().log.keeps_files();
    let effect = partition.change(|state| state.durable(&item, position, bytes, answer));
    if effect.map_err(io::Error::other)? != Effect::Truncated {
        return Ok(false);
    }

    // The segments, and what is known about their end, follow the log.
    let (end, is_replaced, producers) = {
        let log = &partition.state().log;
        (log.log_end(), log.is_being_replaced(), log.producers().clone())
    };
    if is_replaced
        && keeps_files
        && let Err(e) = on_disk.segments.begin_keeping()
    {
        tracing::warn!(
            partition = partition.name(),
            "cannot write the list of the segments that are kept: {e}"
        );
    }
    let kept_end = if is_replaced { 0 } else { end };
    on_disk.segments.cut(kept_end, kept_bytes);
    on_disk.unlogged.clear();
    if is_replaced || on_disk.producers.end_offset() > end {
        on_disk.producers = producers;
    }
    on_disk.cleaned_to = on_disk.cleaned_to.min(kept_end);
    Ok(true)
}

/// Checks that a batch ends at `end`, if that is within a run that is still read from memory or the write-ahead log.
fn verify_cut_in_wal(partition: &Partition, end: Offset) -> io::Result<()> {
    let (run, segment_end) = {
        let log = &partition.state().log;
        (log.tail().find(end).filter(|run| run.base_offset < end).cloned(), log.segment_end())
    };
    let bytes = match run {
        Some(run) if run.bytes.is_some() => run.bytes,
        Some(run) if run.last_offset >= segment_end => partition.reader().read_span(run.span)?,
        _ => return Ok(()),
    };
    let bytes = bytes.unwrap_or_default();
    let is_batch_end =
        Batches::new(&bytes, Crc::Skip).flatten().any(|(header, _)| header.next_offset() == end);
    if is_batch_end { Ok(()) } else { Err(io::Error::other("no batch ends at that offset")) }
}

/// Completes a pending truncation, if it is the one that a durable checkpoint has recorded as
/// [`truncated_at`](chronik_logic_data::log::PartitionLog::truncated_at).
pub(crate) fn complete(partition: &Partition, truncated_at: WalPosition) -> io::Result<()> {
    let is_complete = {
        let state = partition.state();
        state.log.is_truncating() && state.log.truncated_at() == truncated_at
    };
    if !is_complete {
        return Ok(());
    }
    // Files with the same names may be created from here on.
    partition.on_disk().segments.remove_cut(&|path| partition.disk.discard_file(path))?;
    partition.state().checkpointed(truncated_at);
    partition.keeping().queue_for_comparison();
    partition.replication().take_role_again();
    Ok(())
}
