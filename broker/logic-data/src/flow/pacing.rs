//! How background work shares a disk with the write-ahead log.
//!
//! A flush of the log waits for all that the device has accepted before. So background work is written in flushed *pieces* that
//! take a few times as long as a flush of the log, with pauses between them. The further the work is behind, the less it
//! yields: see [`Pressure`]. If that is not enough, the [brake](super::brake) slows producers down.

use std::time::Duration;

use super::estimates::Rate;
use super::{FLUSHES_PER_WRITE, WRITE_BYTES_MIN};
use crate::simulated_bug;

pub const PIECE_BYTES_MAX: usize = 4 << 20;
/// Without pressure, background work takes a quarter of the time.
const PAUSE_FACTOR: f64 = 3.0;
/// A slow piece says little about the next.
pub const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A turn of the segment writer should take about this long, since a flush of the log may have to wait for all of it.
pub const TURN_TIME: Duration = Duration::from_millis(50);
/// The bounds of a turn. Until it ends, its records count twice as used space.
const TURN_BYTES_MIN: usize = 2 << 20;
pub const TURN_BYTES_MAX: usize = 8 << 20;
/// At a [high rate](super::HIGH_BYTES_PER_SECOND), a turn is one piece that takes this long, and has at least this size.
const STREAM_PIECE_TIME: Duration = Duration::from_millis(1);
const STREAM_PIECE_BYTES_MIN: usize = 1 << 20;
/// Under full pressure, the turns of this time overlap there.
const STREAM_OVERLAP_TIME_MAX: Duration = Duration::from_millis(10);

/// How far background work is behind.
///
/// | pressure | effect |
/// |---|---|
/// | 0 to 0.5 | the pauses shrink to nothing |
/// | 0.5 to 1 | the pieces grow to [`PIECE_BYTES_MAX`] |
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct Pressure(f64);

impl Pressure {
    pub const NONE: Pressure = Pressure(0.0);
    /// For replicas and links that catch up: each pause is as long as the work before it.
    pub const CATCHING_UP: Pressure = Pressure((1.0 - 1.0 / PAUSE_FACTOR) / 2.0);
    /// Replayed records of all partitions are due at the same time. So they are written with hardly a pause, but in small pieces.
    pub const REPLAYED: Pressure = Pressure(Pressure::HIGH.0 - 0.01);
    /// From here on, the work gets no pauses.
    pub const HIGH: Pressure = Pressure(0.5);
    pub const FULL: Pressure = Pressure(1.0);

    /// The pressure for records that are `lag` bytes behind the end of the log, and should be written to segments while
    /// they are in its last `window` bytes.
    pub fn of_lag(lag: u64, window: u64) -> Pressure {
        Pressure(lag.saturating_sub(copy_lag(window)) as f64 / (window / 4).max(1) as f64)
    }

    /// For work that should have this pressure at a deadline, and has used this `part` of the way there.
    pub fn at_deadline(self, part: f64) -> Pressure {
        Pressure(self.0 * part.max(0.0))
    }

    pub fn max(self, other: Pressure) -> Pressure {
        Pressure(self.0.max(other.0))
    }

    /// Whether the work gets no pauses.
    pub fn is_high(self) -> bool {
        self >= Pressure::HIGH
    }

    fn excess(self) -> f64 {
        (2.0 * self.0 - 1.0).max(0.0)
    }

    /// The pause after a piece that has taken this long.
    pub fn pause(self, worked: Duration) -> Duration {
        simulated_bug!(NoPacer => return Duration::ZERO);
        worked.mul_f64(PAUSE_FACTOR * (1.0 - 2.0 * self.0).max(0.0)).min(PAUSE_MAX)
    }

    /// The size of the next piece.
    pub fn piece_bytes(self, rate: &Rate, flush_time: Duration) -> usize {
        simulated_bug!(NoPacer => return PIECE_BYTES_MAX);
        let usual = (rate.bytes_in(flush_time * FLUSHES_PER_WRITE) as usize)
            .clamp(WRITE_BYTES_MIN as usize, PIECE_BYTES_MAX);
        self.grow(usual, PIECE_BYTES_MAX)
    }

    /// A size between `usual` and `most`.
    fn grow(self, usual: usize, most: usize) -> usize {
        usual + (most.saturating_sub(usual) as f64 * self.excess().min(1.0).powi(2)) as usize
    }

