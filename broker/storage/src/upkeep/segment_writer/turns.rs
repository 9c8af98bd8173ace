//! Writes partitions in turns of a few megabytes, always those with the oldest records first. The age of these records says
//! how far the writer is behind, and so how much it yields to the write-ahead log (`core/wal/pacing`).

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::feature_level::INTEGRITY_LEVEL;
use chronik_core::simulated_bug;
use chronik_core::wal::pacing::{Pressure, TURN_BYTES_MAX, turn_bytes};
use chronik_protocol::ids::WalPosition;

use super::SegmentWriter;
use super::read_back::ReadBack;
use super::writing::{SegmentWrite, UnreadableWal};
use crate::partition::Partition;
use crate::partition::replica::DivergentRecords;
use crate::partition::upkeep::{Remedy, WriteFailure};
use crate::wal::files::is_disk_full;

/// The most memory for records that are read back from the write-ahead log, or half of the write window if that is less.
const READ_BACK_BYTES_MAX: u64 = 64 << 20;
/// Replayed records of all partitions are due at the same time. So they are written with hardly a pause, but in small pieces.
const REPLAYED_PRESSURE: Pressure = Pressure(0.49);
/// Under pressure, several partitions take their turns together, because the file system can make their files durable at once.
const THREADS: usize = 16;
/// For this long, a partition's records may fail to reach its segments before something else is tried.
pub(super) const WRITE_RETRY_PERIOD: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Turn {
    bytes: usize,
    piece_bytes: usize,
    pressure: Pressure,
    read_back: Arc<ReadBack>,
}

#[derive(Default)]
struct Written {
    bytes: usize,
    /// The time spent writing, without the pauses.
    worked: Duration,
}

impl SegmentWriter {
    /// Gives each partition turns until its records before `end` are in segments. Returns the first error. An error of one
    /// partition must not hold up the others, but a full disk concerns them all.
    ///
    /// A truncation that waits for its checkpoint ends the work once `yield_after_bytes` are written. Then the result is false.
    pub(super) fn write_partitions(
        &mut self,
        partitions: &[Arc<Partition>],
        end: WalPosition,
        yield_after_bytes: usize,
    ) -> io::Result<bool> {
        // The queue has the index of each partition with records that are not in segments yet, and the WAL position of the
        // oldest of them. `Reverse` puts the lowest position on top.
        let waiting =
            |index: usize| Some(Reverse((partitions[index].segment_writing().oldest_needed()?, index)));
        let mut queue: BinaryHeap<_> = (0..partitions.len()).filter_map(waiting).collect();
        let mut first_error = None;
        let mut written_bytes = 0;
        let mut read_back = Arc::new(ReadBack::default());

        while let Some(&Reverse((oldest, index))) = queue.peek() {
            if written_bytes >= yield_after_bytes
                && (self.truncating || !self.disk.work.lock().truncations.is_empty())
            {
                break;
            }

            self.release_files_if_needed();
            let pressure = self.pressure_for(oldest);
            if !read_back.reaches(oldest) {
                // Its memory is released before the next stretch is read.
                drop(read_back);
                read_back = Arc::new(self.read_back_from(&partitions[index], partitions, pressure));
            }

            // Partitions whose turn would begin beyond a stretch that was read back wait for the next one.
            let is_next = |Reverse((position, _)): &Reverse<(WalPosition, usize)>| {
                read_back.reaches(*position) == read_back.reaches(oldest)
            };
            let oldest_first = std::iter::from_fn(|| if is_next(queue.peek()?) { queue.pop() } else { None });
            let piece_bytes = pressure.piece_bytes_min(self.write_window_bytes());
            let bytes_of = |index: usize| piece_bytes.min(partitions[index].wal_only_bytes() as usize);
            let bytes = turn_bytes(self.planner.record_rate());
            let next = next_turn(oldest_first.map(|Reverse((_, index))| index), pressure, bytes, bytes_of);

            let in_turn = next.iter().map(|index| &partitions[*index]).collect();
            let results = self.take_turns(in_turn, pressure, &read_back);
            written_bytes += results.iter().flatten().map(|written| written.bytes).sum::<usize>();

            for (index, result) in next.into_iter().zip(results) {
                match result {
                    // A partition gets another turn only if this one has made progress.
                    Ok(Written { bytes: 0, .. }) => {}
                    Ok(_) => queue.extend(waiting(index).filter(|Reverse((oldest, _))| *oldest < end)),
                    Err(e) if is_disk_full(&e) => return Err(first_error.unwrap_or(e)),
                    Err(e) => _ = first_error.get_or_insert(e),
                }
            }
        }
        first_error.map_or(Ok(queue.is_empty()), Err)
    }

