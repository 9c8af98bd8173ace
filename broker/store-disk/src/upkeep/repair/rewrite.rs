//! Writes new revisions of damaged segments. As with the cleaner, they are synced before they replace the old files, which are
//! kept until the next checkpoint. After a crash before that, the damage is found and repaired again.
//!
//! Usually only the damaged parts are fetched. But each replica compacts on its own, and a mix of two logs could have a
//! record without the tombstone or marker that follows it. So if no replica has a part [with the same batches](Patch::fits), all
//! segments are replaced by the log of one replica.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_logic_data::replication::RepairRequest;
use chronik_logic_data::scrub::Patch;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::new_files::{EachBatch, NewFiles};
use super::{Source, check_running};
use crate::metrics::ScrubMetrics;
use crate::partition::Partition;
use crate::segments::{Cursor, Damaged, UncachedFile, walk_from};

/// How much a repair takes from its source.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// From the committed records of a source that is whole.
    DamagedParts,
    /// From wherever the source's disk has them, for example in the kept files of a replica that is being resynchronized. Only
    /// their leader epochs identify the batches then.
    FoundParts,
    /// Only a replica that is in sync can be the source.
    WholeLog,
}

/// What the source has said about the batches of a range.
#[derive(Default)]
struct Fetched {
    /// All offsets up to which its log was compacted meanwhile.
    cleaned_to: BTreeSet<Offset>,
    /// Its search has skipped damage.
    may_lack_batches: bool,
}

/// A damaged part, and where its batches are available.
struct Available {
    part: Damaged,
    source: Source,
    scope: Scope,
}

/// One attempt to repair a segment. The caller has the [claim](crate::partition::upkeep::SegmentFiles::claim).
pub struct Rewrite<'a> {
    partition: &'a Partition,
    metrics: &'a ScrubMetrics,
    /// Changes when the log is truncated or discarded.
    truncated_at: WalPosition,
}

impl<'a> Rewrite<'a> {
    pub fn new(partition: &'a Partition, metrics: &'a ScrubMetrics) -> Self {
        let truncated_at = partition.repairing().truncated_at();
        Rewrite { partition, metrics, truncated_at }
    }

    pub fn repair(self, old: &SegmentState, damaged: &[Damaged]) -> io::Result<()> {
        // A fenced replica cannot learn what is committed.
        let is_committed = self.partition.is_open()
            && damaged.iter().all(|part| part.to_offset <= self.partition.high_watermark());
        let sources = if is_committed {
            self.repair_committed(old, damaged)?
        } else {
            self.patch(old, &self.find_all(damaged, &[Scope::FoundParts])?)?
        };

        let sources: BTreeSet<String> = sources.iter().map(Source::to_string).collect();
        let damage: Vec<String> =
            damaged.iter().map(|d| format!("bytes {} to {}: {}", d.at, d.to, d.why)).collect();
        let file = self.path_of(old);
        tracing::warn!(
            partition = self.partition.name(),
            file = %file.display(),
            "a damaged segment was repaired from {} ({}). If this happens again, replace the disk",
            sources.into_iter().collect::<Vec<_>>().join(", "),
            damage.join("; ")
        );
        Ok(())
    }

    /// Returns the sources that it has used.
    fn repair_committed(&self, old: &SegmentState, damaged: &[Damaged]) -> io::Result<Vec<Source>> {
        match self.find_all(damaged, &[Scope::DamagedParts, Scope::FoundParts]) {
            Ok(available) => self.patch(old, &available),
            // Only compaction explains why no source has the same batches.
            Err(e) if self.cleaned_to().is_none() => Err(e),
            Err(_) => Ok(vec![
                self.try_sources(Scope::WholeLog, |source| self.replace_all(source, old.end_offset))?,
            ]),
        }
    }

    /// Finds sources for all damaged parts. Nothing is written before they are known to be available.
    fn find_all(&self, damaged: &[Damaged], scopes: &[Scope]) -> io::Result<Vec<Available>> {
        let mut available = Vec::new();
        for part in damaged {
            // If no source has the whole part, several may have it together.
            let mut rest = part.clone();
            loop {
                match self.find(&rest, scopes) {
                    Ok(found) => break available.push(found),
                    Err(e) => {
                        let found = self.find_beginning(&rest).ok_or(e)?;
                        rest = Damaged { at: found.part.to, from_offset: found.part.to_offset, ..rest };
                        available.push(found);
                    }
                }
            }
        }
        Ok(available)
    }

