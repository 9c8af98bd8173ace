//! Measures a device: at startup to choose the flush mode, and in more detail for `chronik wal probe`.

use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use chronik_logic_data::flow::estimates::Speed;
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::wal::format::BLOCK;

use super::buffer::AlignedBuf;
use super::engine::{Engine, GroupFile, block_on};
use super::{FlushMode, files};
use crate::flow::Pacer;

/// The time in microseconds to write and flush one block in each mode. This is a low quantile, since on a busy machine the
/// higher ones mostly measure the wait for a CPU.
#[derive(Clone, Copy, Debug)]
pub struct FlushTimes {
    pub dsync_us: u64,
    pub fdatasync_us: u64,
}

impl FlushTimes {
    pub fn speed(&self) -> Speed {
        Speed::of_flush(self.dsync_us.min(self.fdatasync_us))
    }

    /// The better mode. `fdatasync` is an additional operation for every group, which costs CPU time that this measurement
    /// does not show. So it must be faster by more than a quarter.
    pub fn best(&self) -> FlushMode {
        if self.dsync_us * 4 <= self.fdatasync_us * 5 { FlushMode::Dsync } else { FlushMode::Fdatasync }
    }
}

/// The number of groups written per second, with groups of [`GROUP_BLOCKS`] and `in_flight` of them at a time.
#[derive(Clone, Copy, Debug)]
pub struct DepthRate {
    pub in_flight: usize,
    pub groups_per_second: u64,
}

const ROUNDS: usize = 24;
const GROUP_BLOCKS: usize = 12;
const SCRATCH_BYTES: usize = 64 * GROUP_BLOCKS * BLOCK;
pub const DEPTHS: [usize; 4] = [1, 2, 4, 8];
/// No further group is begun after this time, so that a slow or busy disk is measured quickly, too.
const DEPTH_LIMIT: Duration = Duration::from_millis(100);

/// A temporary file for measuring, which is already deleted from the directory.
pub(super) fn scratch(dir: &Path, flush: FlushMode, bytes: usize) -> io::Result<File> {
    const NAME: &str = "probe.tmp";
    let path = dir.join(NAME);
    let _ = std::fs::remove_file(&path);
    files::create_zeroed(dir, NAME, bytes as u64, &Pacer::default(), &|| Pressure::FULL)?;
    let file = files::open_for_groups(&path, flush);
    std::fs::remove_file(&path)?;
    file
}

/// Writes one group and returns the time it took, in microseconds.
async fn write_one(file: &GroupFile, flush: FlushMode, blocks: usize, n: usize) -> io::Result<u64> {
    let started = Instant::now();
    let at = (n * blocks * BLOCK) % (63 * GROUP_BLOCKS * BLOCK);
    let at = (at / BLOCK * BLOCK) as u64;
    file.write(flush, AlignedBuf::zeroed(blocks * BLOCK).into_bytes(), at).await?;
    Ok(started.elapsed().as_micros() as u64)
}

/// Measures both flush modes with the given engine, in turns, so that other work on the disk delays both alike. Takes a
/// few tens of milliseconds.
pub fn flush_times(dir: &Path, engine: Engine) -> io::Result<FlushTimes> {
    let modes = [FlushMode::Dsync, FlushMode::Fdatasync];
    let files = [scratch(dir, modes[0], SCRATCH_BYTES)?, scratch(dir, modes[1], SCRATCH_BYTES)?];
    block_on(engine, async {
        let files = files.map(|file| GroupFile::new(engine, 1, file));
        let mut times = [[0; ROUNDS]; 2];
        for n in 0..ROUNDS {
            for (mode, times) in times.iter_mut().enumerate() {
                times[n] = write_one(&files[mode], modes[mode], 1, n).await?;
            }
        }
        let [dsync_us, fdatasync_us] = times.map(|mut times| *times.select_nth_unstable(ROUNDS / 8).1);
        Ok(FlushTimes { dsync_us, fdatasync_us })
    })?
}

/// Measures the groups per second for each number of groups in flight in [`DEPTHS`].
pub fn depth_rates(dir: &Path, engine: Engine, flush: FlushMode) -> io::Result<Vec<DepthRate>> {
    let file = scratch(dir, flush, SCRATCH_BYTES)?;
    block_on(engine, async {
        let mut rates = Vec::new();
        for in_flight in DEPTHS {
            let file = Rc::new(GroupFile::new(engine, in_flight, file.try_clone()?));

            let started = Instant::now();
            let mut running = tokio::task::JoinSet::new();
            let mut written = 0;
            while written < 8 * ROUNDS && (written < in_flight || started.elapsed() < DEPTH_LIMIT) {
                if running.len() >= in_flight {
                    running.join_next().await.transpose().map_err(io::Error::other)?.transpose()?;
                }
                let file = file.clone();
                let n = written;
                running.spawn_local(async move { write_one(&file, flush, GROUP_BLOCKS, n).await });
                written += 1;
            }
            while let Some(done) = running.join_next().await {
                done.map_err(io::Error::other)??;
            }

            let per_second = written as f64 / started.elapsed().as_secs_f64();
            rates.push(DepthRate { in_flight, groups_per_second: per_second as u64 });
        }
        Ok(rates)
    })?
}
