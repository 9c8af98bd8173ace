//! The pacer of all background I/O beside one write-ahead log, by the rules of `logic-data/flow/pacing` and `logic-data/flow/device_limit`.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chronik_base_threads::lock;
use chronik_logic_data::flow::estimates::Rate;
use chronik_logic_data::flow::pacing::{PAUSE_MAX, Pressure};
use chronik_logic_data::flow::{SLOW_FLUSH_US, device_limit};

use super::signals::Signals;
use super::transfers::{Transfer, Transfers};

/// A log that has written nothing for this long needs no pauses.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// A run's journal entries and its item queue behind the bytes of other runs. If the device had all of them at once, all would
/// end together, and it would be idle until their producers have sent more.
const BYPASSING_PARTS: u64 = 3;

#[derive(Default)]
pub struct Pacer {
    pub signals: Signals,
    /// When the pauses for all pieces so far are over. Threads share it instead of taking turns with a lock, so that
    /// one whose disk hangs, or which has a low priority, holds up no other.
    rested_at: Mutex<Option<Instant>>,
    reads: Transfers,
    /// Those of quiet topics have a limit of their own, and so do not wait for the others.
    busy_bypassing_writes: Transfers,
    quiet_bypassing_writes: Transfers,
    /// Whether records have come for which somebody waits, since [`Pacer::has_foreground`] last looked, and until when they count.
    saw_foreground: AtomicBool,
    foreground_until_us: AtomicU64,
}

impl Pacer {
    fn device_limit(&self) -> u64 {
        self.signals.device_limit().unwrap_or(u64::MAX)
    }

    /// As much of the `wanted` bytes as the device limit allows.
    pub fn within_limit(&self, wanted: usize) -> usize {
        let limit = usize::try_from(self.device_limit()).unwrap_or(usize::MAX);
        if limit < wanted {
            self.signals.note_held_back();
        }
        wanted.min(limit)
    }

    /// The size of the next piece of work that has this rate.
    pub fn piece_bytes(&self, rate: &Rate, pressure: Pressure) -> usize {
        self.within_limit(pressure.piece_bytes(rate, self.signals.usual_flush()))
    }

    /// Blocks until the device limit has room for a read of this size. The caller must hold no lock.
    pub fn begin_read(&self, bytes: u64) -> Transfer<'_> {
        self.begin(&self.reads, bytes, |_| self.device_limit())
    }

    /// Whether the kernel may read ahead of a sequential reader. It may request megabytes at once, which nothing here can count, and
    /// behind which a flush would wait for long on a slow disk.
    pub fn allows_read_ahead(&self) -> bool {
        let is_idle = self.signals.device_limit().is_none() && !self.has_foreground();
        let is_fast =
            self.signals.has_high_rate() || self.signals.usual_flush() < Duration::from_micros(SLOW_FLUSH_US);
        let are_flushes_late = self.device_limit() < device_limit::BYTES_USUAL;
        is_idle || (is_fast && !are_flushes_late)
    }

    /// Like [`Pacer::begin_read`], for a run that bypasses the log. Without a quiet topic, the device gets a part of all runs.
    pub fn begin_bypassing_write(&self, bytes: u64, is_quiet: bool) -> Transfer<'_> {
        let writes = if is_quiet { &self.quiet_bypassing_writes } else { &self.busy_bypassing_writes };
        self.begin(writes, bytes, |all_bytes| {
            let part = (all_bytes / BYPASSING_PARTS).max(self.signals.device_bytes());
            part.min(self.device_limit())
        })
    }

    fn begin<'a>(&self, transfers: &'a Transfers, bytes: u64, limit: impl Fn(u64) -> u64) -> Transfer<'a> {
        let (transfer, has_waited) = transfers.begin(bytes, limit);
        if has_waited {
            self.signals.note_held_back();
        }
        transfer
    }

    /// Notes records for which somebody waits: all but those of replicas that catch up.
    #[inline]
    pub fn note_foreground(&self) {
        // A store for each batch would move the flag between the processors' caches.
        if !self.saw_foreground.load(Ordering::Relaxed) {
            self.saw_foreground.store(true, Ordering::Relaxed);
        }
    }

    /// Whether such records are being written. To be called often, since it also keeps the time of the last ones.
    pub fn has_foreground(&self) -> bool {
        let now_us = self.signals.now_us();
        if self.saw_foreground.swap(false, Ordering::Relaxed) {
            self.foreground_until_us.store(now_us + IDLE_AFTER.as_micros() as u64, Ordering::Relaxed);
        }
        now_us < self.foreground_until_us.load(Ordering::Relaxed)
    }

    /// Pauses after a piece of work that began at `started`.
    pub fn rest(&self, started: Instant, pressure: Pressure) {
        std::thread::sleep(self.pause_after(started.elapsed(), pressure));
    }

    /// The pause after a piece of work that has just ended, for a caller that must not block.
    pub fn pause_after(&self, worked: Duration, pressure: Pressure) -> Duration {
        if pressure.is_high() || self.signals.since_last_group().is_none_or(|time| time >= IDLE_AFTER) {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let mut rested_at = lock(&self.rested_at);
        let ended = rested_at.map_or(now, |rested_at| now.max(rested_at + worked));
        rested_at.insert((ended + pressure.pause(worked)).min(now + PAUSE_MAX)).saturating_duration_since(now)
    }

    /// Writes to `file` from its current position on. `pressure` is asked for each piece.
    pub fn writer<'a>(&'a self, file: &'a File, pressure: &'a dyn Fn() -> Pressure) -> PacedWriter<'a> {
        let rate = Rate::default();
        PacedWriter {
            pacer: self,
            file,
            pressure,
            piece_bytes: self.piece_bytes(&rate, pressure()),
            rate,
            piece: Vec::new(),
        }
    }
}

