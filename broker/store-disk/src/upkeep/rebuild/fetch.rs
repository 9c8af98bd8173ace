//! Asks the other replicas and the tier about the records that a fenced log lacks. All functions block.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc};
use chronik_logic_data::fence_report::{Holder, Missing};
use chronik_logic_data::replication::{RepairAnswer, RepairRequest, SourceLog};

use super::check_running;
use super::found::{Found, is_lost_batch, is_whole};
use super::offsets::Offsets;
use crate::partition::Partition;
use crate::partition::repair::source::Source;
use crate::partition::replica::DamagedLog;
use crate::segments::Part;

/// Copies the missing batches that any source has into loose files, and adds them to `found`.
///
/// # Errors
/// The first source that runs, but has not answered. The others were asked nevertheless.
pub fn fetch_missing(partition: &Partition, damaged: &DamagedLog, found: &mut Found) -> io::Result<()> {
    let mut result = Ok(());
    for source in Source::all(partition) {
        let mut wanted = found.missing.clone();
        match (source, &damaged.tier) {
            (Source::Replica(other), _) if other.is_running => {
                for hole in damaged.loss.holes.iter().filter(|hole| !hole.has_epoch) {
                    wanted.remove(hole.offsets.clone());
                }
            }
            (Source::Tier, Some(tier)) if tier.readable().is_some() => {
                wanted.remove(0..tier.start);
                wanted.remove(tier.end()..Offset::MAX);
            }
            _ => continue,
        }

        let fetched =
            wanted.ranges().try_for_each(|offsets| fetch_from(source, partition, damaged, offsets, found));
        result = result.and(
            fetched.map_err(|e| io::Error::other(format!("{source} was asked for the lost records: {e}"))),
        );
    }
    result
}

/// Copies those batches with these offsets that the source has.
fn fetch_from(
    source: Source,
    partition: &Partition,
    damaged: &DamagedLog,
    offsets: Range<Offset>,
    found: &mut Found,
) -> io::Result<()> {
    let mut copy = None;
    let copied = copy_from(source, partition, damaged, offsets, &mut copy);

    // What was copied before an error counts, too. Otherwise each attempt would leave another file with the same batches.
    if let Some((path, _)) = copy {
        let missing_before = found.missing.clone();
        if let Some(part) = Part::unlisted(&path, None)? {
            found.search_other(partition, damaged, &part)?;
        }
        if found.missing == missing_before {
            std::fs::remove_file(path)?;
        }
    }
    copied
}

/// Writes the source's batches to `copy`, which is created for the first of them.
fn copy_from(
    source: Source,
    partition: &Partition,
    damaged: &DamagedLog,
    offsets: Range<Offset>,
    copy: &mut Option<(PathBuf, File)>,
) -> io::Result<()> {
    // The tier has only committed records, so it needs no epoch to identify them.
    let is_same = |header: &BatchHeader| match source {
        Source::Replica(_) => is_lost_batch(damaged, header),
        Source::Tier => is_whole(header),
    };

    let mut next = offsets.start;
    while next < offsets.end {
        check_running(partition)?;
        let batches = ask(source, partition, next..offsets.end)?.batches.0;
        partition.disk.metrics.scrub.repair_bytes.inc_by(batches.len() as u64);

        let asked_from = next;
        for (header, range) in Batches::new(&batches, Crc::Check).map_while(Result::ok) {
            if header.base_offset >= next && is_same(&header) {
                let (_, file) = match copy {
                    Some(copy) => copy,
                    None => copy.insert(partition.rebuilding().create_for_fetched(header.base_offset)?),
                };
                file.write_all(&batches[range])?;
            }
            next = next.max(header.next_offset());
        }
        if next == asked_from {
            break;
        }
    }
    Ok(())
}

fn ask(source: Source, partition: &Partition, offsets: Range<Offset>) -> io::Result<RepairAnswer> {
    source.read(
        partition,
        RepairRequest { partition: partition.id, offsets, is_whole_copy: false, is_search: true },
    )
}

/// The replicas that may have some of the `missing` records, although they could not be fetched: the intact one with the longest
/// log first.
pub fn holders(partition: &Partition, damaged: &DamagedLog, missing: &Missing) -> Vec<Holder> {
    let first = missing.offsets.first().map_or(missing.log_end, |offsets| offsets.start);
    let mut holders = Vec::new();
    for source in Source::all(partition) {
        let Source::Replica(other) = source else { continue };
        let answer = other.is_running.then(|| ask(source, partition, first..first).ok()).flatten();
        let Some(log) = answer.and_then(|answer| answer.log) else {
            holders.push(Holder { broker: other.broker, log_end: None, is_damaged: false });
            continue;
        };

        // Records of an earlier epoch are those of a deposed leader.
        let is_same_history = log.epoch >= damaged.epochs.epoch_for(first);
        let has_more =
            if log.is_damaged { may_have_unidentified(&log, damaged, missing) } else { first < log.end };
        if is_same_history && has_more {
            holders.push(Holder { broker: other.broker, log_end: Some(log.end), is_damaged: log.is_damaged });
        }
    }
    holders.sort_by_key(|holder| (holder.is_damaged, Reverse(holder.log_end), holder.broker));
    holders
}

/// Whether a damaged replica may have missing records whose epoch is not known. It has sent the others already. A read would not
/// tell: it can fail at an earlier batch, of which that replica has a second copy.
fn may_have_unidentified(log: &SourceLog, damaged: &DamagedLog, missing: &Missing) -> bool {
    // Otherwise two damaged replicas would name each other again and again.
    if damaged.is_chosen {
        return false;
    }

    let holes = missing.offsets.iter().filter(|offsets| !damaged.loss.knows_epoch_at(offsets.start)).cloned();
    let mut wanted = Offsets::default();
    for offsets in holes.chain(missing.is_end_unknown.then_some(missing.log_end..Offset::MAX)) {
        wanted.insert(offsets);
    }
    for lacking in log.holes.iter().cloned().chain(std::iter::once(log.end..Offset::MAX)) {
        wanted.remove(lacking);
    }
    !wanted.is_empty()
}
