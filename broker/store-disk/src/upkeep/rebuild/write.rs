//! Writes the damaged end of a log to a new segment, and puts that to use. All functions block, on a thread of the runtime.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, NO_TIMESTAMP};
use chronik_logic_data::log::{EpochStart, Hidden, Rebuild};
use chronik_logic_data::store::checkpoint::SegmentState;
use tokio::runtime::Handle;

use super::found::{Found, Part};
use super::{Coordinators, check_running};
use crate::directory::durable;
use crate::partition::Partition;
use crate::partition::replica::DamagedLog;
use crate::upkeep::lacking::Lacking;
use crate::upkeep::repair::new_files::NewFiles;

/// The rebuild before its first batch. If records are lost, it has the new leader epoch and the answers of the `coordinators`.
///
/// # Errors
/// If one of these is not known yet.
pub fn decide(
    partition: &Partition,
    damaged: &DamagedLog,
    found: &Found,
    coordinators: &Arc<dyn Coordinators>,
) -> io::Result<Rebuild> {
    let mut rebuild = damaged.rebuild.clone();
    let first_hole = found.missing.ranges().next();
    if first_hole.is_none() && !damaged.loss.is_end_unknown {
        return Ok(rebuild);
    }

    // A new epoch makes consumers read the records after it again, so they keep theirs unless other replicas have to notice the
    // hole. The tier's records keep theirs, too.
    let epoch = damaged.elected_in.ok_or_else(|| io::Error::other("this replica is not elected yet"))?;
    let differs_from =
        first_hole.filter(|_| damaged.has_other_replicas).map_or(damaged.log_end, |hole| hole.start);
    let start_offset = differs_from.max(damaged.tier.as_ref().map_or(0, |tier| tier.end()));

    let mut trial = rebuild.clone();
    feed(damaged, found, &mut trial, &mut |_| Ok(()))?;
    let mut answers = BTreeMap::new();
    if !trial.in_doubt().is_empty() {
        let producers = trial.in_doubt().iter().copied().collect();
        let asking =
            coordinators.clone().not_aborted(partition.topic.clone(), partition.id.partition, producers);
        // As a task, the request ends with the runtime, whose timers it uses.
        answers = Handle::current().block_on(tokio::spawn(asking))?.map_err(|why| {
            io::Error::other(format!(
                "transaction markers may be lost, and their coordinator does not answer: {why}"
            ))
        })?;
    }

    rebuild.accept_loss(EpochStart { epoch, start_offset }, answers, partition.disk.now_ms());
    Ok(rebuild)
}

/// Passes the damaged end through `rebuild`, and the resulting batches to `store`.
fn feed(
    damaged: &DamagedLog,
    found: &Found,
    rebuild: &mut Rebuild,
    store: &mut dyn FnMut(Bytes) -> io::Result<()>,
) -> io::Result<()> {
    found.read(&mut |part| match part {
        Part::Batch(header, batch) => store(rebuild.batch(header, batch.clone())),
        Part::Hole(offsets) => rebuild.hole(offsets).into_iter().try_for_each(&mut *store),
    })?;
    rebuild.end(damaged.loss.is_end_unknown).into_iter().try_for_each(store)
}

/// Replaces the damaged end, or only the state of the producers if the files are intact again. The next checkpoint lifts the fence.
pub fn write(
    partition: &Partition,
    damaged: &DamagedLog,
    found: &Found,
    mut rebuild: Rebuild,
) -> io::Result<()> {
    set_aside_dropped(partition, damaged, found)?;

    if let Some(kept) = found.intact_end.filter(|_| !damaged.loss.is_end_unknown) {
        feed(damaged, found, &mut rebuild, &mut |_| Ok(()))?;
        partition.rebuilding().replace_end(damaged, kept, None, rebuild)?;
        log_outcome(partition, damaged, found, &[]);
        return Ok(());
    }

    let now_ms = partition.disk.now_ms();
    let base_offset = found.first_offset().unwrap_or(damaged.log_end);
    let empty = SegmentState {
        begun_ms: now_ms,
        written_ms: now_ms,
        is_dense: true,
        ..SegmentState::empty(base_offset)
    };
    durable::create_dir(&partition.segment_files().path_and_dir_of(&empty).1)?;

    let mut files = NewFiles::of(partition);
    let mut first_timestamp = None;
    let written = files.write(&empty, |each| {
        feed(damaged, found, &mut rebuild, &mut |batch| {
            let header = BatchHeader::parse(&batch).map_err(io::Error::other)?;
            first_timestamp.get_or_insert(header.max_timestamp);
            each(&header, &batch)
        })
    })?;

    let end_offset = rebuild.producers().end_offset();
    let first_timestamp = first_timestamp.unwrap_or(NO_TIMESTAMP);
    let new = (written.bytes > 0).then_some(SegmentState { end_offset, first_timestamp, ..written });
    let is_used = new.is_some();
    let hidden = rebuild.hidden().to_vec();
    partition.rebuilding().replace_end(damaged, found.kept, new, rebuild)?;
    if is_used {
        files.keep();
    }

    log_outcome(partition, damaged, found, &hidden);
    Ok(())
}

/// Sets aside the intact batches that the rebuild cannot use, since their files are about to be removed.
fn set_aside_dropped(partition: &Partition, damaged: &DamagedLog, found: &Found) -> io::Result<()> {
    let wanted = found.kept.offset.max(damaged.log_start)..Offset::MAX;
    for part in partition.rebuilding().removed_parts(found.kept)? {
        let mut lacking = Lacking::default();
        part.search(&wanted, &damaged.loss.run_starts, &mut |at, header, _| {
            if header.record_count > 0 && found.lacks(damaged, header) {
                lacking.add(at, header);
            }
            check_running(partition).map(|()| true)
        })?;
        lacking.set_aside(partition, &part.path, "rebuilt", "the rebuilt log")?;
    }
    Ok(())
}

fn log_outcome(partition: &Partition, damaged: &DamagedLog, found: &Found, hidden: &[Hidden]) {
    let partition = partition.name();
    let holes: Vec<_> = found.missing.ranges().collect();
    for hole in &holes {
        let (first, last) = (hole.start, hole.end - 1);
        tracing::warn!(
            partition,
            "the loss was accepted: the log continues without offsets {first} to {last}"
        );
    }
    if damaged.loss.is_end_unknown {
        let end = damaged.log_end;
        tracing::warn!(partition, "the loss was accepted: offsets from {end} on may be used a second time");
    } else if holes.is_empty() && !damaged.loss.is_accepted {
        tracing::warn!(partition, "the damaged end of the log was rebuilt, and no record is lost");
    }

    for hidden in hidden {
        tracing::warn!(partition, "{hidden}");
    }
}