    /// Reads the stretch of the log that begins with the oldest unwritten record of `first`, if that has left the memory. Partitions
    /// that cannot be written are left out, or each of their attempts would read a whole stretch in vain.
    fn read_back_from(&self, first: &Partition, all: &[Arc<Partition>], pressure: Pressure) -> ReadBack {
        let is_writable = |partition: &Partition| !self.failing.contains(&partition.id);
        let Some(from) = first.segment_writing().oldest_if_evicted().filter(|_| is_writable(first)) else {
            return ReadBack::default();
        };

        let limit = WalPosition(from.0 + READ_BACK_BYTES_MAX.min(self.write_window_bytes() / 2));
        let writable = all.iter().filter(|partition| is_writable(partition));
        let spans = writable.flat_map(|partition| partition.segment_writing().evicted_before(limit));
        ReadBack::read(&self.disk, spans.collect(), pressure)
    }

    /// How urgent the writing is. It rises with the bytes of the WAL that follow the `oldest` unwritten record, and as the
    /// log's growth nears the brake. It is full while others wait for the writer.
    fn pressure_for(&self, oldest: WalPosition) -> Pressure {
        let lag = self.disk.wal.delivered().0.saturating_sub(self.planner.aged_from(oldest).0);
        let least = if oldest < self.replayed_to { REPLAYED_PRESSURE } else { Pressure::NONE };
        let of_lag = Pressure::of_lag(lag, self.write_window_bytes()).max(least);
        of_lag.max(self.planner.pressure()).max(self.urgency())
    }

    /// Writes a part of each of these partitions at the same time, and tells the brake.
    fn take_turns(
        &mut self,
        partitions: Vec<&Arc<Partition>>,
        pressure: Pressure,
        read_back: &Arc<ReadBack>,
    ) -> Vec<io::Result<Written>> {
        let rate = self.planner.record_rate();
        let least = pressure.piece_bytes_min(self.write_window_bytes());
        let piece_bytes = self.disk.wal.pacer().piece_bytes(rate, pressure).max(least);
        // A turn without pressure has pauses, in which the pressure may rise.
        let bytes = if pressure.is_high() {
            least.max(turn_bytes(rate) / partitions.len())
        } else {
            TURN_BYTES_MAX.min(8 * piece_bytes)
        };
        let turn =
            Turn { bytes, piece_bytes: piece_bytes.min(bytes), pressure, read_back: read_back.clone() };

        let job = |partition: &&Arc<Partition>| {
            let partition = Arc::clone(partition);
            let turn = turn.clone();
            move || turn.take(&partition)
        };
        let results = self.helpers.run(partitions.iter().map(job).collect());

        for (partition, result) in partitions.iter().zip(&results) {
            if result.is_ok() {
                self.failing.remove(&partition.id);
            } else {
                self.failing.insert(partition.id);
            }
        }

        let written = || results.iter().flatten().filter(|written| written.bytes > 0);
        if let Some(worked) = written().map(|written| written.worked).max() {
            self.planner.wrote(
                written().map(|written| written.bytes as u64).sum(),
                written().count(),
                worked,
            );
        }
        self.update_brake();
        results
    }
}

