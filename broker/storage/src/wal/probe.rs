//! Measures the device at startup, to choose the flush mode and the number of groups in flight.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use chronik_core::wal::format::BLOCK;
use chronik_core::wal::pacing::Pressure;

use super::Pacer;
use super::buffer::AlignedBuf;
use super::engine::{Engine, GroupFile, block_on};
use super::{FlushMode, files};

/// The time in microseconds to write and flush one block in each mode. This is a low quantile, since on a busy machine the
/// higher ones mostly measure the wait for a CPU.
#[derive(Clone, Copy, Debug)]
pub struct FlushTimes {
    pub dsync_us: u64,
    pub fdatasync_us: u64,
}

/// With shorter flushes, one large group at a time is faster than several smaller ones.
const SHORT_FLUSH_US: u64 = 500;

impl FlushTimes {
    /// Whether a flush is so short that one group in flight is best.
    pub fn is_short(&self) -> bool {
        self.dsync_us.min(self.fdatasync_us) <= SHORT_FLUSH_US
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
pub const DEPTHS: [usize; 4] = [1, 2, 4, 8];
/// No further group is begun after this time, so that a slow or busy disk does not delay the start.
const DEPTH_LIMIT: Duration = Duration::from_millis(100);

/// A temporary file for measuring, which is already deleted from the directory.
fn scratch(dir: &Path, flush: FlushMode) -> io::Result<File> {
    const NAME: &str = "probe.tmp";
    let path = dir.join(NAME);
    let _ = std::fs::remove_file(&path);
    files::create_zeroed(dir, NAME, (64 * GROUP_BLOCKS * BLOCK) as u64, &Pacer::default(), &|| {
        Pressure::FULL
    })?;
    let file = files::open_for_groups(&path, flush);
    std::fs::remove_file(&path)?;
    file
}

/// Writes one group and returns the time it took, in microseconds.
async fn write_one(file: &GroupFile, flush: FlushMode, blocks: usize, n: usize) -> io::Result<u64> {
    let started = Instant::now();
    let at = (n * blocks * BLOCK) % (63 * GROUP_BLOCKS * BLOCK);
    let at = (at / BLOCK * BLOCK) as u64;
    file.write(flush, AlignedBuf::new(blocks * BLOCK, None).into_bytes(), at).await.0?;
    Ok(started.elapsed().as_micros() as u64)
}

/// Measures both flush modes with the given engine. Takes a few tens of milliseconds.
pub fn flush_times(dir: &Path, engine: Engine) -> io::Result<FlushTimes> {
    let time = |flush| -> io::Result<u64> {
        let file = scratch(dir, flush)?;
        block_on(engine, async {
            let file = GroupFile::new(engine, 1, file);
            let mut times = Vec::with_capacity(ROUNDS);
            for n in 0..ROUNDS {
                times.push(write_one(&file, flush, 1, n).await?);
            }
            times.sort_unstable();
            Ok(times[ROUNDS / 8])
        })?
    };
    Ok(FlushTimes { dsync_us: time(FlushMode::Dsync)?, fdatasync_us: time(FlushMode::Fdatasync)? })
}

/// Measures the groups per second for each number of groups in flight in [`DEPTHS`].
pub fn depth_rates(dir: &Path, engine: Engine, flush: FlushMode) -> io::Result<Vec<DepthRate>> {
    let file = scratch(dir, flush)?;
    block_on(engine, async {
        let mut rates = Vec::new();
        for in_flight in DEPTHS {
            let file = GroupFile::new(engine, in_flight, file.try_clone()?);
            let started = Instant::now();
            let mut running = tokio::task::JoinSet::new();
            let mut written = 0;
            while written < 8 * ROUNDS && (written < in_flight || started.elapsed() < DEPTH_LIMIT) {
                if running.len() >= in_flight {
                    running.join_next().await.transpose().map_err(io::Error::other)?.transpose()?;
                }
                let (file, n) = (file.clone(), written);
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

/// Chooses how many groups to keep in flight. If flushes are short, one: more records gather for the next group meanwhile,
/// and one large group costs less than several smaller ones (measured: a fast disk acknowledges fewer records with four in
/// flight than with one). If flushes are long, several groups in flight hide the latency: the smallest number whose rate is
/// within a tenth of the best.
pub fn choose_in_flight(times: &FlushTimes, rates: &[DepthRate]) -> usize {
    if times.is_short() {
        return 1;
    }
    let best = rates.iter().map(|r| r.groups_per_second).max().unwrap_or(0);
    let near = rates.iter().find(|r| r.groups_per_second * 10 >= best * 9);
    near.map_or(1, |r| r.in_flight)
}
