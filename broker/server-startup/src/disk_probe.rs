//! Notices a hang of a disk that the write-ahead log is not on.
//!
//! The writes that such a disk gets anyway say little: it may get none for minutes, and a sync of many segments takes long on a
//! healthy disk, too. So a thread flushes one block at intervals.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_node_config::Config;
use chronik_store_disk::wal::progress::Progress;

const FILE: &str = "chronik.probe";
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct DiskProbe {
    /// The directory, as messages name it.
    pub name: &'static str,
    progress: Arc<Progress>,
    /// The kernel's statistics of the device. Some file systems have none.
    statistics: PathBuf,
    /// How many writes the device had completed, and when that was first seen.
    completed: (Option<u64>, Instant),
}

impl DiskProbe {
    /// One probe for each file system but that of the write-ahead log, whose own writes show a hang.
    pub fn start_all(config: &Config) -> Result<Vec<DiskProbe>> {
        if config.disk_stall_timeout_ms == 0 {
            return Ok(Vec::new());
        }
        let device_of = |dir: &Path| {
            dir.metadata().map(|found| found.dev()).with_context(|| format!("cannot read {}", dir.display()))
        };

        let mut watched = vec![device_of(&config.wal_dir)?];
        let mut probes = Vec::new();
        for (name, dir) in
            [("data directory", &config.data_dir), ("metadata directory", &config.metadata_dir)]
        {
            let device = device_of(dir)?;
            if !watched.contains(&device) {
                watched.push(device);
                let major = rustix::fs::major(device);
                let minor = rustix::fs::minor(device);
                let statistics = format!("/sys/dev/block/{major}:{minor}/stat").into();
                let probe = DiskProbe::start(name, dir, statistics);
                probes.push(probe.context("cannot start the thread `disk-probe`")?);
            }
        }
        Ok(probes)
    }

    /// The thread ends after the probe is dropped.
    fn start(name: &'static str, dir: &Path, statistics: PathBuf) -> io::Result<DiskProbe> {
        let progress = Arc::new(Progress::default());
        let weak = Arc::downgrade(&progress);
        let path = dir.join(FILE);
        std::thread::Builder::new().name("disk-probe".to_string()).spawn(move || {
            while let Some(progress) = weak.upgrade() {
                progress.busy_since(Some(Instant::now()));
                // An error shows that the disk does not hang. The code that needs the disk handles its own errors.
                if let Err(e) = write_block(&path) {
                    tracing::debug!("cannot write {}: {e}", path.display());
                }
                progress.busy_since(None);
                std::thread::sleep(INTERVAL);
            }
        })?;
        Ok(DiskProbe { name, progress, statistics, completed: (None, Instant::now()) })
    }

    /// For how long the disk has completed neither the probe's write nor any other. On a busy disk, the probe may wait behind
    /// much else.
    pub fn write_age(&mut self) -> Duration {
        let statistics = std::fs::read_to_string(&self.statistics).unwrap_or_default();
        // The fifth field counts completed writes (the kernel's Documentation/block/stat.rst).
        let completed = statistics.split_whitespace().nth(4).and_then(|count| count.parse().ok());
        if completed != self.completed.0 {
            self.completed = (completed, Instant::now());
        }
        self.progress.age().min(self.completed.1.elapsed())
    }
}

/// Overwrites the block in place, so that the flush needs no commit of the file system's journal.
fn write_block(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(&[0; 4096], 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, mknodat};

    use super::*;

    #[test]
    fn a_disk_that_completes_other_writes_is_only_busy() {
        let dir = tempfile::tempdir().unwrap();
        let (pipe, statistics) = (dir.path().join(FILE), dir.path().join("stat"));
        // Opening a pipe blocks until it has a reader.
        mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
        std::fs::write(&statistics, "9 0 72 3 100 0 800 50").unwrap();
        let mut probe = DiskProbe::start("data directory", dir.path(), statistics.clone()).unwrap();
        let started = Instant::now();
        while probe.write_age() < Duration::from_millis(200) {
            assert!(started.elapsed() < Duration::from_secs(60), "the hang is not noticed");
            std::thread::sleep(Duration::from_millis(10));
        }
        let written_at = Instant::now();
        std::fs::write(&statistics, "9 0 72 3 101 0 808 60").unwrap();
        assert!(probe.write_age() <= written_at.elapsed());
        File::open(pipe).unwrap();
    }
}