    /// A source for the whole part, in the first of the `scopes` that has one.
    ///
    /// # Errors
    /// Why the first scope has none.
    fn find(&self, part: &Damaged, scopes: &[Scope]) -> io::Result<Available> {
        let mut first_error = None;
        for &scope in scopes {
            match self.try_sources(scope, |source| self.fetch_part(source, scope, part, &mut |_, _| Ok(()))) {
                Ok(source) => return Ok(Available { part: part.clone(), source, scope }),
                Err(e) => _ = first_error.get_or_insert(e),
            }
        }
        Err(first_error.unwrap_or_else(|| io::Error::other("no source was asked")))
    }

    /// A source for the first batches of a part. `None` in a compacted log, where only the size of the whole part identifies
    /// them.
    fn find_beginning(&self, part: &Damaged) -> Option<Available> {
        let first = part.from_offset.max(self.partition.log_start());
        let scope = Scope::FoundParts;
        let ask = |source: Source| {
            let mut beginning = Damaged { to: part.at, to_offset: first, ..part.clone() };
            // The batches before an error count.
            let _ = self.fetch(source, part.from_offset..part.to_offset, scope, &mut |header, batch| {
                if header.base_offset > beginning.to_offset {
                    return Err(io::Error::other("it lacks the next batch"));
                }
                beginning.to += batch.len() as u64;
                beginning.to_offset = header.next_offset();
                Ok(())
            });
            let is_useful =
                first < beginning.to_offset && beginning.to_offset < part.to_offset && beginning.to < part.to;
            is_useful.then_some(Available { part: beginning, source, scope })
        };
        self.cleaned_to().is_none().then(|| Source::all(self.partition).into_iter().find_map(ask))?
    }

    fn path_of(&self, state: &SegmentState) -> PathBuf {
        self.partition.segment_files().path_of(state)
    }

    /// How far this log is compacted; `None` if its topic is not, and never was.
    fn cleaned_to(&self) -> Option<Offset> {
        let cleaned_to = self.partition.compaction().cleaned_to();
        (cleaned_to > 0 || self.partition.settings().topic.cleanup.compact).then_some(cleaned_to)
    }

    /// Returns the first source with which `act` succeeds.
    fn try_sources(&self, scope: Scope, act: impl Fn(Source) -> io::Result<()>) -> io::Result<Source> {
        let mut reasons = Vec::new();
        for source in Source::all(self.partition) {
            let result = if scope == Scope::WholeLog && !source.is_in_sync() {
                Err(io::Error::other("it is not in sync"))
            } else {
                act(source)
            };
            match result {
                Ok(()) => return Ok(source),
                Err(why) => reasons.push(format!("{source}: {why}")),
            }
        }
        Err(io::Error::other(reasons.join("; ")))
    }

    /// Fetches and verifies the batches in a range, which must have the leader epochs of this log.
    fn fetch(
        &self,
        source: Source,
        offsets: Range<Offset>,
        scope: Scope,
        each: EachBatch<'_>,
    ) -> io::Result<Fetched> {
        let mut next = offsets.start;
        let mut fetched = Fetched::default();
        loop {
            check_running(self.partition)?;
            let rest = next.max(self.partition.log_start())..offsets.end;
            if rest.is_empty() {
                return Ok(fetched);
            }

            let is_whole_copy = scope == Scope::WholeLog;
            let is_search = scope == Scope::FoundParts;
            let request =
                RepairRequest { partition: self.partition.id, offsets: rest, is_whole_copy, is_search };
            let answer = source.read(self.partition, request)?;
            fetched.cleaned_to.extend([answer.cleaned_to.0, answer.cleaned_to.1]);
            fetched.may_lack_batches |= answer.log.is_some_and(|log| !log.is_range_intact);
            let bytes = answer.batches.0;
            if bytes.is_empty() {
                return Ok(fetched);
            }

            self.metrics.repair_bytes.inc_by(bytes.len() as u64);
            for batch in Batches::new(&bytes, Crc::Check) {
                let (header, range) = batch.map_err(io::Error::other)?;
                if header.base_offset < next || header.next_offset() > offsets.end {
                    return Err(io::Error::other(format!("unexpected offset {}", header.base_offset)));
                }
                // Logs may differ after an unclean election, and no checksum covers the epoch.
                let epoch = self.partition.status().epoch_at(header.last_offset());
                if epoch.is_some_and(|epoch| epoch != header.leader_epoch) {
                    let offset = header.base_offset;
                    return Err(io::Error::other(format!(
                        "its batch at offset {offset} has a different leader epoch"
                    )));
                }
                next = header.next_offset();
                each(&header, &bytes.slice(range))?;
            }
        }
    }

