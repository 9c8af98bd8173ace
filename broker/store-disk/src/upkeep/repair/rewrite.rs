//! Writes new revisions of damaged segments. As with the cleaner, they are synced before they replace the old files, which are
//! kept until the next checkpoint. After a crash before that, the damage is found and repaired again.
//!
//! Usually only the damaged parts are fetched. But each replica compacts on its own, and a mix of two logs could have a
//! record without the tombstone or marker that follows it. So if no replica has a part [with the same batches](Patch::fits), all
//! segments are replaced by the log of one replica.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use chronik_base_protocol::ids::{Offset, WalPosition};
use chronik_base_protocol::record_batch::{BatchHeader, Batches, Crc, latest_timestamp};
use chronik_logic_data::replication::RepairRequest;
use chronik_logic_data::scrub::Patch;
use chronik_logic_data::store::checkpoint::SegmentState;
use chronik_logic_data::wal::pacing::Pressure;

use super::{Source, check_running};
use crate::metrics::ScrubMetrics;
use crate::partition::Partition;
use crate::partition::disk::free_space;
use crate::segments::{Cursor, Damaged, UncachedFile, files_of, index, walk_from};
use crate::wal::files::sync_dir;

/// How often a repair checks whether it is still needed.
const CHECK_EVERY_BYTES: u64 = 4 << 20;

type EachBatch<'a> = &'a mut dyn FnMut(&BatchHeader, &[u8]) -> io::Result<()>;

/// How much a repair takes from its source.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    DamagedParts,
    /// Only a replica that is in sync can be the source.
    WholeLog,
}

/// One attempt to repair a segment. The caller has the [claim](crate::partition::upkeep::SegmentFiles::claim).
pub struct Rewrite<'a> {
    partition: &'a Partition,
    metrics: &'a ScrubMetrics,
    /// Changes when the log is truncated or discarded.
    truncated_at: WalPosition,
    /// New files that are not in use.
    created: Vec<PathBuf>,
}

