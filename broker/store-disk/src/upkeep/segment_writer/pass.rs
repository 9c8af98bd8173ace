//! Writes partitions in turns of a few megabytes, always those with the oldest records first. The age of these records says
//! how far the writer is behind, and so how much it yields to the write-ahead log (`logic-data/flow/pacing`).
//!
//! Under high pressure, turns overlap: the next one begins whenever one ends. So the device has work while a turn copies its
//! records, or waits for the file system's journal.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::WalPosition;
use chronik_logic_data::flow::pacing::{
    Pressure, StreamingSizes, TURN_BYTES_MAX, overlapping_bytes, turn_bytes,
};

use super::SegmentWriter;
use super::read_back::ReadBack;
use super::turn::{Turn, Written};
use crate::capacity::is_disk_full;
use crate::partition::Partition;

/// The most memory for records that are read back from the write-ahead log, or half of the write window if that is less.
const READ_BACK_BYTES_MAX: u64 = 64 << 20;

/// The state of one call of [`SegmentWriter::write_partitions`].
struct Pass<'a> {
    partitions: &'a [Arc<Partition>],
    /// The index of each partition that waits for a turn, and the WAL position of its oldest unwritten record. `Reverse` puts the
    /// lowest position on top.
    queue: BinaryHeap<Reverse<(WalPosition, usize)>>,
    running: Running,
    unreported: UnreportedTurns,
    last_ended_at: Instant,
    read_back: Arc<ReadBack>,
    written_bytes: usize,
    first_error: Option<io::Error>,
    is_disk_full: bool,
}

/// The turns under way, and about the bytes that they write.
#[derive(Default)]
struct Running {
    turns: usize,
    bytes: usize,
}

/// The turns that have ended, and of which the planner does not know yet.
#[derive(Default)]
struct UnreportedTurns {
    turns: usize,
    bytes: u64,
    /// The time in which any of them has worked.
    worked: Duration,
}

/// What comes back from a turn.
pub(super) struct TurnResult {
    index: usize,
    expected_bytes: usize,
    written: io::Result<Written>,
}

impl<'a> Pass<'a> {
    fn new(partitions: &'a [Arc<Partition>]) -> Pass<'a> {
        let mut pass = Pass {
            partitions,
            queue: BinaryHeap::new(),
            running: Running::default(),
            unreported: UnreportedTurns::default(),
            last_ended_at: Instant::now(),
            read_back: Arc::default(),
            written_bytes: 0,
            first_error: None,
            is_disk_full: false,
        };
        (0..partitions.len()).for_each(|index| pass.enqueue(index, WalPosition(u64::MAX)));
        pass
    }

    /// Queues a partition if it has unwritten records before `end`.
    fn enqueue(&mut self, index: usize, end: WalPosition) {
        let oldest = self.partitions[index].segment_writing().oldest_needed().filter(|oldest| *oldest < end);
        self.queue.extend(oldest.map(|oldest| Reverse((oldest, index))));
    }
}

impl Running {
    /// The most turns at a time. The file system can make the files of all of them durable at once.
    const TURNS_MAX: usize = 16;

    /// Whether another turn may begin, if all together should write about `bytes_max`. More would delay the flushes of the
    /// log, and keep it from the processors.
    fn has_room(&self, pressure: Pressure, bytes_max: impl FnOnce() -> usize) -> bool {
        self.turns == 0 || (pressure.is_high() && self.turns < Running::TURNS_MAX && self.bytes < bytes_max())
    }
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
        let mut pass = Pass::new(partitions);
        loop {
            let must_yield = pass.written_bytes >= yield_after_bytes
                && (self.truncating || !self.disk.work.lock().truncations.is_empty());
            if !must_yield && !pass.is_disk_full && self.begin_next_turn(&mut pass) {
                continue;
            }

            if pass.running.turns == 0 {
                return pass.first_error.map_or(Ok(pass.queue.is_empty()), Err);
            }
            let result = self.helpers.next_result();
            self.end_turn(&mut pass, result, end);
        }
    }

