//! The disk without a broker: its rate, and a bare flush at regular times. If that is slow, so was the disk for everybody, whether by itself or by what a broker wrote.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rustix::fs::OFlags;
use serde::Serialize;

const INTERVAL: Duration = Duration::from_millis(10);

pub struct Probe {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<io::Result<Vec<Duration>>>,
}

#[derive(Serialize)]
pub struct Flushes {
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

impl Probe {
    pub fn start(path: &Path) -> Result<Probe> {
        let file = File::create(path)?;
        let flush = move || file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data());
        // Only the first one allocates a block.
        flush()?;
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut times = Vec::new();
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let started = Instant::now();
                flush()?;
                // The flushes that were due meanwhile would have waited, too.
                times.extend(std::iter::successors(Some(started.elapsed()), |time| {
                    time.checked_sub(INTERVAL)
                }));
            }
            Ok(times)
        });
        Ok(Probe { stop, thread })
    }

    pub fn finish(self) -> Result<Flushes> {
        drop(self.stop);
        let mut times = self.thread.join().map_err(|_| anyhow!("the flush probe has panicked"))??;
        times.sort_unstable();
        let us = |time: Option<&Duration>| time.map_or(0.0, |time| time.as_secs_f64() * 1e6);
        Ok(Flushes {
            p50_us: us(times.get(times.len() / 2)),
            p99_us: us(times.get(times.len() * 99 / 100)),
            max_us: us(times.last()),
        })
    }
}

/// The rate of large flushed writes over blocks that exist, as in the WAL.
pub fn megabytes_per_second(path: &Path, seconds: f64) -> Result<f64> {
    const WRITE: usize = 4 << 20;
    const WRITES_PER_PASS: u64 = 64;
    let flags = (OFlags::DIRECT | OFlags::DSYNC).bits().cast_signed();
    let file = File::options().write(true).create(true).truncate(true).custom_flags(flags).open(path)?;
    let memory = vec![1; WRITE + 4096];
    let aligned = &memory[memory.as_ptr().align_offset(4096)..][..WRITE];
    let pass = || (0..WRITES_PER_PASS).try_for_each(|at| file.write_all_at(aligned, at * WRITE as u64));
    pass()?;
    let (started, mut passes) = (Instant::now(), 0.0);
    while started.elapsed().as_secs_f64() < seconds {
        pass()?;
        passes += 1.0;
    }
    Ok(passes * (WRITES_PER_PASS * WRITE as u64) as f64 / 1e6 / started.elapsed().as_secs_f64())
}