/// A buffered writer that makes each piece durable. [`Write::flush`] does so with the last one, and must be called.
pub struct PacedWriter<'a> {
    pacer: &'a Pacer,
    file: &'a File,
    pressure: &'a dyn Fn() -> Pressure,
    rate: Rate,
    piece: Vec<u8>,
    piece_bytes: usize,
}

impl Write for PacedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() == self.piece_bytes {
            let started = Instant::now();
            self.flush()?;
            self.rate.add(self.piece_bytes as u64, started.elapsed());
            let pressure = (self.pressure)();
            self.pacer.rest(started, pressure);
            // Whole pages, so that none is written twice.
            self.piece_bytes = self.pacer.piece_bytes(&self.rate, pressure).next_multiple_of(4096);
        }
        let taken = bytes.len().min(self.piece_bytes - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all(&self.piece)?;
        self.piece.clear();
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::flow::WRITE_BYTES_MIN;

    use super::*;
    use crate::flow::signals::Readings;

    const PIECE_BYTES_MIN: usize = WRITE_BYTES_MIN as usize;

    /// As if the log had just written a group, and would do so for ever.
    fn use_log(pacer: &Pacer, has_quiet_until_us: u64) {
        let readings = Readings {
            group_ended_us: u64::MAX,
            usual_flush_us: 1_000,
            device_limit: 1 << 20,
            ..Readings::default()
        };
        pacer.signals.publish(Readings { has_quiet_until_us, ..readings });
    }

    #[test]
    fn a_file_grows_by_pieces_and_is_whole_after_the_flush() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let bytes: Vec<u8> = (0..PIECE_BYTES_MIN * 5 / 2).map(|at| (at % 251) as u8).collect();
        let pacer = Pacer::default();
        let mut writer = pacer.writer(file.as_file(), &|| Pressure::NONE);
        bytes.chunks(1000).for_each(|chunk| writer.write_all(chunk).unwrap());
        assert_eq!(std::fs::read(file.path()).unwrap().len(), 2 * PIECE_BYTES_MIN);
        writer.flush().unwrap();
        assert!(std::fs::read(file.path()).unwrap() == bytes);
    }

    #[test]
    fn pieces_that_ran_together_pause_as_if_they_had_taken_turns() {
        let pacer = Pacer::default();
        use_log(&pacer, 0);
        let worked = Duration::from_millis(10);
        pacer.pause_after(worked, Pressure::NONE);
        let first = lock(&pacer.rested_at).unwrap();
        pacer.pause_after(worked, Pressure::NONE);
        assert!(lock(&pacer.rested_at).unwrap() >= first + 4 * worked);
    }

    #[test]
    fn the_kernel_reads_ahead_only_where_that_delays_no_flush() {
        let allows = |has_quiet: bool, usual_flush_us, device_limit| {
            let pacer = Pacer::default();
            let has_quiet_until_us = if has_quiet { u64::MAX } else { 0 };
            pacer.signals.publish(Readings {
                usual_flush_us,
                device_limit,
                has_quiet_until_us,
                ..Readings::default()
            });
            let while_idle = pacer.allows_read_ahead();
            pacer.note_foreground();
            [while_idle, pacer.allows_read_ahead()]
        };
        assert_eq!(allows(false, 1_000, 1 << 20), [true, false]);
        assert_eq!(allows(true, 1_000, 1 << 20), [false; 2]);
        assert_eq!(allows(true, 100, 1 << 20), [true; 2]);
        assert_eq!(allows(true, 100, 512 << 10), [false; 2]);
    }

    #[test]
    fn pieces_keep_to_the_device_limit_only_while_a_quiet_topic_is_being_written() {
        let pacer = Pacer::default();
        let piece = |has_quiet_until_us| {
            use_log(&pacer, has_quiet_until_us);
            (pacer.piece_bytes(&Rate::default(), Pressure::FULL), pacer.signals.take_held_back())
        };
        assert_eq!([piece(u64::MAX), piece(0)], [(1 << 20, true), (4 << 20, false)]);
    }

    #[test]
    fn bypassing_writes_keep_to_the_device_limit_without_a_quiet_topic() {
        let pacer = Pacer::default();
        use_log(&pacer, 0);
        let _reads = [(); 2].map(|()| pacer.begin_read(1 << 20));
        assert!(!pacer.signals.take_held_back());
        let _writes = [(); 2].map(|()| pacer.begin_bypassing_write(1 << 20, false));
        assert!(pacer.signals.take_held_back());
        let _quiet = pacer.begin_bypassing_write(1 << 20, true);
        assert!(!pacer.signals.take_held_back());
    }

    #[test]
    fn only_a_log_in_use_gets_pauses() {
        let pacer = Pacer::default();
        let rests = |pressure| {
            pacer.rest(Instant::now(), pressure);
            lock(&pacer.rested_at).is_some()
        };
        assert!(!rests(Pressure::NONE));
        use_log(&pacer, 0);
        assert!(!rests(Pressure::FULL));
        assert!(rests(Pressure::NONE));
    }
}
