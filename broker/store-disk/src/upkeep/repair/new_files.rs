//! Writes the files that take the place of damaged segments.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use chronik_base_protocol::record_batch::{BatchHeader, latest_timestamp};
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::store::checkpoint::SegmentState;

use super::check_running;
use crate::directory::durable::sync_dir;
use crate::partition::Partition;
use crate::partition::disk::free_space;
use crate::segments::{files_of, index};

/// How often writing checks whether the broker still runs.
const CHECK_EVERY_BYTES: u64 = 4 << 20;

pub type EachBatch<'a> = &'a mut dyn FnMut(&BatchHeader, &[u8]) -> io::Result<()>;

/// New files that are not in use yet. They are removed if this is dropped before [`NewFiles::keep`].
pub struct NewFiles<'a> {
    partition: &'a Partition,
    created: Vec<PathBuf>,
}

impl Drop for NewFiles<'_> {
    fn drop(&mut self) {
        for path in self.created.drain(..).flat_map(files_of) {
            // If it cannot be removed now, the next start removes it.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl<'a> NewFiles<'a> {
    pub fn of(partition: &'a Partition) -> Self {
        NewFiles { partition, created: Vec::new() }
    }

    pub fn keep(mut self) {
        self.created.clear();
    }

    /// Writes and syncs the next revision of a segment, with the batches from `fill`.
    pub fn write(
        &mut self,
        old: &SegmentState,
        fill: impl FnOnce(EachBatch<'_>) -> io::Result<()>,
    ) -> io::Result<SegmentState> {
        let disk = &self.partition.disk;
        let mut new = SegmentState { bytes: 0, verified_ms: disk.now_ms(), ..old.clone() };
        let (path, file) = self.create_next_revision(&mut new)?;
        self.created.push(path.clone());

        let mut next = old.base_offset;
        let mut out = disk.wal.pacer().writer(&file, &|| Pressure::NONE);
        let mut checked = 0;
        fill(&mut |header, batch| {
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
            let path = self.partition.segment_files().path_of(segment);
            match File::create_new(&path) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                created => return Ok((path, created?)),
            }
        }
    }
}
