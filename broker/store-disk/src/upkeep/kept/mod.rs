//! Compares the kept files of replaced logs with a [`Witness`], sets aside the batches that it lacks, and removes the files
//! (`logic-data/log/kept`).
//!
//! The witness is the new log, so a file goes as soon as its offsets have been copied from the leader. If the disk has no room
//! for both, or the replica has moved away, the batches are read from another replica instead.

#[cfg(test)]
mod tests;
mod witness;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_logic_data::log::Verdict;

use self::witness::Witness;
use super::lacking::Lacking;
use super::repair::check_running;
use crate::partition::disk::Disk;
use crate::partition::{Partition, PartitionMap};
use crate::segments::Part;

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// After a comparison that was in vain, its partition waits for this multiple of the time that it took.
const RETRY_FACTOR: u32 = 10;

/// The state of a partition that has kept files.
#[derive(Default)]
pub(crate) struct Pending {
    retry_at: Option<Instant>,
    /// Why it has to wait. It is logged only once.
    obstacle: Option<String>,
}

/// Compares the kept files of a broker, until it is dropped.
pub async fn run(disk: Arc<Disk>, partitions: Arc<PartitionMap>) {
    let mut pending: BTreeMap<TopicIdPartition, Pending> = BTreeMap::new();
    loop {
        if pending.is_empty() {
            disk.repairs.kept.any().await;
        }
        for id in disk.repairs.kept.take() {
            pending.entry(id).or_default();
        }

        let (disk, partitions) = (disk.clone(), partitions.clone());
        let round = tokio::task::spawn_blocking(move || {
            round(&disk, &partitions, &mut pending);
            pending
        });
        // An error means that the broker is stopping.
        let Ok(left) = round.await else { return };
        pending = left;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes an attempt for each partition that is due, and forgets those without kept files. Blocks, on a thread of the runtime.
pub(crate) fn round(
    disk: &Disk,
    partitions: &PartitionMap,
    pending: &mut BTreeMap<TopicIdPartition, Pending>,
) {
    let all = partitions.load_full();
    pending.retain(|id, _| all.get(id).is_some_and(|partition| partition.keeping().has_files()));
    let parts: Vec<_> = pending.keys().map(|id| all[id].keeping().parts()).collect();

    // The new logs will be about as large as the old ones.
    let kept_bytes = parts.iter().flatten().flatten().map(|part| part.cursor.end - part.cursor.at).sum();
    let has_room = disk.space.has_room_for(kept_bytes);

    for ((id, pending), parts) in pending.iter_mut().zip(parts) {
        let partition = &all[id];
        if pending.retry_at.is_some_and(|at| at > Instant::now()) {
            continue;
        }

        let mut comparison = Comparison::new(partition, has_room);
        let obstacle = comparison.compare_all(parts).err().map(|e| e.to_string());
        if check_running(partition).is_err() {
            return;
        }
        pending.retry_at = Some(Instant::now() + RETRY_FACTOR * comparison.wasted);
        if let Some(why) = obstacle.filter(|why| pending.obstacle.as_ref() != Some(why)) {
            tracing::warn!(partition = partition.name(), "the kept files cannot be removed yet: {why}");
            pending.obstacle = Some(why);
        }
    }
}

/// One attempt for the kept files of a partition.
struct Comparison<'a> {
    partition: &'a Partition,
    /// Whether the disk has room for the new logs beside all kept files.
    has_room: bool,
    own: Option<Witness<'a>>,
    /// Looked for when it is first needed.
    other: Option<Option<Witness<'a>>>,
    /// The time spent on files that have to be compared again.
    wasted: Duration,
}

impl<'a> Comparison<'a> {
    fn new(partition: &'a Partition, has_room: bool) -> Comparison<'a> {
        Comparison { partition, has_room, own: None, other: None, wasted: Duration::ZERO }
    }

    /// Continues after a file that fails, and returns the first error.
    fn compare_all(&mut self, parts: Vec<io::Result<Part>>) -> io::Result<()> {
        let mut result = Ok(());
        let mut readable = Vec::new();
        for part in parts {
            result = result.and(part.map(|part| readable.push(part)));
        }

        for file in readable.chunk_by(|one, next| one.path == next.path) {
            let began = Instant::now();
            let is_removed = self.compare(file);
            if !matches!(is_removed, Ok(true)) {
                self.wasted += began.elapsed();
            }
            result = result.and(is_removed.map(drop));
        }

        let keeping = self.partition.keeping();
        keeping.remove_emptied()?;
        if !keeping.has_files() {
            tracing::info!(
                partition = self.partition.name(),
                "all kept files have been compared, and are removed"
            );
        }
        result
    }

    /// Removes the file that has these parts, unless the witness cannot decide about it yet. Returns whether it did.
    fn compare(&mut self, file: &[Part]) -> io::Result<bool> {
        let partition = self.partition;
        let Part { path, cursor, .. } = &file[0];
        let truncated_at = partition.repairing().truncated_at();
        let Some(witness) = self.witness_for(cursor.end_offset)? else { return Ok(false) };

        let mut lacking = Lacking::default();
        let mut is_undecided = false;
        for part in file {
            let damaged = part.search(&(0..Offset::MAX), &[], &mut |at, header, _| {
                match witness.judge(header)? {
                    Verdict::Obsolete => {}
                    Verdict::Lacking => lacking.add(at, header),
                    Verdict::Undecided => is_undecided = true,
                }
                check_running(partition).map(|()| !is_undecided)
            })?;
            // A file of which nothing can be read may still be intact.
            let whole = (part.cursor.at, part.cursor.end);
            if let Some(damage) = damaged.iter().find(|it| it.is_unreadable && (it.at, it.to) == whole) {
                return Err(io::Error::other(format!("{}: {}", path.display(), damage.why)));
            }
        }
        if is_undecided || partition.repairing().truncated_at() != truncated_at {
            return Ok(false);
        }

        lacking.set_aside(partition, path, &format!("replaced-{}", truncated_at.0), "the leader's log")?;
        partition.keeping().remove(path).map(|()| true)
    }

    /// The witness for a file that ends at this offset; `None` if the file has to wait for the new log.
    fn witness_for(&mut self, end: Offset) -> io::Result<Option<&mut Witness<'a>>> {
        let partition = self.partition;
        self.own = Witness::own(partition).filter(|own| own.reaches(end));
        if self.own.is_some() || self.has_room && !partition.keeping().is_unassigned() {
            return Ok(self.own.as_mut());
        }

        match self.other.get_or_insert_with(|| Witness::other(partition)) {
            None if !self.has_room => Err(io::Error::other(
                "the disk has no room for a second copy of them, and no in-sync replica confirms that it has their records",
            )),
            other => Ok(other.as_mut()),
        }
    }
}