    /// The smallest piece of the segment writer, if it works within the last `window` bytes of the log. Without pauses,
    /// small pieces only cost syncs. So with a large cache, each of a thousand partitions then needs just one.
    pub fn piece_bytes_min(self, window: u64) -> usize {
        let share = if self.is_high() { window >> 10 } else { 0 };
        share.clamp(WRITE_BYTES_MIN, PIECE_BYTES_MAX as u64) as usize
    }
}

/// The sizes of a segment writer that *streams*. At a high rate, pauses would only make it catch up in bursts, during which the log
/// stands still. So it works all the time, and gives the device just enough to fill the gaps between the log's groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamingSizes {
    pub piece_bytes: usize,
    pub overlapping_bytes: usize,
}

impl StreamingSizes {
    /// `window` is the memory for records. Direct writes copy them once more.
    pub fn of(rate: &Rate, pressure: Pressure, window: u64) -> StreamingSizes {
        let usual =
            (rate.bytes_in(STREAM_PIECE_TIME) as usize).clamp(STREAM_PIECE_BYTES_MIN, PIECE_BYTES_MAX);
        let most = (rate.bytes_in(STREAM_OVERLAP_TIME_MAX).min(window / 16) as usize).max(TURN_BYTES_MAX);
        StreamingSizes {
            piece_bytes: pressure.grow(usual, PIECE_BYTES_MAX),
            overlapping_bytes: pressure.grow(2 * usual, most),
        }
    }
}

/// The bytes that a segment writer with this rate divides between the partitions that wait for a turn.
pub fn turn_bytes(rate: &Rate) -> usize {
    (rate.bytes_in(TURN_TIME) as usize).clamp(TURN_BYTES_MIN, TURN_BYTES_MAX)
}

/// About the bytes of all turns that are under way. Only half of them are in the device's queue: the other turns copy their
/// records, or wait for the file system's journal.
pub fn overlapping_bytes(rate: &Rate) -> usize {
    (rate.bytes_in(2 * TURN_TIME) as usize).clamp(TURN_BYTES_MIN, TURN_BYTES_MAX)
}

/// The lag, in bytes, at which the segment writer starts.
pub fn copy_lag(window: u64) -> u64 {
    window / 8 * 5
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    fn rate(mib_per_second: u64) -> Rate {
        let mut rate = Rate::default();
        rate.add(mib_per_second * MIB, Duration::from_secs(1));
        rate
    }

    #[test]
    fn only_a_large_cache_under_pressure_enlarges_the_smallest_piece() {
        assert_eq!(Pressure(0.5).piece_bytes_min(2 << 30), 2 << 20);
        assert_eq!(Pressure(0.4).piece_bytes_min(2 << 30), WRITE_BYTES_MIN as usize);
        assert_eq!(Pressure::FULL.piece_bytes_min(128 << 20), WRITE_BYTES_MIN as usize);
    }

    #[test]
    fn a_stream_keeps_two_pieces_in_the_device_until_it_is_behind() {
        let mib = |mib_per_second, pressure, window_mib| {
            let stream = StreamingSizes::of(&rate(mib_per_second), pressure, window_mib * MIB);
            [stream.piece_bytes >> 20, stream.overlapping_bytes >> 20]
        };
        assert_eq!([mib(500, Pressure::HIGH, 128), mib(7000, Pressure::HIGH, 128)], [[1, 2], [4, 8]]);
        assert_eq!([mib(7000, Pressure::FULL, 64), mib(7000, Pressure::FULL, 2048)], [[4, 8], [4, 70]]);
    }

    #[test]
    fn pieces_take_a_few_flushes_until_the_work_is_behind() {
        let piece =
            |pressure, mib_per_second, flush| Pressure(pressure).piece_bytes(&rate(mib_per_second), flush);
        assert_eq!(piece(0.0, 1000, MS / 4), MIB as usize);
        assert_eq!(piece(0.5, 100, MS / 4), WRITE_BYTES_MIN as usize);
        assert_eq!(piece(0.0, 1000, 20 * MS), PIECE_BYTES_MAX);
        assert_eq!(piece(3.0, 100, MS / 4), PIECE_BYTES_MAX);
        assert_eq!(
            [0.0, 0.25, 0.5].map(|pressure| Pressure(pressure).pause(2 * MS)),
            [6 * MS, 3 * MS, Duration::ZERO]
        );
        assert_eq!(Pressure::CATCHING_UP.pause(2 * MS), 2 * MS);
    }
}