    /// Returns false if no partition waits, or if other turns have to end first.
    fn begin_next_turn(&mut self, pass: &mut Pass<'_>) -> bool {
        let Some(&Reverse((oldest, index))) = pass.queue.peek() else { return false };
        let partition = &pass.partitions[index];
        let pressure = self.pressure_for(oldest);
        if !pass.running.has_room(pressure, || self.overlapping_bytes(pressure)) {
            return false;
        }

        // A checkpoint and a new range of the log both need a moment without turns.
        let is_release_due = self.is_release_due();
        let range_start = self.oldest_to_read_back(partition).filter(|_| !pass.read_back.reaches(oldest));
        if pass.running.turns > 0 && (is_release_due || range_start.is_some()) {
            return false;
        }
        if is_release_due {
            self.release_files();
        }
        if pass.running.turns == 0 && !pass.read_back.reaches(oldest) {
            // Its memory is released before the next range is read.
            pass.read_back = Arc::default();
        }
        if let Some(start) = range_start {
            pass.read_back = Arc::new(self.read_back_from(start, pass.partitions, pressure));
        }

        let turn = self.plan_turn(pass, pressure);
        let expected_bytes = turn.bytes.min(partition.wal_only_bytes() as usize);
        let partition = Arc::clone(partition);
        let job = move || TurnResult { index, expected_bytes, written: turn.take(&partition) };

        pass.queue.pop();
        let is_alone = pass.running.turns == 0 && (pass.queue.is_empty() || !pressure.is_high());
        pass.running.turns += 1;
        pass.running.bytes += expected_bytes;
        if is_alone {
            self.helpers.run_here(job);
        } else {
            self.helpers.start(job);
        }
        true
    }

    /// Where a partition's unwritten records begin, if they have left the memory. A partition that cannot be written is left out, or
    /// each of its attempts would read a whole range in vain.
    fn oldest_to_read_back(&self, partition: &Partition) -> Option<WalPosition> {
        partition.segment_writing().oldest_if_evicted().filter(|_| !self.failing.contains(&partition.id))
    }

    /// Reads the range of the log that begins at `start`.
    fn read_back_from(&self, start: WalPosition, all: &[Arc<Partition>], pressure: Pressure) -> ReadBack {
        let limit = WalPosition(start.0 + READ_BACK_BYTES_MAX.min(self.write_window_bytes() / 2));
        let writable = all.iter().filter(|partition| !self.failing.contains(&partition.id));
        let spans = writable.flat_map(|partition| partition.segment_writing().evicted_before(limit));
        ReadBack::read(&self.disk, spans.collect(), pressure)
    }

    /// How urgent the writing is. It rises with the bytes of the WAL that follow the `oldest` unwritten record, and as the
    /// log's growth nears the brake. It is full while others wait for the writer.
    fn pressure_for(&self, oldest: WalPosition) -> Pressure {
        let least = if self.streams() {
            Pressure::HIGH
        } else if oldest < self.replayed_to {
            Pressure::REPLAYED
        } else {
            Pressure::NONE
        };
        let of_lag = Pressure::of_lag(self.planner.lag(oldest), self.write_window_bytes()).max(least);
        of_lag.max(self.planner.pressure()).max(self.urgency())
    }

    /// See [`StreamingSizes`].
    fn streams(&self) -> bool {
        self.disk.wal.signals().has_high_rate()
    }

    fn streaming_sizes(&self, pressure: Pressure) -> Option<StreamingSizes> {
        self.streams()
            .then(|| StreamingSizes::of(self.planner.record_rate(), pressure, self.write_window_bytes()))
    }

    fn overlapping_bytes(&self, pressure: Pressure) -> usize {
        let wanted = match self.streaming_sizes(pressure) {
            Some(sizes) => sizes.overlapping_bytes,
            None => overlapping_bytes(self.planner.record_rate()),
        };
        self.disk.wal.pacer().within_limit(wanted)
    }