impl Drop for Rewrite<'_> {
    fn drop(&mut self) {
        for path in self.created.drain(..).flat_map(files_of) {
            // If it cannot be removed now, the next start removes it.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl<'a> Rewrite<'a> {
    pub fn new(partition: &'a Partition, metrics: &'a ScrubMetrics) -> Self {
        let truncated_at = partition.repairing().truncated_at();
        Rewrite { partition, metrics, truncated_at, created: Vec::new() }
    }

    pub fn repair(mut self, old: &SegmentState, damaged: &[Damaged]) -> io::Result<()> {
        if damaged.iter().any(|part| part.to_offset > self.partition.high_watermark()) {
            return Err(io::Error::other("the damaged records are not known to be committed"));
        }

        // Nothing is written before each part is known to be available.
        let find = |part| {
            self.try_sources(Scope::DamagedParts, |source| self.fetch_part(source, part, &mut |_, _| Ok(())))
        };
        let sources =
            match damaged.iter().map(find).collect::<io::Result<Vec<Source>>>() {
                Ok(sources) => self.patch(old, damaged, &sources).map(|()| sources)?,
                // Only compaction explains why no source has the same batches.
                Err(e) if self.cleaned_to().is_none() => return Err(e),
                Err(_) => {
                    let attempt = || Rewrite::new(self.partition, self.metrics);
                    vec![self.try_sources(Scope::WholeLog, |source| {
                        attempt().replace_all(source, old.end_offset)
                    })?]
                }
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

    /// Fetches and verifies the batches in a range. Returns all offsets up to which the other log was compacted meanwhile.
    fn fetch(
        &self,
        source: Source,
        offsets: Range<Offset>,
        scope: Scope,
        each: EachBatch<'_>,
    ) -> io::Result<BTreeSet<Offset>> {
        let mut next = offsets.start;
        let mut cleaned_to = BTreeSet::new();
        loop {
            check_running(self.partition)?;
            let rest = next.max(self.partition.log_start())..offsets.end;
            if rest.is_empty() {
                return Ok(cleaned_to);
            }

            let is_whole_copy = scope == Scope::WholeLog;
            let request = RepairRequest { partition: self.partition.id, offsets: rest, is_whole_copy };
            let answer = source.read(self.partition, request)?;
            cleaned_to.extend([answer.cleaned_to.0, answer.cleaned_to.1]);
            let bytes = answer.batches.0;
            if bytes.is_empty() {
                return Ok(cleaned_to);
            }

            self.metrics.repair_bytes.inc_by(bytes.len() as u64);
            for batch in Batches::new(&bytes, Crc::Check) {
                let (header, range) = batch.map_err(io::Error::other)?;
                if header.base_offset < next || header.next_offset() > offsets.end {
                    return Err(io::Error::other(format!("unexpected offset {}", header.base_offset)));
                }
                next = header.next_offset();
                each(&header, &bytes.slice(range))?;
            }
        }
    }

    /// Fetches a damaged part. Fails at the end unless the source has the same batches that this replica had.
    fn fetch_part(&self, source: Source, part: &Damaged, each: EachBatch<'_>) -> io::Result<()> {
        let kept = part.from_offset.max(self.partition.log_start())..part.to_offset;
        let mut patch = Patch::new(kept, part.to - part.at);
        self.fetch(source, part.from_offset..part.to_offset, Scope::DamagedParts, &mut |header, batch| {
            // Logs may differ after an unclean election, and no checksum covers the epoch.
            let epoch = self.partition.status().epoch_at(header.last_offset());
            if epoch.is_some_and(|epoch| epoch != header.leader_epoch) {
                return Err(io::Error::other(format!(
                    "its batch at offset {} has a different leader epoch",
                    header.base_offset
                )));
            }
            patch.add(header.base_offset..header.next_offset(), header.record_count, batch.len());
            each(header, batch)
        })?;
        if patch.fits(self.cleaned_to()) {
            Ok(())
        } else {
            Err(io::Error::other("its batches in the damaged range differ from this replica's"))
        }
    }

    /// Replaces a segment by its intact parts, and the others from their `sources`.
    fn patch(&mut self, old: &SegmentState, damaged: &[Damaged], sources: &[Source]) -> io::Result<()> {
        let new = self.write(old, |this, each| {
            let mut rest = Cursor::of(old);
            for (part, source) in damaged.iter().zip(sources) {
                this.read_intact(old, Cursor { end: part.at, ..rest }, each)?;
                this.fetch_part(*source, part, each)?;
                rest.at = part.to;
                rest.next = part.to_offset;
            }
            this.read_intact(old, rest, each)
        })?;
        self.replace(std::slice::from_ref(old), &[new], None)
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
    fn replace_all(&mut self, source: Source, needed: Offset) -> io::Result<()> {
        let old = self.partition.repairing().close_decided();
        let end = old.last().map_or(0, |segment| segment.end_offset);
        if end < needed || Some(end) < self.cleaned_to() {
            return Err(io::Error::other("the segment has records above the last stable offset"));
        }

        let began = Instant::now();
        let revision = old.iter().map(|segment| segment.revision).max().unwrap_or(0);
        let mut source_cleaned_to = BTreeSet::new();
        let mut new: Vec<SegmentState> = Vec::new();
        for segment in &old {
            // Where compaction has removed a segment here, the other log may still have a tombstone or marker that it needs.
            let base_offset = new.last().map_or(segment.base_offset, |previous| previous.end_offset);
            let offsets = base_offset..segment.end_offset;
            let copy =
                self.write(&SegmentState { base_offset, revision, ..segment.clone() }, |this, each| {
                    source_cleaned_to.extend(this.fetch(source, offsets, Scope::WholeLog, each)?);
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

        self.replace(&old, &new, Some(end))
    }

    /// Writes and syncs the next revision of a segment, with the batches from `fill`.
    fn write(
        &mut self,
        old: &SegmentState,
        fill: impl FnOnce(&Self, EachBatch<'_>) -> io::Result<()>,
    ) -> io::Result<SegmentState> {
        let disk = &self.partition.disk;
        let mut new = SegmentState { bytes: 0, verified_ms: disk.now_ms(), ..old.clone() };
        let (path, file) = self.create_next_revision(&mut new)?;
        self.created.push(path.clone());

        let mut next = old.base_offset;
        let mut out = disk.wal.pacer().writer(&file, &|| Pressure::NONE);
        let mut checked = 0;
        fill(self, &mut |header, batch| {
            if !disk.space.admits(batch.len() as u64) {
                return Err(io::Error::other(free_space::REFUSED));
            }
            out.write_all(batch)?;

            new.is_dense &= std::mem::replace(&mut next, header.next_offset()) == header.base_offset;
            new.bytes += batch.len() as u64;
            new.max_timestamp = new.max_timestamp.max(latest_timestamp(header, batch));

            if new.bytes >= checked + CHECK_EVERY_BYTES {
                checked = new.bytes;
                check_running(self.partition)?;
            }
            Ok(())
        })?;

        // The file and its name must be durable before a checkpoint refers to them.
        out.flush()?;
        path.parent().map_or(Ok(()), sync_dir)?;
        index::rebuild(&path, new.bytes)?;
        Ok(new)
    }

    /// Raises the revision of a segment, and creates its file. A file with the next name may be waiting for its removal.
    fn create_next_revision(&self, segment: &mut SegmentState) -> io::Result<(PathBuf, File)> {
        loop {
            segment.revision =
                segment.revision.checked_add(1).ok_or_else(|| io::Error::other("no revisions are left"))?;
            let path = self.path_of(segment);
            match File::create_new(&path) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                created => return Ok((path, created?)),
            }
        }
    }

    /// Puts the new files to use. With `replaced_to`, the log below that offset is another replica's.
    fn replace(
        &mut self,
        old: &[SegmentState],
        new: &[SegmentState],
        replaced_to: Option<Offset>,
    ) -> io::Result<()> {
        let repaired = self.partition.repairing().replace(self.truncated_at, old, new, replaced_to)?;
        self.created.clear();

        self.metrics.repaired_segments.inc_by(repaired as u64);
        self.partition.disk.work.request(|tasks| tasks.checkpoint_soon = true);
        Ok(())
    }
}