    /// Fetches a damaged part. Fails at the end unless the source has the same batches that this replica had.
    fn fetch_part(
        &self,
        source: Source,
        scope: Scope,
        part: &Damaged,
        each: EachBatch<'_>,
    ) -> io::Result<()> {
        let kept = part.from_offset.max(self.partition.log_start())..part.to_offset;
        let mut patch = Patch::new(kept, part.to - part.at);
        let fetched = self.fetch(source, part.from_offset..part.to_offset, scope, &mut |header, batch| {
            patch.add(header.base_offset..header.next_offset(), header.record_count, batch.len());
            each(header, batch)
        })?;

        // If the source has skipped damage, a gap in its batches need not be one of compaction. A fenced log has no better source.
        let has_only_true_gaps =
            !fetched.may_lack_batches || patch.is_complete() || !self.partition.is_open();
        if has_only_true_gaps && patch.fits(self.cleaned_to()) {
            Ok(())
        } else {
            Err(io::Error::other("its batches in the damaged range differ from this replica's"))
        }
    }

    /// Replaces a segment by its intact parts, and the others from their sources, which it returns.
    fn patch(&self, old: &SegmentState, available: &[Available]) -> io::Result<Vec<Source>> {
        let mut files = NewFiles::of(self.partition);
        let new = files.write(old, |each| {
            let mut rest = Cursor::of(old);
            for Available { part, source, scope } in available {
                self.read_intact(old, Cursor { end: part.at, ..rest }, each)?;
                self.fetch_part(*source, *scope, part, each)?;
                rest.at = part.to;
                rest.next = part.to_offset;
            }
            self.read_intact(old, rest, each)
        })?;
        self.replace(files, std::slice::from_ref(old), &[new], None)?;
        Ok(available.iter().map(|found| found.source).collect())
    }

    fn read_intact(&self, old: &SegmentState, range: Cursor, each: EachBatch<'_>) -> io::Result<()> {
        if range.at >= range.end {
            // The file may be missing.
            return Ok(());
        }
        let path = self.path_of(old);
        let suspect = || self.partition.integrity().suspect(old.base_offset);
        let file = UncachedFile::open(&path).inspect_err(|_| suspect())?;
        let read = &mut |at, len| file.read(at, len);
        let damage = walk_from(read, range, &mut |_, header, batch| each(header, batch).map(|()| true))?;
        damage.inspect(|_| suspect()).map_or(Ok(()), |damage| Err(damage.in_file(&path)))
    }

    /// Replaces all segments without undecided records by the log of another replica, at least those below `needed`.
    fn replace_all(&self, source: Source, needed: Offset) -> io::Result<()> {
        let old = self.partition.repairing().close_decided();
        let end = old.last().map_or(0, |segment| segment.end_offset);
        if end < needed || Some(end) < self.cleaned_to() {
            return Err(io::Error::other("the segment has records above the last stable offset"));
        }

        let began = Instant::now();
        let revision = old.iter().map(|segment| segment.revision).max().unwrap_or(0);
        let mut source_cleaned_to = BTreeSet::new();
        let mut files = NewFiles::of(self.partition);
        let mut new: Vec<SegmentState> = Vec::new();
        for segment in &old {
            // Where compaction has removed a segment here, the other log may still have a tombstone or marker that it needs.
            let base_offset = new.last().map_or(segment.base_offset, |previous| previous.end_offset);
            let offsets = base_offset..segment.end_offset;
            let copy = files.write(&SegmentState { base_offset, revision, ..segment.clone() }, |each| {
                source_cleaned_to.extend(self.fetch(source, offsets, Scope::WholeLog, each)?.cleaned_to);
                Ok(())
            })?;
            new.push(copy);
        }

        // A slow copy may have got an old value early, and have come too late for its tombstone.
        let tombstones_stay_ms = self.partition.settings().topic.compaction.delete_retention_ms;
        if source_cleaned_to.len() > 1
            && began.elapsed().as_millis() >= u128::from(tombstones_stay_ms.unsigned_abs())
        {
            return Err(io::Error::other(
                "its log was compacted during the repair, which took longer than delete.retention.ms",
            ));
        }

        self.replace(files, &old, &new, Some(end))
    }

    /// Puts the new files to use. With `replaced_to`, the log below that offset is another replica's.
    fn replace(
        &self,
        files: NewFiles<'_>,
        old: &[SegmentState],
        new: &[SegmentState],
        replaced_to: Option<Offset>,
    ) -> io::Result<()> {
        let repaired = self.partition.repairing().replace(self.truncated_at, old, new, replaced_to)?;
        files.keep();

        self.metrics.repaired_segments.inc_by(repaired as u64);
        self.partition.disk.work.request(|tasks| tasks.checkpoint_soon = true);
        Ok(())
    }
}