    /// The sizes for the turn of the partition that is next in the queue.
    fn plan_turn(&self, pass: &Pass<'_>, pressure: Pressure) -> Turn {
        let rate = self.planner.record_rate();
        let pacer = self.disk.wal.pacer();
        if let Some(sizes) = self.streaming_sizes(pressure) {
            let bytes = pacer.within_limit(sizes.piece_bytes);
            return Turn { bytes, piece_bytes: bytes, pressure, read_back: pass.read_back.clone() };
        }

        let least = pressure.piece_bytes_min(self.write_window_bytes());
        let piece_bytes = pacer.piece_bytes(rate, pressure).max(pacer.within_limit(least));

        let bytes = if pressure.is_high() {
            let sharing = pass.queue.len() + pass.running.turns;
            (pacer.within_limit(turn_bytes(rate)) / sharing).max(pacer.within_limit(2 * least))
        } else {
            // Such a turn has pauses, in which the pressure may rise.
            TURN_BYTES_MAX.min(8 * piece_bytes)
        };
        Turn { bytes, piece_bytes: piece_bytes.min(bytes), pressure, read_back: pass.read_back.clone() }
    }

    /// Queues the partition for its next turn, and tells the brake.
    fn end_turn(&mut self, pass: &mut Pass<'_>, result: TurnResult, end: WalPosition) {
        let TurnResult { index, expected_bytes, written } = result;
        pass.running.turns -= 1;
        pass.running.bytes -= expected_bytes;

        let id = pass.partitions[index].id;
        if written.is_ok() {
            self.failing.remove(&id);
        } else {
            self.failing.insert(id);
        }

        match written {
            // A partition gets another turn only if this one has made progress.
            Ok(Written { bytes: 0, .. }) => {}
            Ok(Written { bytes, worked }) => {
                pass.enqueue(index, end);
                pass.written_bytes += bytes;
                pass.unreported.turns += 1;
                pass.unreported.bytes += bytes as u64;
                pass.unreported.worked += worked.min(pass.last_ended_at.elapsed());
                pass.last_ended_at = Instant::now();
            }
            Err(e) => {
                pass.is_disk_full |= is_disk_full(&e);
                pass.first_error.get_or_insert(e);
            }
        }

        // Turns that overlap often end together, so only a whole round of them shows the writer's rate.
        if pass.unreported.turns > pass.running.turns {
            let UnreportedTurns { turns, bytes, worked } = std::mem::take(&mut pass.unreported);
            self.planner.wrote(bytes, turns, worked);
        }
        self.update_brake();
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord};

    use super::*;
    use crate::testing::TestStorage;

    #[test]
    fn a_checkpoint_that_is_due_waits_for_the_running_turns_and_stops_new_ones() {
        let mut storage = TestStorage::with_sizes(192 << 10, 4 << 20);
        let mut partitions = Vec::new();
        for id in storage.create_partitions("t", 12) {
            if !storage.is_nearly_full() {
                let mut batch = BatchBuilder::new();
                batch.push(NewRecord { timestamp: 0, key: None, value: Some(&[7; 50_000]), headers: &[] });
                partitions.push(storage.partition(id).unwrap());
                storage.append(partitions.last().unwrap(), &batch.build()).unwrap();
                storage.settle();
            }
        }
        let end = storage.delivered();
        let (writer, mut pass) = (storage.writer(), Pass::new(&partitions));

        // Stands for a turn that takes long.
        pass.running.turns = 1;
        while writer.begin_next_turn(&mut pass) {
            let result = writer.helpers.next_result();
            writer.end_turn(&mut pass, result, end);
        }
        assert!(writer.is_release_due() && !pass.queue.is_empty());
        assert!(storage.is_nearly_full());

        pass.running.turns = 0;
        assert!(storage.writer().begin_next_turn(&mut pass));
        storage.writer().helpers.next_result().written.unwrap();
        assert!(!storage.is_nearly_full());
    }

    #[test]
    fn many_turns_overlap_only_under_high_pressure_and_if_each_writes_little() {
        let overlapping = |pressure, bytes_each: usize| {
            let is_full = |turns: &usize| {
                !Running { turns: *turns, bytes: turns * bytes_each }.has_room(pressure, || TURN_BYTES_MAX)
            };
            (0..1000).find(is_full).unwrap()
        };
        assert_eq!([1, 2 << 20, 16 << 20].map(|bytes| overlapping(Pressure::FULL, bytes)), [16, 4, 1]);
        assert_eq!(overlapping(Pressure::NONE, 1), 1);
    }
}