/// Takes the partitions of the next turn. If each has much to write, they are few: more threads that copy would keep
/// the write-ahead log from the processors.
fn next_turn(
    oldest_first: impl Iterator<Item = usize>,
    pressure: Pressure,
    turn_bytes: usize,
    bytes_of: impl Fn(usize) -> usize,
) -> Vec<usize> {
    let mut next = Vec::new();
    let mut bytes = 0;
    for index in oldest_first.take(if pressure.is_high() { THREADS } else { 1 }) {
        next.push(index);
        bytes += bytes_of(index);
        // Half, since a partition may write more than its smallest piece.
        if bytes >= turn_bytes / 2 {
            break;
        }
    }
    next
}

impl Turn {
    /// Takes a partition's turn. Records that cannot be written keep the shared WAL files from being reused. So after
    /// [`WRITE_RETRY_PERIOD`] the partition gets a new segment, and [`free_wal_of`] is called if the WAL is nearly full.
    fn take(&self, partition: &Arc<Partition>) -> io::Result<Written> {
        let written = self.write_pieces(partition);
        let Err(e) = written else {
            partition.segment_writing().write_succeeded();
            return written;
        };

        let failure = if is_disk_full(&e) {
            WriteFailure::DiskFull
        } else if e.get_ref().is_some_and(|cause| cause.is::<UnreadableWal>()) {
            WriteFailure::UnreadableWal
        } else {
            WriteFailure::Other
        };

        match partition.segment_writing().write_failed(failure, WRITE_RETRY_PERIOD) {
            // Otherwise producers would be admitted by the last estimate until after the retry.
            Remedy::CheckSpace => partition.disk.space.check_now(),
            Remedy::Resynchronize => resynchronize(partition, &e),
            Remedy::FreeWal if partition.disk.wal.is_short() => free_wal_of(partition, &e),
            Remedy::FreeWal | Remedy::None => {}
        }
        Err(io::Error::new(e.kind(), format!("{}: {e}", partition.name())))
    }

    fn write_pieces(&self, partition: &Arc<Partition>) -> io::Result<Written> {
        let mut written = Written::default();
        let mut started = Instant::now();
        let mut write = (!partition.is_deleted())
            .then(|| SegmentWrite::begin(partition).with_read_back(self.read_back.clone()));
        while let Some(mut unfinished) = write.take() {
            partition.disk.space.check_regularly();
            written.bytes += unfinished.chunk(self.piece_bytes, partition.disk.now_ms())?;
            if written.bytes < self.bytes && unfinished.has_more() {
                partition.segment_writing().flush_segments()?;
                write = Some(unfinished);
            } else {
                unfinished.finish()?;
            }
            written.worked += started.elapsed();
            partition.disk.wal.pacer().rest(started, self.pressure);
            started = Instant::now();
        }
        Ok(written)
    }
}

/// Gets the records of a partition that cannot write its segments out of the write-ahead log: into its fallback directory, or,
/// if that does not help either, by resynchronizing the replica.
fn free_wal_of(partition: &Partition, cause: &io::Error) {
    simulated_bug!(CheckpointBlocked => return);
    if partition.disk.live.load().feature_level >= INTEGRITY_LEVEL
        && let Some(dir) = partition.segment_writing().use_fallback()
    {
        return tracing::error!(
            partition = partition.name(),
            "new segments are written to {}, because the partition cannot write to its directory: {cause}. Repair that \
             directory, and restart the broker",
            dir.display()
        );
    }
    resynchronize(partition, cause);
}

/// Starts a resynchronization. The replica is served until the controller has elected another leader.
fn resynchronize(partition: &Partition, cause: &io::Error) {
    let is_pending = partition.status().is_incomplete();
    if !is_pending && partition.withdrawing().resynchronize(DivergentRecords::SetAside).is_ok() {
        tracing::error!(
            partition = partition.name(),
            "resynchronizing this replica from another one, because it cannot write its segments: {cause}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_has_many_partitions_only_if_each_writes_little() {
        let count = |pressure, bytes: usize| next_turn(0..1000, pressure, TURN_BYTES_MAX, |_| bytes).len();
        assert_eq!([1, 256 << 10, 1 << 20].map(|bytes| count(Pressure::FULL, bytes)), [16, 16, 4]);
        assert_eq!(count(Pressure::NONE, 1), 1);
    }
}
