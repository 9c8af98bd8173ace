//! A replica's part in keeping the files of a log that is replaced (`segments/kept`), and in comparing them afterwards
//! (`upkeep/kept`). The methods block, except for [`Keeping::outline`] and [`Keeping::is_unassigned`].

use std::io::{self, BufWriter, Write};
use std::path::Path;

use chronik_logic_data::log::Outline;

use crate::directory::durable::sync_dir;
use crate::partition::Partition;
use crate::segments::{Loose, Part, remove_kept};

/// Keeps the files of a partition's replaced logs.
#[derive(Clone, Copy)]
pub(crate) struct Keeping<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Keeping<'_> {
    /// If the log is about to be replaced, copies the records that are only in the write-ahead log into a file, which is kept
    /// with the segments. A failure holds up nothing, since all partitions would wait for the WAL files.
    pub fn save_wal_only(self) {
        let offsets = {
            let log = &self.partition.state().log;
            if !log.keeps_files() {
                return;
            }
            log.segment_end()..log.durable_end()
        };

        let mut copy = None;
        let searched = self.partition.reader().search_log(offsets.clone(), &mut |header, batch| {
            let (_, file) = match &mut copy {
                Some(copy) => copy,
                None => {
                    let segments = &self.partition.on_disk().segments;
                    let (path, file) = segments.create_loose(Loose::Replayed, header.base_offset)?;
                    copy.insert((path, BufWriter::new(file)))
                }
            };
            file.write_all(&batch).map(|()| true)
        });
        let synced = copy.map_or(Ok(()), |(path, file)| {
            file.into_inner()?.sync_all()?;
            path.parent().map_or(Ok(()), sync_dir)
        });

        if let Err(e) = searched.and(synced) {
            tracing::error!(
                partition = self.partition.name(),
                "cannot keep a copy of offsets {} to {} while this replica is resynchronized: {e}",
                offsets.start,
                offsets.end - 1
            );
        }
    }

    pub fn has_files(self) -> bool {
        !self.partition.on_disk().segments.kept_dirs().is_empty()
    }

    /// Has the kept files compared, if there are any.
    pub fn queue_for_comparison(self) {
        let segments = &self.partition.on_disk().segments;
        for dir in segments.kept_dirs() {
            tracing::info!(
                partition = self.partition.name(),
                "the files in {} are kept until their records have been compared with the leader's",
                dir.display()
            );
            self.partition.disk.repairs.kept.add(self.partition.id);
        }
    }

    /// The parts of all kept files. Those of one file follow each other.
    pub fn parts(self) -> Vec<io::Result<Part>> {
        self.partition.on_disk().segments.kept_parts()
    }

    /// Removes a kept file.
    pub fn remove(self, path: &Path) -> io::Result<()> {
        remove_kept(path, &|path| self.partition.disk.discard_file(path))
    }

    /// Removes the directories in which no kept file is left.
    pub fn remove_emptied(self) -> io::Result<()> {
        self.partition.on_disk().segments.remove_emptied(&|path| self.partition.disk.discard_file(path))
    }

    /// Whether this log neither leads nor follows, as after the replica has moved to another broker.
    pub fn is_unassigned(self) -> bool {
        let assignment = self.partition.assignment();
        assignment.is_none() && self.partition.state().log.leading().is_none()
    }

    /// This log as a witness for kept files. `None` while it is damaged, or being replaced.
    pub fn outline(self) -> Option<Outline> {
        if !self.partition.status().is_whole() {
            return None;
        }
        let assignment = self.partition.assignment();
        let log = &self.partition.state().log;

        let follows_in_sync = assignment.as_ref().is_some_and(|assignment| {
            let image = &assignment.image;
            image.isr.contains(&assignment.queues.me) && assignment.matched_in == Some(image.leader_epoch)
        });
        let start = log.log_start().max(log.first_offset());
        let is_steady = !log.is_incomplete() && !log.awaits_replacement() && !log.is_truncating();
        is_steady.then(|| Outline {
            start: start.min(log.high_watermark()),
            committed: log.high_watermark(),
            end: log.log_end(),
            epochs: log.leader_epochs().entries().to_vec(),
            unclean_epoch: assignment.as_ref().and_then(|assignment| assignment.image.unclean_epoch),
            is_compacted: self.partition.settings().topic.cleanup.compact || log.removals().exact_from > 0,
            is_in_sync: follows_in_sync || log.leading().is_some(),
        })
    }
}
