//! A broker whose data directory hangs, beside a healthy disk for its logs.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tempfile::TempDir;

use crate::common;
use crate::common::cluster::{Cluster, eventually};

/// A data directory on another file system than the logs.
pub struct DataDisk {
    dir: TempDir,
    pub settings: String,
}

impl DataDisk {
    /// For the broker that is started in `home`.
    pub fn new(home: &Path) -> Result<DataDisk> {
        let dir = tempfile::tempdir_in("/dev/shm")?;
        std::fs::create_dir_all(home)?;
        std::os::unix::fs::symlink(dir.path(), home.join("data"))?;
        let settings = format!(
            "chronik.wal.dir: {0}/wal\nchronik.metadata.dir: {0}/metadata\nchronik.disk.stall.timeout.ms: 1000\n",
            home.display()
        );
        Ok(DataDisk { dir, settings })
    }

    /// Replaces the probe's file by a pipe. Opening that blocks until it has a reader.
    pub fn hang(&self) -> Result<()> {
        let pipe = self.dir.path().join("pipe");
        mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0)?;
        Ok(std::fs::rename(pipe, self.dir.path().join("chronik.probe"))?)
    }

    /// The disk responds while the result lives.
    pub fn respond(&self) -> Result<File> {
        Ok(File::options().read(true).write(true).open(self.dir.path().join("chronik.probe"))?)
    }
}

#[test]
#[ignore = "long: run by `cargo xtask test long`"]
fn a_broker_alone_reports_a_stalled_disk_and_waits_for_it() -> Result<()> {
    let home = tempfile::tempdir()?;
    let disk = DataDisk::new(home.path())?;
    let mut broker = common::start(home.path(), &disk.settings)?;
    broker.wait_ready()?;
    disk.hang()?;
    broker.wait_for("/readyz", "disk-responding: a write to the data directory has not finished")?;
    broker.wait_for("/metrics", "chronik_disk_stalled 1")?;
    // With others to take over, it would have stopped by then.
    broker.wait_for("/metrics", "chronik_disk_write_age_seconds 6")?;
    let _responding = disk.respond()?;
    broker.wait_ready()?;
    broker.wait_for("/metrics", "chronik_disk_stalled 0")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_a_stalled_disk_hands_over_and_stops() -> Result<()> {
    let mut cluster = Cluster::new(2, "")?;
    let disk = DataDisk::new(&cluster.dir(3))?;
    cluster.settings = disk.settings.clone();
    cluster.start(3)?;
    cluster.voters(&[1, 2, 3]).await?;
    cluster.expect("topics create t --partitions 3 --replication-factor 3", "t").await?;
    disk.hang()?;
    let stopped = async || {
        let status = cluster.running.get_mut(&3).context("broker 3")?.exit_status()?;
        let log = cluster.log(3);
        ensure!(log.contains("the disk is stalled, and other brokers have taken over"), "{log}");
        status.context("it still runs")
    };
    assert_eq!(eventually(stopped).await?.code(), Some(1));
    Ok(())
}
